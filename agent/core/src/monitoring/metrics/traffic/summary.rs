//! Sums up a job's recent requests on all public nodes, for the page and for `covey why`.

use std::collections::BTreeMap;

use api::{documents::why::NameProblem, observe::traffic::RouteTraffic};
use wire::observe::traffic::{BUCKETS_MS, CellTraffic, RecentTraffic, Tally};

/// Fewer failed requests are not reported as a problem.
const MIN_BAD_GATEWAYS: u32 = 3;

/// Describes each route that has had requests in the last five minutes.
pub fn routes(traffic: &CellTraffic) -> Vec<RouteTraffic> {
    let all = by_route(traffic).into_iter().map(|(route, recent)| RouteTraffic {
        route: route.to_owned(),
        requests: recent.tally.requests,
        errors: recent.errors,
        p50_us: quantile_us(&recent.tally, 0.5),
        p99_us: quantile_us(&recent.tally, 0.99),
    });
    all.collect()
}

/// Reports the routes on which most of the latest requests got no response from a task of the job `name`.
pub fn problems(traffic: &CellTraffic, name: &str) -> Vec<NameProblem> {
    let mut problems = Vec::new();
    for (route, RecentTraffic { sampled, bad_gateway, .. }) in by_route(traffic) {
        if bad_gateway >= MIN_BAD_GATEWAYS && bad_gateway > sampled / 2 {
            problems.push(NameProblem {
                text: format!("{bad_gateway} of the last {sampled} requests for {route} failed with status 502 or 503"),
                nodes: Vec::new(),
                hint: format!(
                    "check that a task is ready and serves plain HTTP on the route's port; a program that speaks only HTTP/2 needs \
                     protocol = \"http2\" in its route. `covey logs --access {name}` shows the requests"
                ),
            });
        }
    }
    problems
}

fn by_route(traffic: &CellTraffic) -> BTreeMap<&str, RecentTraffic> {
    let mut sums: BTreeMap<&str, RecentTraffic> = BTreeMap::new();
    for (route, recent) in traffic.nodes.iter().flat_map(|node| &node.recent) {
        let sum = sums.entry(route.as_str()).or_default();
        sum.tally.add(&recent.tally);
        sum.errors = sum.errors.saturating_add(recent.errors);
        sum.sampled = sum.sampled.saturating_add(recent.sampled);
        sum.bad_gateway = sum.bad_gateway.saturating_add(recent.bad_gateway);
    }
    sums
}

/// Interpolates within a bucket, like Prometheus. The result is at most the highest bound.
fn quantile_us(tally: &Tally, quantile: f64) -> Option<u64> {
    let counts = tally.buckets.map(|count| count as f64);
    let mut rank = quantile * counts.iter().sum::<f64>();
    if rank <= 0.0 {
        return None;
    }
    let mut lower_us: u64 = 0;
    for (upper_ms, count) in BUCKETS_MS.into_iter().zip(counts) {
        let upper_us = upper_ms * 1_000;
        if rank <= count {
            return Some(lower_us + ((upper_us - lower_us) as f64 * rank / count) as u64);
        }
        rank -= count;
        lower_us = upper_us;
    }
    Some(lower_us)
}
