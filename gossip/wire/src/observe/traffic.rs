//! What a public node reports about the requests that its proxy has served.

use std::collections::BTreeMap;

use api::observe::traffic::AccessEntry;
use model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The upper bounds of the buckets of a [`Tally`], in milliseconds.
pub const BUCKETS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// A number of requests, and a histogram of their durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Tally {
    pub requests: u64,
    /// One count for each of [`BUCKETS_MS`], and one for slower requests. The counts are not cumulative, and
    /// leave out WebSockets and aborted responses.
    pub buckets: [u64; 12],
    /// The sum of the durations in `buckets`, in microseconds.
    pub sum_us: u64,
}

impl Tally {
    /// Adds the requests of another tally.
    pub fn add(&mut self, other: &Tally) {
        self.requests = self.requests.saturating_add(other.requests);
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        for (own, count) in self.buckets.iter_mut().zip(other.buckets) {
            *own = own.saturating_add(count);
        }
    }
}

/// The requests of one route, version and status since the node's agent started.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficSeries {
    /// `NAME[/PATH]`.
    pub route: String,
    /// The version of the task, or `None` if the request reached no known task.
    pub version: Option<u64>,
    /// The HTTP status. A failed gRPC call has the HTTP equivalent of its status.
    pub code: u16,
    pub tally: Tally,
}

/// The requests of one route in the last five minutes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RecentTraffic {
    pub tally: Tally,
    pub errors: u64,
    /// The size of a sample that consists of the very latest requests.
    pub sampled: u32,
    /// How many requests of the sample got no response from a task.
    pub bad_gateway: u32,
}

/// One node's counters of a job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeTraffic {
    pub node: NodeId,
    pub series: Vec<TrafficSeries>,
    /// By route.
    pub recent: BTreeMap<String, RecentTraffic>,
}

/// A job's counters on all public nodes. They are not summed up, because each node's counters restart with its agent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CellTraffic {
    pub nodes: Vec<NodeTraffic>,
    /// The names of the public nodes that did not respond.
    pub missing: Vec<String>,
}

/// Selects the newest entries of a node's access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AccessQuery {
    /// The `end` of an earlier page, or zero.
    pub after: u64,
    /// In milliseconds since 1970.
    pub since_ms: u64,
    /// The maximum number of entries.
    pub tail: u32,
}

/// A part of a node's access log, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AccessPage {
    pub entries: Vec<AccessEntry>,
    /// The position of the log's newest entry.
    pub end: u64,
}
