//! Events, and the call that lists them.

use std::collections::BTreeMap;

use model::ids::Generation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::JobName;

/// Maximum number of events in one response.
pub const MAX_LISTED_EVENTS: u32 = 10_000;

/// An event, as recorded by the node that observed it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EventRecord {
    pub time: String,
    pub node: String,
    pub seq: u64,
    pub kind: String,
    #[serde(default)]
    pub job: Option<String>,
    #[serde(default)]
    pub owner: Option<String>,
    #[serde(default)]
    pub index: Option<u32>,
    #[serde(default)]
    pub generation: Option<Generation>,
    pub text: String,
    #[serde(default)]
    pub detail: BTreeMap<String, Value>,
    /// The name of the node that the event is about. Absent for events about a job or the cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    /// Who caused the event: a user, or the job (`OWNER/NAME`) that preempted a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

impl EventRecord {
    /// Adds values to `detail`.
    pub fn with_detail(mut self, values: Vec<(&str, Value)>) -> EventRecord {
        self.detail.extend(values.into_iter().map(|(name, value)| (name.to_owned(), value)));
        self
    }
}

/// Selects events. All conditions must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EventsCall {
    pub job: Option<JobName>,
    /// Together with `job`, selects the events of this task and of the job as a whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// Selects events written by this node.
    pub node: Option<String>,
    /// Selects events written by or about the node with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The earliest time to include, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// The latest time to include, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// How many of the most recent past events to return. The default and maximum is 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<u32>,
    pub follow: bool,
}

impl EventsCall {
    /// Returns the maximum number of past events in the response.
    pub fn limit(&self) -> u32 {
        self.last.map_or(MAX_LISTED_EVENTS, |last| last.min(MAX_LISTED_EVENTS))
    }
}
