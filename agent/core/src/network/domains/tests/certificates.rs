//! Certificates from the site authority and from secrets, wildcards, and plain HTTP.

use model::job::domain::Tls;
use serde_json::json;

use super::*;
use crate::network::domains::sources::{self, PROXY_PASSWORD, SITE_AUTHORITY, root_secret};

fn with_tls(text: &str, tls: Tls) -> JobRoute {
    let mut new = route("web", text);
    new.route.tls = Some(tls);
    new
}

fn set_secret(domains: &mut Domains, key: SecretKey, index: u64) {
    let sealed = json!({ "authority": "c", "text": "value" });
    let record =
        json!({ "version": 1, "index": index, "at_ms": START, "by": null, "bytes": 5, "sealed": sealed });
    domains.secrets.insert(key, Arc::new(serde_json::from_value(record).unwrap()));
}

/// Stores the certificate of the first route if it is due, and returns whether it was.
fn store_if_due(domains: &mut Domains, now_ms: u64) -> bool {
    let first = domains.routes[0].clone();
    let Some(due) = sources::due(domains, &first, now_ms) else { return false };
    let DomainStep::Issued(certificate) = issued(domains, now_ms) else { panic!() };
    let certificate = Certificate { server: due.server, chain: "THE CHAIN".into(), ..certificate };
    apply(domains, &first.route.name, DomainStep::Issued(certificate), now_ms);
    true
}

pub(super) fn with_supplied(name: &str) -> Domains {
    let own = with_tls(name, Tls::Secret("pem".into()));
    let mut domains = with(vec![own.clone()]);
    set_secret(&mut domains, own.secret_key("pem"), 1);
    set_secret(&mut domains, root_secret(PROXY_PASSWORD), 2);
    assert!(store_if_due(&mut domains, START));
    domains
}

#[test]
fn the_site_authority_renews_an_internal_name_without_acme() {
    let mut domains = with(vec![route("web", "app.localhost")]);
    assert_eq!(orders::next(&domains, START), None);
    set_secret(&mut domains, root_secret(SITE_AUTHORITY), 1);
    assert!(store_if_due(&mut domains, START));
    assert!(!store_if_due(&mut domains, START + 59 * DAY));
    assert!(store_if_due(&mut domains, START + 60 * DAY));
    set_secret(&mut domains, root_secret(SITE_AUTHORITY), 2);
    assert!(store_if_due(&mut domains, START + 60 * DAY));
    domains.routes.clear();
    assert_eq!(sources::unused(&domains).len(), 1);
}

#[test]
fn a_supplied_certificate_is_never_loaded_and_does_not_pass_to_the_next_owner() {
    let mut domains = with_supplied("a.org");
    let apps = configuration(&domains)["apps"].take();
    assert!(!apps["tls"].to_string().contains("THE CHAIN"));
    assert!(apps["http"]["servers"]["certificates"].to_string().contains("THE CHAIN"));
    domains.routes[0].job.owner = "bob".into();
    assert!(!configuration(&domains).to_string().contains("THE CHAIN"));
}

#[test]
fn a_supplied_certificate_is_reported_before_it_expires() {
    let domains = with_supplied("a.org");
    let warning = |days: u64| list_domains(&domains, START + days * DAY, |_| true).remove(0).failure;
    assert_eq!(warning(68), None);
    assert!(warning(70).unwrap().contains("expires in 20 days"));
    assert!(warning(91).unwrap().contains("has expired"));
}

#[test]
fn a_wildcard_gets_no_request_for_a_name_that_has_its_own_routes() {
    let mut domains = with_supplied("*.a.org");
    domains.routes.push(route("api", "x.a.org/api"));
    let text = configuration(&domains).to_string();
    assert!(text.contains(r#""not":[{"host":["x.a.org"]}]"#), "{text}");
}

#[test]
fn plain_http_needs_no_certificate_unless_another_route_of_the_name_wants_https() {
    let mut domains = with(vec![with_tls("a.org", Tls::Off)]);
    let is_plain = |domains: &Domains| {
        configuration(domains)["apps"]["http"]["servers"]["http"].to_string().contains(FORWARDS)
    };
    assert!(is_plain(&domains));
    assert_eq!(orders::next(&domains, START), None);
    assert!(list_domains(&domains, START, |_| true)[0].certificate.is(CertificateState::Off));
    domains.routes.push(route("admin", "a.org/admin"));
    assert!(!is_plain(&domains));
}

#[test]
fn a_name_is_refused_if_it_cannot_get_its_certificate() {
    let is_valid = |domain: Value| {
        let document =
            json!({ "name": "web", "domain": domain, "task": { "image": "a:1", "ports": ["http"] } });
        Job::from_submission(&document).is_ok()
    };
    for name in ["*.a.test", "xn--bcher-kva.test", "xn--e1afmkfd.xn--p1ai"] {
        assert!(is_valid(json!(name)), "{name}");
    }
    for name in ["*.a.org", "*.test", "a.*.test", "xn--0.test", "xn--99999999999a.test"] {
        assert!(!is_valid(json!(name)), "{name}");
    }
    assert!(is_valid(json!({ "name": "*.a.org", "tls": { "secret": "pem" } })));
    assert!(!is_valid(json!({ "name": "bank.com", "tls": "cell" })));
    assert!(!is_valid(json!({ "name": "a.contest", "tls": "cell" })));
}

#[test]
fn a_failed_renewal_does_not_claim_that_https_is_down() {
    let mut domains = with(vec![route("web", "a.org")]);
    run(&mut domains, START, MINUTE, true);
    run(&mut domains, START + 60 * DAY, MINUTE, false);

    let mut ledger = Ledger::at_newest_level();
    let cell = Command::CreateCell { cell: CellId("c".into()), name: "lab".into(), generation: 1 };
    ledger.apply(1, &Entry::new(None, START, cell));
    let submit = Command::submit(
        JobKey { owner: "root".into(), name: "web".into() },
        json!({ "name": "web", "domain": "a.org", "task": { "image": "a:1", "ports": ["http"] } }),
        [("a:1".to_owned(), format!("sha256:{}", "0".repeat(64)))].into(),
        ledger::Expect::Absent,
    );
    ledger.apply(2, &Entry::new(None, START, submit));
    ledger.domains = domains.records;

    let found = crate::explain::doctor::failing_domains(&ledger, START + 61 * DAY);
    let failure = found.iter().find(|it| it.kind == model::problem::ProblemKind::Certificate).unwrap();
    assert_eq!(failure.effect, "its old certificate stays, and is valid for 29 days");
}
