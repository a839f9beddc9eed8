//! Renders the proxy's counters in Prometheus' text format.

use std::collections::BTreeMap;

use model::ids::JobKey;
use wire::observe::traffic::{BUCKETS_MS, Tally, TrafficSeries};

/// The name of the counter of requests.
pub const REQUESTS: &str = "covey_proxy_requests_total";
/// The name of the histogram of their durations.
pub const DURATION: &str = "covey_proxy_request_duration_seconds";
const LOST: &str = "covey_proxy_log_lost_bytes_total";

/// Collects series, and groups them by metric as the format requires.
#[derive(Debug, Default)]
pub struct Exposition {
    requests: String,
    durations: String,
}

impl Exposition {
    /// Adds the series of one job on one node.
    pub fn add(&mut self, node: &str, job: &JobKey, series: &[TrafficSeries]) {
        let common =
            format!("node={},owner={},job_name={}", quoted(node), quoted(&job.owner), quoted(&job.name));
        let mut histograms: BTreeMap<String, Tally> = BTreeMap::new();
        for TrafficSeries { route, version, code, tally } in series {
            let version = version.map(|number| number.to_string()).unwrap_or_default();
            let labels = format!("{common},route={},version=\"{version}\"", quoted(route));
            self.requests += &format!("{REQUESTS}{{{labels},code=\"{code}\"}} {}\n", tally.requests);
            histograms.entry(labels).or_default().add(tally);
        }
        for (labels, tally) in histograms {
            let bounds =
                BUCKETS_MS.iter().map(|ms| (*ms as f64 / 1e3).to_string()).chain(["+Inf".to_owned()]);
            let mut total: u64 = 0;
            for (bound, count) in bounds.zip(tally.buckets) {
                total = total.saturating_add(count);
                self.durations += &format!("{DURATION}_bucket{{{labels},le=\"{bound}\"}} {total}\n");
            }
            self.durations += &format!("{DURATION}_sum{{{labels}}} {}\n", tally.sum_us as f64 / 1e6);
            self.durations += &format!("{DURATION}_count{{{labels}}} {total}\n");
        }
    }

    /// Returns the text of both metrics.
    pub fn finish(self) -> String {
        let requests = header(REQUESTS, "counter", "Requests that the proxy has served.");
        let durations = header(DURATION, "histogram", "Time from a request to the end of its response.");
        [requests, self.requests, durations, self.durations].concat()
    }
}

/// Renders how much of the proxy's output a node has missed.
pub fn lost_bytes(node: &str, bytes: u64) -> String {
    let header = header(LOST, "counter", "Output of the proxy that was deleted before the agent counted it.");
    format!("{header}{LOST}{{node={}}} {bytes}\n", quoted(node))
}

fn header(name: &str, kind: &str, help: &str) -> String {
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}
