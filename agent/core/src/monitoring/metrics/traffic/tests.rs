#![allow(clippy::unwrap_used)]

use api::observe::traffic::{AccessCursor, MAX_ACCESS_ENTRIES};
use wire::{observe::traffic::CellTraffic, service::Service};

use super::{exposition::Exposition, *};

/// A line in the format of Caddy 2.11.2.
const LINE: &str = r#"{"level":"info","ts":1798748910.5,"logger":"http.log.access.route.ann/web a.org/api","msg":"handled request","request":{"client_ip":"192.0.2.1","proto":"HTTP/1.1","method":"GET","uri":"/api/x"},"bytes_read":0,"duration":0.0078125,"size":1,"status":200,"grpc_trailer":"","grpc_header":"","user_agent":"curl","upstream":"10-0-0-1-80.v1.web.ann.zone.:80"}"#;
const NOW_MS: u64 = 1_798_748_910_500;
const ALL: AccessQuery = AccessQuery { after: 0, since_ms: 0, tail: u32::MAX };

fn web() -> JobKey {
    JobKey { owner: "ann".into(), name: "web".into() }
}

fn request(status: u16) -> Request {
    let mut request = parse(LINE.as_bytes()).unwrap();
    request.entry.status = status;
    request
}

fn changed(from: &str, to: &str) -> Request {
    parse(LINE.replace(from, to).as_bytes()).unwrap()
}

fn services() -> ServiceList {
    ServiceList::from_iter([Service { job: web(), ..Service::default() }])
}

fn recorded(requests: Vec<Request>) -> Traffic {
    let mut traffic = Traffic::default();
    traffic.record(requests, &services());
    traffic
}

fn cell(traffic: &Traffic, now_ms: u64) -> CellTraffic {
    CellTraffic { nodes: vec![traffic.counters(&web(), now_ms)], missing: Vec::new() }
}

#[test]
fn a_request_is_counted_under_the_version_of_its_task() {
    assert_eq!(request(200).entry.upstream.as_deref(), Some("10.0.0.1:80"));
    let mut traffic = recorded(vec![request(200)]);
    traffic.record(vec![request(200), changed(".v1.", ".v2.")], &services());
    let mut page = Exposition::default();
    page.add("n1", &web(), &traffic.counters(&web(), NOW_MS).series);
    let text = page.finish();
    for expected in [
        r#"_total{node="n1",owner="ann",job_name="web",route="a.org/api",version="1",code="200"} 2"#,
        r#"version="2",code="200"} 1"#,
        r#"version="1",le="0.005"} 0"#,
        r#"version="1",le="0.01"} 2"#,
        r#"version="1",le="+Inf"} 2"#,
    ] {
        assert!(text.contains(expected), "{expected} is not in {text}");
    }
    traffic.follow(&ServiceList::default());
    assert!(traffic.jobs().is_empty());
}

#[test]
fn failed_grpc_calls_and_requests_without_an_upstream_are_errors() {
    let mut unreachable = changed(r#""10-0-0-1-80.v1.web.ann.zone.:80""#, "null");
    unreachable.entry.status = 502;
    let traffic = recorded(vec![
        changed(r#"trailer":"""#, r#"trailer":"0""#),
        changed(r#"trailer":"""#, r#"trailer":"13""#),
        changed(r#"header":"""#, r#"header":"14""#),
        unreachable,
    ]);
    let route = summary::routes(&cell(&traffic, NOW_MS)).remove(0);
    assert_eq!((route.requests, route.errors, route.p50_us), (4, 3, Some(7_500)));
}

#[test]
fn a_route_is_a_problem_while_most_of_its_latest_requests_get_502() {
    let mut traffic = recorded([vec![request(200); 500], vec![request(502); 20]].concat());
    let problems = summary::problems(&cell(&traffic, NOW_MS), "web");
    assert!(problems[0].text.starts_with("20 of the last 32 requests for a.org/api"));
    assert!(summary::problems(&cell(&traffic, NOW_MS + 300_000), "web").is_empty());
    traffic.record(vec![request(200); 16], &services());
    assert!(summary::problems(&cell(&traffic, NOW_MS), "web").is_empty());
}

#[test]
fn busy_sites_do_not_erase_the_log_of_another_owner() {
    let mut traffic = recorded(vec![request(200); MAX_ACCESS_ENTRIES + 1]);
    let busy: Vec<JobKey> =
        (0..50).map(|n| JobKey { owner: "bob".into(), name: format!("site{n}") }).collect();
    for job in &busy {
        let mut long = Request { job: job.clone(), ..request(200) };
        long.entry.path = "x".repeat(4_000);
        traffic.record(vec![long; 200], &services());
    }
    assert_eq!(traffic.page(&web(), ALL).entries.len(), MAX_ACCESS_ENTRIES);
    let kept: usize = busy.iter().map(|job| traffic.page(job, ALL).entries.len()).sum();
    assert!(kept > 0 && kept * 4_000 < log::MAX_BYTES);
}

#[test]
fn a_follower_continues_after_a_restart_of_the_agent_and_nothing_is_counted_twice() {
    let first = recorded(vec![request(200), request(201)]).page(&web(), AccessQuery { tail: 1, ..ALL });
    assert_eq!(first.entries[0].status, 201);
    let cursor = AccessCursor([(1, first.end), (2, 0)].into());
    assert_eq!(AccessCursor::parse(&cursor.text()), Some(cursor));

    let mut traffic = Traffic::new(NOW_MS + 1);
    traffic.record(vec![request(200), request(201), request(202)], &services());
    assert_eq!(traffic.page(&web(), AccessQuery { after: first.end, ..ALL }).entries, [request(202).entry]);
    assert!(traffic.page(&web(), AccessQuery { since_ms: NOW_MS + 1, ..ALL }).entries.is_empty());
    assert!(traffic.jobs().is_empty());
}

#[test]
fn hostile_requests_and_responses_stay_within_bounds() {
    let traffic = recorded((200..600).map(request).collect());
    assert_eq!(traffic.counters(&web(), NOW_MS).series.len(), counters::MAX_SERIES);
    assert_eq!(changed("curl", r"a\u001b\nb").entry.user_agent, "ab");
    assert!(changed("/api/x", &"x".repeat(1_000)).entry.path.len() < 300);
    assert_eq!(parse(&LINE.as_bytes()[1..]), None);
}
