//! Routes with `auth`.

use ledger::CheckerFault;
use serde_json::json;

use super::*;

const ASKS: &str = r#""name":"ask-"#;

fn guarded(auth: &str, checker_port: Result<u16, CheckerFault>) -> JobRoute {
    let document = json!({ "domain": { "name": "a.org", "tls": "off", "auth": auth } });
    let parsed = Route::all_in(&document).next().unwrap();
    JobRoute { route: parsed, checker_port: Some(checker_port), ..route("web", "a.org") }
}

/// Returns the handlers of the first route on port 80 that logs under `logger`.
fn handlers_of(domains: &Domains, logger: &str) -> String {
    let configuration = configuration(domains);
    let routes = configuration["apps"]["http"]["servers"]["http"]["routes"].as_array().unwrap();
    routes.iter().map(Value::to_string).find(|text| text.contains(&format!("route.{logger}\""))).unwrap()
}

#[test]
fn identity_headers_are_dropped_on_every_route_of_a_guarded_job_before_the_checker_is_asked() {
    let mut routes = vec![route("web", "a.org/open"), route("other", "a.org/other")];
    for served in &mut routes {
        served.route.tls = Some(model::job::domain::Tls::Off);
    }
    routes.push(guarded("login.bob/oauth2/auth", Ok(4180)));
    let domains = with(routes);
    let text = handlers_of(&domains, "ann/web a.org");
    let positions = ["Remote-*", "login.bob.", ASKS, FORWARDS].map(|part| text.find(part).unwrap());
    assert!(positions.is_sorted(), "{text}");
    let open = handlers_of(&domains, "ann/web a.org/open");
    assert!(open.contains("Remote-*") && !open.contains(ASKS), "{open}");
    assert!(!handlers_of(&domains, "ann/other a.org/other").contains("Remote-*"));
}

#[test]
fn a_route_without_a_usable_checker_admits_nobody_and_the_doctor_says_why() {
    for fault in [CheckerFault::Missing, CheckerFault::Stopped, CheckerFault::Closed, CheckerFault::NoPort] {
        let domains = with(vec![guarded("login/check", Err(fault))]);
        let text = handlers_of(&domains, "ann/web a.org");
        assert!(text.find(r#""status_code":503"#).unwrap() < text.find(FORWARDS).unwrap(), "{text}");
        let found = diagnose(&CellFacts { domains, now_ms: START, ..CellFacts::default() });
        assert!(
            found.iter().any(|it| it.cause.ends_with(&format!("checker ann/login {fault}"))),
            "{found:?}"
        );
    }
}
