//! The domain of the cell's web page.

use serde_json::json;

use super::*;
use crate::explain::doctor::failing_domains;

const NAME: &str = "covey.a.org";

fn ledger() -> Ledger {
    let cell = ledger::Cell { id: CellId("c".into()), name: "lab".into(), generation: 1 };
    Ledger { cell: Some(cell), page_domain: Some(NAME.into()), ..Ledger::at_newest_level() }
}

#[test]
fn the_page_alone_starts_the_proxy_and_is_served_once_it_has_a_certificate() {
    let mut domains = with(ledger().routes());
    assert!(!configuration(&domains).to_string().contains("PAGE_SOCKET"));
    assert_eq!(run(&mut domains, START, MINUTE, true), [0]);
    let servers = &configuration(&domains)["apps"]["http"]["servers"];
    assert!(servers["https"].to_string().contains("unix/{env.PAGE_SOCKET}"));
    assert!(!servers["http"].to_string().contains("PAGE_SOCKET"));

    let listed = list_domains(&domains, START, |_| false);
    assert_eq!(listed[0].url, "https://covey.a.org");
    assert!(listed[0].certificate.is(CertificateState::Valid));
    assert!(failing_domains(&ledger(), START).iter().all(|it| !it.cause.contains("port")));
}

#[test]
fn a_wildcard_does_not_get_the_requests_for_the_page() {
    let mut wildcard = route("web", "*.a.org");
    wildcard.route.tls = Some(model::job::domain::Tls::Off);
    let mut domains = with(ledger().routes());
    domains.routes.push(wildcard);
    let excluded = json!({ "host": ["*.a.org"], "not": [{ "host": [NAME] }] });
    assert!(configuration(&domains).to_string().contains(&excluded.to_string()));
}

#[test]
fn only_a_proxy_without_the_socket_restarts_for_the_page() {
    let mut domains = with(vec![route("web", "a.org")]);
    let mut document = domains.proxy.as_ref().unwrap().document.value();
    domains.routes.extend(ledger().routes());
    assert_eq!(proxy::change(&domains), None);

    let current = document.clone();
    document["task"]["env"].as_object_mut().unwrap().remove("PAGE_SOCKET");
    domains.proxy = Some(Arc::new(JobRecord { document: document.into(), ..JobRecord::default() }));
    assert_eq!(proxy::change(&domains), Some(Change::Submit(current)));
    domains.routes.pop();
    assert_eq!(proxy::change(&domains), None);
}
