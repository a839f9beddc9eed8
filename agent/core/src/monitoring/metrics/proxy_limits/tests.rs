use model::{
    job::monitoring::LATENCY_LIMITS_MS,
    task::GateVerdict::{Above, Failed, Unknown, Within},
};
use wire::observe::traffic::NodeTraffic;

use super::*;

pub(crate) fn five_percent() -> ProxyLimits {
    ProxyLimits { errors: Some(5_000), ..ProxyLimits::default() }
}

/// A node's counters of version 2. Good requests take up to 500 ms, and bad requests take longer.
pub(crate) fn node(id: NodeId, good: u64, bad: u64) -> NodeTraffic {
    let series = |code: u16, requests: u64, bucket: usize| {
        let mut tally = Tally { requests, ..Tally::default() };
        tally.buckets[bucket] = requests;
        TrafficSeries { version: Some(2), code, tally, ..TrafficSeries::default() }
    };
    NodeTraffic {
        node: id,
        series: vec![series(200, good, 6), series(503, bad, 7)],
        ..NodeTraffic::default()
    }
}

pub(crate) fn one_node(good: u64, bad: u64) -> CellTraffic {
    CellTraffic { nodes: vec![node(NodeId(1), good, bad)], missing: Vec::new() }
}

fn started(limits: ProxyLimits, version: u64) -> ProxyMeter {
    let mut meter = ProxyMeter::new(ProxyGate { limits, for_ms: 10_000 }, Some(version));
    assert_eq!(meter.read(&one_node(0, 0), 0).verdict, Unknown);
    meter
}

#[test]
fn lasting_errors_fail_and_a_single_burst_does_not() {
    let mut meter = started(five_percent(), 2);
    assert_eq!(meter.read(&one_node(50, 50), 2_000).verdict, Above);
    assert_eq!(meter.read(&one_node(50, 50), 60_000).verdict, Above);
    assert_eq!(meter.read(&one_node(145, 55), 62_000).verdict, Within);
    assert_eq!(meter.read(&one_node(145, 100), 64_000).verdict, Above);
    let report = meter.read(&one_node(155, 120), 74_000);
    assert_eq!(report.verdict, Failed);
    assert_eq!(report.text, "of the last 30 requests, 20 got the status 5xx (limit 5%)");
}

#[test]
fn rare_requests_add_up_until_there_are_enough() {
    let mut meter = started(five_percent(), 2);
    for minute in 1..20 {
        assert_eq!(meter.read(&one_node(0, minute), minute * 60_000).verdict, Unknown);
    }
    assert_eq!(meter.read(&one_node(0, 20), 20 * 60_000).verdict, Above);
    assert_eq!(meter.read(&one_node(0, 21), 21 * 60_000).verdict, Failed);
}

#[test]
fn other_versions_and_other_statuses_do_not_count() {
    assert_eq!(started(five_percent(), 3).read(&one_node(0, 99), 10_000).verdict, Unknown);
    let mut not_found = one_node(0, 99);
    not_found.nodes[0].series[1].code = 404;
    assert_eq!(started(five_percent(), 2).read(&not_found, 10_000).verdict, Within);
}

#[test]
fn a_silent_node_prevents_passing_but_not_failing() {
    let mut meter = started(five_percent(), 2);
    let partial = |bad| CellTraffic { missing: vec!["n2".into()], ..one_node(100, bad) };
    assert_eq!(meter.read(&partial(0), 10_000).verdict, Unknown);
    assert_eq!(meter.read(&partial(50), 20_000).verdict, Above);
    assert_eq!(meter.read(&partial(99), 30_000).verdict, Failed);
}

#[test]
fn nodes_are_summed_up_from_their_first_response_or_their_restart() {
    let mut meter = started(five_percent(), 2);
    let both = |good, bad| CellTraffic {
        nodes: vec![node(NodeId(1), good, 0), node(NodeId(2), good, bad)],
        missing: Vec::new(),
    };
    assert_eq!(meter.read(&both(0, 900), 10_000).verdict, Unknown);
    assert_eq!(meter.read(&both(0, 0), 12_000).verdict, Unknown);
    assert_eq!(meter.read(&both(10, 0), 14_000).verdict, Within);
}

#[test]
fn latency_is_judged_exactly_at_a_bound_of_the_histogram() {
    assert_eq!(LATENCY_LIMITS_MS, BUCKETS_MS);
    let limits = ProxyLimits { latency_ms: Some(500), ..ProxyLimits::default() };
    assert_eq!(started(limits.clone(), 2).read(&one_node(95, 5), 10_000).verdict, Within);
    assert_eq!(started(limits, 2).read(&one_node(94, 6), 10_000).verdict, Above);
}
