//! The requests that the proxy has served for a job's domains.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::List;

/// The maximum number of requests in a response, and in one node's log of a job.
pub const MAX_ACCESS_ENTRIES: usize = 4_000;

/// The latest requests of a job on all public nodes, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AccessLog {
    #[serde(flatten)]
    pub list: List<AccessEntry>,
    /// Pass this as `after` to get only the requests that have ended since this response.
    pub next: String,
}

/// One request. It has no query string, and no header except `User-Agent`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AccessEntry {
    /// When the response ended, in milliseconds since 1970.
    pub time_ms: u64,
    /// The public node that received the request.
    pub node: String,
    /// The client's address.
    pub client: String,
    /// The route that matched, as `NAME[/PATH]`.
    pub route: String,
    pub method: String,
    pub path: String,
    /// The HTTP status.
    pub status: u16,
    /// The status of a gRPC call.
    pub grpc_status: Option<u8>,
    /// The size of the response's body.
    pub bytes: u64,
    /// The duration in microseconds. Null if the response was aborted.
    pub duration_us: Option<u64>,
    /// The address of the task that got the request. Null if there was none, or if it is unknown.
    pub upstream: Option<String>,
    /// The version of that task.
    pub version: Option<u64>,
    pub user_agent: String,
}

/// The requests of one route in the last five minutes, on all public nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteTraffic {
    /// `NAME[/PATH]`.
    pub route: String,
    pub requests: u64,
    /// The requests that ended with a 5xx status, or with its gRPC equivalent.
    pub errors: u64,
    /// The median duration in microseconds, estimated from a histogram.
    pub p50_us: Option<u64>,
    /// The 99th percentile of the duration.
    pub p99_us: Option<u64>,
}

/// How far a reader has read the log of each node, by the node's ID.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessCursor(pub BTreeMap<u64, u64>);

impl AccessCursor {
    /// Parses [`AccessLog::next`]. Returns `None` if the text is malformed.
    pub fn parse(text: &str) -> Option<AccessCursor> {
        let mut positions = BTreeMap::new();
        for part in text.split_terminator('.') {
            let (node, position) = part.split_once('-')?;
            positions.insert(node.parse().ok()?, position.parse().ok()?);
        }
        Some(AccessCursor(positions))
    }

    /// Formats the cursor for [`AccessLog::next`].
    pub fn text(&self) -> String {
        let parts: Vec<String> = self.0.iter().map(|(node, position)| format!("{node}-{position}")).collect();
        parts.join(".")
    }
}
