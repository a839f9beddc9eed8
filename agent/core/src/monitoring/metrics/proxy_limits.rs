//! Compares a job's requests on all public nodes with the limits of a gate or an alert rule.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, VecDeque};

use model::{
    ids::NodeId,
    job::{
        monitoring::{LATENCY_PERCENTILE, ProxyLimits},
        quantity::format_duration,
        update::ProxyGate,
    },
    task::{GateReport, GateVerdict},
    util::text::thousandths,
};
use wire::observe::traffic::{BUCKETS_MS, CellTraffic, Tally, TrafficSeries};

/// 100 %, in thousandths of a percent.
const WHOLE: u128 = 100_000;
/// Fewer requests give no verdict, because a single error would exceed the usual limit of 5 %.
const MIN_REQUESTS: u128 = 20;
/// The share of the requests that may exceed the latency, in thousandths of a percent.
const MAX_SLOW_SHARE: u64 = (100 - LATENCY_PERCENTILE) * 1_000;

/// Judges the requests of the last `for`. If those are too few for a verdict, it includes earlier requests.
#[derive(Debug, Default)]
pub struct ProxyMeter {
    gate: ProxyGate,
    /// The version whose requests count, or `None` for all requests.
    version: Option<u64>,
    /// Each node's counters at its last response.
    baselines: BTreeMap<NodeId, Counts>,
    /// The increases between readings, oldest first. Each has at least one request.
    samples: VecDeque<Sample>,
    first_read_ms: Option<u64>,
    above_since_ms: Option<u64>,
    has_failed: bool,
}

#[derive(Debug)]
struct Sample {
    at_ms: u64,
    counts: Counts,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    requests: u128,
    errors: u128,
    slow: u128,
}

impl Counts {
    fn of(series: &TrafficSeries, limits: &ProxyLimits) -> Counts {
        let Tally { requests, buckets, .. } = series.tally;
        let is_error = (500..600).contains(&series.code);
        let fast_buckets =
            BUCKETS_MS.partition_point(|bound| limits.latency_ms.is_none_or(|ms| *bound <= ms));
        Counts {
            requests: u128::from(requests),
            errors: if is_error { u128::from(requests) } else { 0 },
            slow: buckets.into_iter().skip(fast_buckets).map(u128::from).sum(),
        }
    }

    fn plus(self, other: Counts) -> Counts {
        Counts {
            requests: self.requests + other.requests,
            errors: self.errors + other.errors,
            slow: self.slow + other.slow,
        }
    }

    /// Returns `None` if a counter has decreased, for example because the node's agent has restarted.
    fn since(self, before: Counts) -> Option<Counts> {
        Some(Counts {
            requests: self.requests.checked_sub(before.requests)?,
            errors: self.errors.checked_sub(before.errors)?,
            slow: self.slow.checked_sub(before.slow)?,
        })
    }

    fn exceeds(self, limits: &ProxyLimits) -> bool {
        let is_above =
            |count: u128, limit: u64| count * WHOLE > self.requests.saturating_mul(u128::from(limit));
        limits.errors.is_some_and(|limit| is_above(self.errors, limit))
            || limits.latency_ms.is_some() && is_above(self.slow, MAX_SLOW_SHARE)
    }
}

impl ProxyMeter {
    /// Creates a meter for one version or for all requests. A node's first response is only its baseline.
    pub fn new(gate: ProxyGate, version: Option<u64>) -> ProxyMeter {
        ProxyMeter { gate, version, ..ProxyMeter::default() }
    }

    /// Returns the limits that the meter applies.
    pub fn gate(&self) -> &ProxyGate {
        &self.gate
    }

    /// Returns the time since the first reading.
    pub fn watched_ms(&self, now_ms: u64) -> u64 {
        self.first_read_ms.map_or(0, |first_ms| now_ms.saturating_sub(first_ms))
    }

    /// Drops the requests that were counted before this monotonic time.
    pub fn forget_before(&mut self, oldest_ms: u64) {
        self.samples.retain(|sample| sample.at_ms >= oldest_ms);
    }

    /// Processes the counters at a monotonic time. The responses of some public nodes are enough to fail, but
    /// passing needs the responses of all.
    pub fn read(&mut self, traffic: &CellTraffic, now_ms: u64) -> GateReport {
        self.first_read_ms.get_or_insert(now_ms);
        let increase = self.increase(traffic);
        if increase.requests > 0 {
            self.samples.push_back(Sample { at_ms: now_ms, counts: increase });
        }
        let total = self.trim_window(now_ms);
        let report = |verdict: GateVerdict, text: String| GateReport { verdict, text, figures: Vec::new() };
        let is_enough = total.requests >= MIN_REQUESTS;
        if is_enough && total.exceeds(&self.gate.limits) {
            let since_ms = *self.above_since_ms.get_or_insert(now_ms);
            // One burst stays in the window for a while, so a failure also needs new bad requests.
            self.has_failed |=
                now_ms.saturating_sub(since_ms) >= self.gate.for_ms && increase.exceeds(&self.gate.limits);
            let verdict = if self.has_failed { GateVerdict::Failed } else { GateVerdict::Above };
            return report(verdict, self.describe(total));
        }
        self.above_since_ms = None;
        self.has_failed = false;
        let obstacle = if let Some(node) = traffic.missing.first() {
            format!("the public node {node} does not report its requests")
        } else if traffic.nodes.is_empty() {
            "no public node runs the proxy".to_owned()
        } else if !is_enough {
            format!(
                "the proxy has seen only {} of the {MIN_REQUESTS} requests that a verdict needs",
                total.requests
            )
        } else if self.watched_ms(now_ms) < self.gate.for_ms {
            format!("the requests have not been watched for {} yet", format_duration(self.gate.for_ms))
        } else {
            return report(GateVerdict::Within, self.describe(total));
        };
        report(GateVerdict::Unknown, obstacle)
    }

    fn increase(&mut self, traffic: &CellTraffic) -> Counts {
        if traffic.missing.is_empty() {
            self.baselines.retain(|id, _| traffic.nodes.iter().any(|node| node.node == *id));
        }
        let mut increase = Counts::default();
        for node in &traffic.nodes {
            let own =
                node.series.iter().filter(|series| self.version.is_none() || series.version == self.version);
            let now =
                own.map(|series| Counts::of(series, &self.gate.limits)).fold(Counts::default(), Counts::plus);
            let before = self.baselines.insert(node.node, now);
            increase = increase.plus(before.and_then(|before| now.since(before)).unwrap_or_default());
        }
        increase
    }

    /// Drops the samples that are no longer needed, and returns the sum of the others.
    fn trim_window(&mut self, now_ms: u64) -> Counts {
        let mut total = Counts::default();
        let mut dropped = self.samples.len();
        for sample in self.samples.iter().rev() {
            let is_old = now_ms.saturating_sub(sample.at_ms) >= self.gate.for_ms;
            if is_old && total.requests >= MIN_REQUESTS {
                break;
            }
            total = total.plus(sample.counts);
            dropped -= 1;
        }
        self.samples.drain(..dropped);
        total
    }

    fn describe(&self, total: Counts) -> String {
        let limits = &self.gate.limits;
        let mut parts = Vec::new();
        if let Some(limit) = limits.errors {
            parts.push(format!("{} got the status 5xx (limit {}%)", total.errors, thousandths(limit)));
        }
        if let Some(ms) = limits.latency_ms {
            let limit = thousandths(MAX_SLOW_SHARE);
            parts.push(format!("{} took longer than {} (limit {limit}%)", total.slow, format_duration(ms)));
        }
        format!("of the last {} requests, {}", total.requests, parts.join(" and "))
    }
}
