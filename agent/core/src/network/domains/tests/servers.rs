//! Whom the proxy's servers trust, and what each of them serves and logs.

use serde_json::json;

use super::{certificates::with_supplied, *};

fn servers_of(domains: &Domains) -> Value {
    configuration(domains)["apps"]["http"]["servers"].take()
}

#[test]
fn a_task_is_never_a_trusted_proxy() {
    let mut ledger = Ledger::at_newest_level();
    ledger.network.ranges = vec!["10.61.0.0/16".parse().unwrap()];
    let mut domains = with(vec![route("web", "a.org")]);
    domains.task_ranges = Domains::of(&ledger, &ServiceList::default(), CellId("c".into())).task_ranges;
    domains.settings.trusted_proxies = Some("10.56.0.0/13, 2001:db8::/32".into());
    let expected = ["10.56.0.0/14", "10.60.0.0/16", "10.62.0.0/15", "2001:db8::/32"];
    for name in ["http", "https"] {
        assert_eq!(servers_of(&domains)[name]["trusted_proxies"]["ranges"], json!(expected));
    }
    assert!(!servers_of(&domains).to_string().contains("10.56.0.0/13"));
    let Some(Change::Submit(document)) = proxy::change(&domains) else { panic!() };
    assert_eq!(document["task"]["env"]["TRUSTED_PROXIES"], expected.join(","));

    domains.settings.trusted_proxies = Some("10.61.2.7".into());
    assert!(!servers_of(&domains).to_string().contains("trusted_proxies"));
}

#[test]
fn allow_applies_to_the_client_behind_a_trusted_proxy() {
    let mut domains = with_supplied("a.org");
    domains.routes[0].route.allow = vec!["203.0.113.0/24".parse().unwrap()];
    domains.settings.trusted_proxies = Some("192.0.2.7".into());
    for name in ["http", "https"] {
        let text = servers_of(&domains)[name].to_string();
        assert!(text.contains(r#""client_ip":{"ranges":["203.0.113.0/24"]}"#), "{text}");
    }
}

#[test]
fn only_the_public_servers_log_and_forward_requests() {
    let mut domains = with_supplied("a.org");
    domains.settings.trusted_proxies = Some("192.0.2.7".into());
    let servers = servers_of(&domains);
    for (name, is_public) in [("http", true), ("https", true), ("health", false), ("certificates", false)] {
        let server = &servers[name];
        assert_eq!(server["logs"].is_object(), is_public, "{name}");
        assert_eq!(server["routes"].to_string().contains("to-http"), is_public, "{name}");
        for shared in ["to-http", "to-http2"] {
            assert_eq!(server["named_routes"][shared].is_object(), is_public, "{name}");
        }
        assert_eq!(server["read_header_timeout"], "10s", "{name}");
    }
    assert_eq!(servers["certificates"]["listen"], json!(["127.0.0.1:1019"]));
}

#[test]
fn no_job_can_publish_the_port_of_the_certificate_server() {
    let job = JobKey { owner: "ann".into(), name: "web".into() };
    let is_admitted = |port: &str| {
        let document = json!({ "publish": [port] });
        admission::check_routes(&Ledger::at_newest_level(), &[(&job, &document)], |_| None).is_ok()
    };
    assert!(!is_admitted("1019:80"));
    assert!(!is_admitted("127.0.0.1:1019:80"));
    assert!(is_admitted("1019:80/udp"));
    assert!(is_admitted("8080:1019"));
}
