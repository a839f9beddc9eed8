#![allow(clippy::unwrap_used)]

mod certificates;
mod login;
mod page;
mod servers;

use std::convert::Infallible;

use api::documents::domains::CertificateState;
use ledger::{Command, DomainStep, Entry, MAX_CELL_ROUTES, MAX_CHAIN_BYTES, NodeUse, OrderFailure, Sealed};
use model::{
    ids::{JobKey, NodeId},
    job::{
        Job,
        domain::{MAX_NAME_BYTES, MAX_PATH_BYTES, Route},
    },
};
use serde_json::Value;

use super::{proxy::Change, *};
use crate::explain::doctor::{CellFacts, diagnose, list_domains};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;
const START: u64 = 20_000 * DAY;
/// Only a route that forwards requests to a job has this key.
const FORWARDS: &str = r#""service_port""#;

fn route(job: &str, text: &str) -> JobRoute {
    let job = JobKey { owner: "ann".into(), name: job.into() };
    JobRoute {
        route: Route::parse(text).unwrap(),
        job,
        is_page: false,
        is_stopped: false,
        may_sleep: false,
        port: Some(80),
        checker_port: None,
        changed_ms: 0,
    }
}

/// Creates domains with these routes and a ready proxy on one node.
fn with(routes: Vec<JobRoute>) -> Domains {
    let mut domains =
        Domains { routes, authority: Some(CellId("c".into())), ready_proxies: 1, ..Domains::default() };
    let Some(Change::Submit(document)) = proxy::change(&domains) else { panic!() };
    let mut record = JobRecord { document: document.into(), created_ms: START, ..JobRecord::default() };
    record.nodes.list.push((NodeId(1), NodeUse::Active));
    domains.proxy = Some(Arc::new(record));
    domains
}

fn apply(domains: &mut Domains, name: &str, step: DomainStep, now: u64) {
    let mut ledger = Ledger { domains: domains.records.clone(), ..Ledger::at_newest_level() };
    let cell = Command::CreateCell { cell: CellId("c".into()), name: "lab".into(), generation: 1 };
    ledger.apply(1, &Entry::new(None, now, cell));
    ledger.apply(2, &Entry::new(None, now, Command::Domain(name.into(), step)));
    domains.records = ledger.domains;
}

fn issued(domains: &Domains, now: u64) -> DomainStep {
    let key = Sealed { authority: CellId("c".into()), text: "k".repeat(250) };
    // The lines have 64 characters, and JSON escapes each line break.
    let chain = format!("{}\n", "c".repeat(64)).repeat(MAX_CHAIN_BYTES / 65);
    let server = domains.settings.acme().into();
    DomainStep::Issued(Certificate { chain, key, server, from_ms: now, until_ms: now + 90 * DAY })
}

/// Steps through a period minute by minute, with a server that issues or refuses certificates. Returns the
/// minutes in which orders were placed.
fn run(domains: &mut Domains, from: u64, length: u64, issues: bool) -> Vec<u64> {
    let mut minutes = Vec::new();
    for now in (from..from + length).step_by(MINUTE as usize) {
        while let Some((name, step)) = orders::next(domains, now) {
            apply(domains, &name, step.clone(), now);
            if step != DomainStep::Forget {
                let refused =
                    DomainStep::Failed(OrderFailure { text: "busy".into(), leads_elsewhere: false });
                let result = if issues { issued(domains, now) } else { refused };
                apply(domains, &name, result, now);
                minutes.push((now - from) / MINUTE);
            }
        }
    }
    minutes
}

fn configuration(domains: &Domains) -> Value {
    let zone = format!("{}.covey.internal", "c".repeat(63));
    proxy::configuration(domains, &zone, "thumb", |key| Ok::<_, Infallible>(key.text.clone())).unwrap()
}

#[test]
fn a_server_that_refuses_for_a_day_is_asked_eleven_times_and_the_old_certificate_stays() {
    let mut domains = with(vec![route("web", "a.org"), route("api", "a.org/api")]);
    assert_eq!(run(&mut domains, START, MINUTE, true), [0]);
    let before = configuration(&domains);
    let due = START + 60 * DAY;
    assert_eq!(orders::next(&domains, due - 1), None);
    assert_eq!(run(&mut domains, due, DAY, false), [0, 2, 6, 14, 30, 62, 126, 254, 510, 870, 1230]);
    assert_eq!(configuration(&domains), before);

    let found = diagnose(&CellFacts { domains: domains.clone(), now_ms: due + DAY, ..CellFacts::default() });
    let found = found.iter().find(|it| it.kind == model::problem::ProblemKind::Certificate).unwrap();
    assert_eq!(found.cause, "a.org of ann/api gets no certificate; order 11 has failed: busy");
    assert_eq!(found.effect, "its old certificate stays, and is valid for 29 days");
    assert!(found.severity.is_problem() && found.hint.contains("due in 2 h"), "{found:?}");
    assert_eq!(run(&mut domains, due + DAY, DAY, true), [150]);
}

#[test]
fn a_restart_of_the_job_or_another_server_shortens_the_pause() {
    let mut domains = with(vec![route("web", "a.org")]);
    assert_eq!(run(&mut domains, START, 31 * MINUTE, false).last(), Some(&30));
    domains.routes[0].changed_ms = START + 31 * MINUTE;
    assert_eq!(run(&mut domains, START + 31 * MINUTE, 30 * MINUTE, false), [1]);
    for server in ["https://staging", "https://real"] {
        domains.settings.acme = Some(server.into());
        assert_eq!(run(&mut domains, START + 61 * MINUTE, MINUTE, true), [0]);
    }
}

#[test]
fn a_new_placer_waits_until_an_open_order_has_timed_out() {
    let mut domains = with(vec![route("web", "a.org")]);
    let (name, step) = orders::next(&domains, START).unwrap();
    apply(&mut domains, &name, step, START);
    domains.routes[0].changed_ms = START + 1;
    assert_eq!(orders::next(&domains, START + orders::ORDER_TIMEOUT_MS), None);
    assert!(orders::next(&domains, START + 2 * MINUTE).is_some());
    assert!(orders::next(&domains, START - DAY).is_some(), "the clock was wrong");
}

#[test]
fn orders_wait_for_the_proxies() {
    let mut domains = with(vec![route("web", "a.org")]);
    Arc::make_mut(domains.proxy.as_mut().unwrap()).nodes.list.push((NodeId(2), NodeUse::Active));
    assert_eq!(orders::next(&Domains { ready_proxies: 0, ..domains.clone() }, START + DAY), None);
    assert_eq!(run(&mut domains, START, 9 * MINUTE, true), [2]);
}

#[test]
fn a_key_that_is_lost_is_replaced_and_an_unused_one_forgotten() {
    let mut domains = with(vec![route("web", "a.org")]);
    run(&mut domains, START, MINUTE, true);
    assert!(orders::next(&Domains { authority: None, ..domains.clone() }, START + DAY).is_some());
    // The key stays sealed to the old authority until the rotation reseals it.
    let rotation = serde_json::json!({"id": 1, "started_ms": 0, "stage": "switch", "stage_ms": 0, "grace_ms": 0, "old": "c"});
    let authority = Some(CellId("new".into()));
    let rotation = serde_json::from_value(rotation).unwrap();
    assert_eq!(orders::next(&Domains { authority, rotation, ..domains.clone() }, START + DAY), None);
    domains.routes[0].is_stopped = true;
    assert_eq!(orders::next(&domains, START + 80 * DAY), None);
    domains.routes.clear();
    assert_eq!(orders::next(&domains, START + 6 * DAY), None);
    assert_eq!(orders::next(&domains, START + 7 * DAY), Some(("a.org".into(), DomainStep::Forget)));
}

#[test]
fn an_owner_who_changes_his_names_all_the_time_gets_fifty_orders_an_hour() {
    let mut domains = with(vec![route("web", "a.org")]);
    let mut orders = 0;
    for minute in 0..60 {
        domains.routes = (0..5).map(|n| route("web", &format!("n{minute}-{n}.org"))).collect();
        orders += run(&mut domains, START + minute * MINUTE, MINUTE, false).len();
    }
    assert_eq!(orders, 50);
    assert_eq!(run(&mut domains, START + 60 * MINUTE, MINUTE, false).len(), 5);
    assert_eq!(domains.records.len(), 50);
}

#[test]
fn an_owner_who_restarts_his_jobs_all_the_time_gains_thirty_orders_an_hour() {
    let mut domains = with((0..50).map(|n| route("web", &format!("n{n}.org"))).collect());
    run(&mut domains, START, DAY, false);
    let mut orders = 0;
    for now in (0..600).map(|minute| START + DAY + minute * MINUTE) {
        domains.routes.iter_mut().for_each(|route| route.changed_ms = now);
        orders += run(&mut domains, now, MINUTE, false).len();
    }
    assert_eq!(orders, 300);
}

#[test]
fn unused_certificates_are_bounded() {
    let mut domains = with(vec![route("web", "a.org")]);
    let names = (0..2 * MAX_CELL_ROUTES + 2).map(|n| format!("n{n}.org")).collect();
    add_certificates(&mut domains, names);
    assert_eq!(run(&mut domains, START + DAY, MINUTE, true), [0]);
    assert_eq!(domains.records.len(), 2 * MAX_CELL_ROUTES);
    assert!(!domains.records.contains_key("n2.org") && domains.records.contains_key("n3.org"));
}

/// Stores a certificate for each name, as if they had been ordered one after another.
fn add_certificates(domains: &mut Domains, names: Vec<String>) {
    let DomainStep::Issued(certificate) = issued(domains, START) else { panic!() };
    for (name, began_ms) in names.into_iter().zip(START..) {
        let order = ledger::Order { began_ms, server: certificate.server.clone(), ..Default::default() };
        let record = DomainRecord { order, certificate: Some(certificate.clone()) };
        Arc::make_mut(&mut domains.records).insert(name, record);
    }
}

#[test]
fn an_admin_has_no_hourly_limit_except_at_lets_encrypt() {
    let mut domains = with((0..60).map(|n| route("web", &format!("n{n}.org"))).collect());
    let ordered = |domains: &Domains| run(&mut domains.clone(), START, MINUTE, true).len();
    domains.settings.acme = Some("https://own".into());
    assert_eq!(ordered(&domains), 50);
    domains.admins.insert("ann".into());
    assert_eq!(ordered(&domains), 60);
    domains.settings.acme = None;
    assert_eq!(ordered(&domains), 50);
}

#[test]
fn owners_take_turns_to_order() {
    let mut domains = with(vec![route("web", "a.org"), route("web", "b.org"), route("web", "z.org")]);
    domains.routes[2].job.owner = "bob".into();
    for expected in ["a.org", "z.org", "b.org"] {
        let (name, step) = orders::next(&domains, START).unwrap();
        assert_eq!(name, expected);
        apply(&mut domains, &name, step, START);
    }
}

/// Caddy would refuse the configuration of all domains for this name.
#[test]
fn a_name_without_a_certificate_does_not_reach_the_proxy() {
    let mut domains = with(vec![route("web", "a.org")]);
    run(&mut domains, START, MINUTE, true);
    let before = configuration(&domains);
    domains.routes.push(route("bad", "xn--0.org"));
    assert_eq!(run(&mut domains, START, MINUTE, false), [0]);
    assert_eq!(configuration(&domains), before);
}

#[test]
fn longer_paths_come_first_and_stopped_jobs_have_no_route() {
    let stopped = JobRoute { is_stopped: true, ..route("old", "a.org/old") };
    let mut domains =
        with(vec![route("web", "a.org"), route("api", "a.org/api"), stopped, route("v2", "a.org/api/v2")]);
    run(&mut domains, START, MINUTE, true);
    let routes = configuration(&domains)["apps"]["http"]["servers"]["https"]["routes"].take();
    let job = |route: &Value| {
        let service = route["handle"].as_array()?.iter().find_map(|handler| handler["service"].as_str())?;
        Some(service.split('.').next()?.to_owned())
    };
    assert_eq!(routes.as_array().unwrap().iter().filter_map(job).collect::<Vec<_>>(), ["v2", "api", "web"]);
}

#[test]
fn the_largest_configuration_is_within_its_limit() {
    let longest = |n: usize| {
        let name = format!("{n:03}{}.abcd", ".abcdef".repeat(35));
        let path = "/a".repeat(MAX_PATH_BYTES / 2);
        assert_eq!(name.len(), MAX_NAME_BYTES);
        let job = JobKey { owner: format!("{n:063}"), name: "j".repeat(63) };
        JobRoute { job, ..route("", &(name + &path)) }
    };
    let mut domains = with((0..MAX_CELL_ROUTES).map(longest).collect());
    let names = domains.routes.iter().map(|it| it.route.name.clone()).collect();
    add_certificates(&mut domains, names);
    // With a trusted proxy, both ports have all routes.
    domains.settings.trusted_proxies = Some("192.0.2.7".into());
    let bytes = configuration(&domains).to_string().len();
    assert!((MAX_CELL_ROUTES * MAX_CHAIN_BYTES..=proxy::MAX_CONFIGURATION_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn the_protected_path_of_a_stopped_job_stays_closed_and_the_doctor_says_so() {
    let mut admin = JobRoute { is_stopped: true, ..route("admin", "a.org/admin") };
    admin.route.basic_auth = Some("staff".into());
    let mut domains = with(vec![route("web", "a.org"), admin]);
    run(&mut domains, START, MINUTE, true);
    assert!(configuration(&domains).to_string().contains("the job that serves this path is stopped"));
    let found = diagnose(&CellFacts { domains, now_ms: START, ..CellFacts::default() });
    assert!(found.iter().any(|it| it.cause.contains("a.org/admin is closed")), "{found:?}");
}

#[test]
fn the_proxy_keeps_what_an_admin_has_set() {
    let mut domains = with(vec![route("web", "a.org")]);
    let change = |domains: &mut Domains, edit: fn(&mut JobRecord)| {
        edit(Arc::make_mut(domains.proxy.as_mut().unwrap()));
        proxy::change(domains)
    };
    assert_eq!(change(&mut domains, |it| it.document["task"]["cpu"] = 2.into()), None);
    domains.settings.proxy_image = Some("mine:1".into());
    let Some(Change::Submit(document)) = proxy::change(&domains) else { panic!() };
    let found = diagnose(&CellFacts { domains: domains.clone(), ..CellFacts::default() });
    assert!(found.iter().any(|it| it.cause.ends_with("does not have the image mine:1 yet")), "{found:?}");
    let task = Job::from_submission(&document).unwrap().task;
    assert_eq!((task.image.as_str(), task.request.get(model::resources::CPU)), ("mine:1", 2000));
    assert_eq!(change(&mut domains, |it| it.stopped = true), None);
    domains.routes.clear();
    assert_eq!(proxy::change(&domains), Some(Change::Remove));
    assert_eq!(change(&mut domains, |it| it.document["labels"] = Value::Null), None);
}

#[test]
fn more_memory_gives_the_proxy_more_connections_and_a_larger_heap() {
    let totals = [64, 512, 2048].map(|mib: u64| proxy::budget::Budget::new(mib << 20, "").total);
    assert_eq!(totals, [64, 1877, 10_069]);

    let mut domains = with(vec![route("web", "a.org")]);
    Arc::make_mut(domains.proxy.as_mut().unwrap()).document["task"]["memory"] = "1000MiB".into();
    let Some(Change::Submit(document)) = proxy::change(&domains) else { panic!() };
    assert_eq!(document["task"]["env"]["GOMEMLIMIT"], "700MiB");
}

#[test]
fn a_client_has_few_connections_with_http2_and_the_same_routes_on_the_others() {
    let allowed =
        [64, 512, 2048].map(|mib: u64| proxy::budget::Budget::new(mib << 20, "").http2_per_client());
    assert_eq!(allowed, [1, 5, 30]);

    let mut domains = with(vec![route("web", "a.org")]);
    run(&mut domains, START, MINUTE, true);
    let built = configuration(&domains);
    let servers = &built["apps"]["http"]["servers"];
    assert_eq!(servers["https-http1"]["routes"], servers["https"]["routes"]);
    for name in ["https-http1", "http", "health"] {
        assert_eq!(servers[name]["protocols"].to_string(), r#"["h1"]"#, "{name}");
    }
}

#[test]
fn trusted_proxies_get_the_secure_routes_on_port_80() {
    let mut domains = with(vec![route("web", "a.org")]);
    run(&mut domains, START, MINUTE, true);
    let plain = |domains: &Domains| configuration(domains)["apps"]["http"]["servers"]["http"].to_string();
    assert!(!plain(&domains).contains(FORWARDS));

    domains.settings.trusted_proxies = Some("192.0.2.7, 2001:db8::1/32".into());
    assert!(plain(&domains).contains(FORWARDS));
    let Some(Change::Submit(document)) = proxy::change(&domains) else { panic!() };
    assert_eq!(document["task"]["env"]["TRUSTED_PROXIES"], "192.0.2.7/32,2001:db8::/32");
}

#[test]
fn malformed_trusted_proxies_are_refused() {
    for text in ["10.0.0.0/33", "10.0.0.1,", "{env.HOME}", "0.0.0.0/0"] {
        let new = DomainSettings { trusted_proxies: Some(text.into()), ..DomainSettings::default() };
        assert!(DomainSettings::default().change(&new).is_err(), "{text}");
    }
}

#[test]
fn only_a_ready_proxy_with_the_current_routes_serves_a_ledger() {
    let ledger = Ledger::at_newest_level();
    assert!(Domains { ready_proxies: 1, ..Domains::default() }.serves(&ledger));
    assert!(!Domains::default().serves(&ledger));
    assert!(!with(vec![route("web", "a.org")]).serves(&ledger));
}

#[test]
fn the_list_of_domains_follows_a_certificate_through_its_life() {
    let listed = |domains: &Domains, now_ms: u64| list_domains(domains, now_ms, |_| true).remove(0);
    let mut domains = with(vec![route("web", "a.org")]);
    assert!(listed(&domains, START).certificate.is(CertificateState::Pending));

    run(&mut domains, START, MINUTE, true);
    let valid = listed(&domains, START + DAY);
    assert!(valid.certificate.is(CertificateState::Valid));
    assert!(valid.expires.is_some());
    assert!(listed(&domains, START + 91 * DAY).certificate.is(CertificateState::Expired));

    run(&mut domains, START + 60 * DAY, MINUTE, false);
    let failing = listed(&domains, START + 61 * DAY);
    assert!(failing.certificate.is(CertificateState::Failing));
    assert_eq!(failing.expires, valid.expires);
    assert!(failing.failure.unwrap().ends_with("busy"));
}

#[test]
fn the_list_of_domains_omits_the_jobs_that_the_caller_may_not_read() {
    let domains = with(vec![route("web", "a.org"), route("api", "a.org/api")]);
    assert_eq!(list_domains(&domains, START, |job| job.owner == "ann").len(), 2);
    assert!(list_domains(&domains, START, |job| job.owner == "bob").is_empty());
}
