//! Alerts and task metrics: the documents for clients and the requests between nodes.

use ledger::RuleSource;
use model::job::monitoring::{AlertSeverity, ReceiverKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::{List, OpenEnum};

/// The output of `covey cell alert ls`. It lists firing and pending alerts, and resolved alerts that a receiver
/// has not been told about yet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Alerts {
    #[serde(flatten)]
    pub list: List<AlertItem>,
    pub rules: Vec<RuleItem>,
    pub receivers: Vec<ReceiverItem>,
}

/// One alert. Webhooks receive the same document.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AlertItem {
    /// An id derived from the cell, the rule and the subject. It is the same on every node, and each time the
    /// alert fires.
    pub id: String,
    pub status: OpenEnum<AlertStatus>,
    /// The name of the cell.
    pub cell: String,
    /// The name of the rule.
    pub rule: String,
    /// The job's owner, or the rule's owner if the alert is not about a job.
    pub owner: String,
    /// A short, human-readable name such as `shop/web`, `h3` or `cell`.
    pub subject: String,
    /// The name of the job, if the subject is one.
    pub job: Option<String>,
    /// The name of the node, if the subject is one.
    pub node: Option<String>,
    /// The severity. Null while the alert is pending.
    pub severity: Option<OpenEnum<AlertSeverity>>,
    /// What is wrong.
    pub cause: String,
    /// A one-line message for chat programs, with the status, rule, subject and cause.
    pub text: String,
    /// When the alert's condition started to hold (RFC 3339).
    pub since: String,
    /// When the alert was resolved (RFC 3339).
    pub ended: Option<String>,
}

/// The state of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertStatus {
    Firing,
    /// The condition holds or the metric has no data, but not yet for long enough to fire.
    Pending,
    Resolved,
}

/// A rule in `covey cell alert ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RuleItem {
    pub owner: String,
    pub name: String,
    pub job: Option<String>,
    pub source: OpenEnum<RuleSource>,
    /// A human-readable description of when the rule fires.
    pub condition: String,
    /// Why the rule cannot fire.
    pub error: Option<String>,
}

/// A receiver in `covey cell alert ls`. Responses never include its full URL.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReceiverItem {
    pub name: String,
    pub kind: OpenEnum<ReceiverKind>,
    /// The scheme, host and port of the receiver's URL. Only shown to admins.
    pub origin: Option<String>,
    /// The owners whose alerts the receiver gets. Empty means all owners.
    pub owners: Vec<String>,
    /// The number of alerts whose state has not been delivered to the receiver yet.
    pub waiting: u32,
    /// Why the last request has failed.
    pub error: Option<String>,
    /// When requests to the receiver started failing (RFC 3339).
    pub failing_since: Option<String>,
}

/// The output of `covey cell alert set` and `covey cell alert rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AlertsChanged {
    /// The names of the rules that were set or deleted.
    pub rules: Vec<String>,
    /// The names of the receivers that were set or deleted.
    pub receivers: Vec<String>,
    /// False if the rules and receivers were already in the requested state.
    pub changed: bool,
    /// Whether the cell has any receiver now.
    pub has_receiver: bool,
}

/// The output of `covey task metrics`: what a node has scraped from a task's current run.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskMetrics {
    /// False if the job has no `metrics` key.
    pub enabled: bool,
    /// Why the last scrape returned no series.
    pub error: Option<String>,
    /// The total number of series in the last scrape.
    pub series: u32,
    /// Whether more series match than `items` lists.
    pub truncated: bool,
    /// The scrape times, oldest first, in milliseconds since the Unix epoch.
    pub times_ms: Vec<u64>,
    pub items: Vec<MetricSeries>,
}

/// One series of a task.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MetricSeries {
    /// The metric and its labels, as the task writes them.
    pub name: String,
    pub counter: bool,
    /// The latest value. Null if it is not a finite number.
    pub value: Option<f64>,
    /// One value for each entry of `times_ms`, with seven significant digits. For a counter, this is the rate
    /// per second.
    pub points: Vec<Option<f32>>,
}
