//! Alerts and the metrics of tasks: what clients get, and what nodes ask each other.

use std::collections::BTreeMap;

use placement::{
    ids::{JobKey, TaskKey},
    job::monitoring::{AlertSeverity, ReceiverKind},
    ledger::{Alert, RuleSource},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::{List, OpenEnum};

/// `covey alert ls`. Its items are the alerts that fire or are about to, and the resolved ones that a receiver does not know yet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Alerts {
    #[serde(flatten)]
    pub list: List<AlertItem>,
    pub rules: Vec<RuleItem>,
    pub receivers: Vec<ReceiverItem>,
}

/// One alert. A webhook gets the same.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AlertItem {
    /// Follows from the cell, the rule and the subject. So it is the same from each node, and when the alert fires again.
    pub id: String,
    pub status: OpenEnum<AlertStatus>,
    /// The name of the cell.
    pub cell: String,
    /// The name of the rule.
    pub rule: String,
    /// The owner of the job; without a job, that of the rule.
    pub owner: String,
    /// A short name for people: `shop/web`, `h3`, `cell`.
    pub subject: String,
    /// The name of the job, if the subject is one.
    pub job: Option<String>,
    /// The name of the node, if the subject is one.
    pub node: Option<String>,
    /// None while it is pending.
    pub severity: Option<OpenEnum<AlertSeverity>>,
    /// What is wrong.
    pub cause: String,
    /// One line with status, rule, subject and cause, as chat programs show it.
    pub text: String,
    /// Since when its condition holds, RFC 3339.
    pub since: String,
    /// When it was resolved, RFC 3339.
    pub ended: Option<String>,
}

/// The state of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertStatus {
    Firing,
    /// Its condition holds, or there is no figure, but not for long enough.
    Pending,
    Resolved,
}

/// A rule in `covey alert ls`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RuleItem {
    pub owner: String,
    pub name: String,
    pub job: Option<String>,
    pub source: OpenEnum<RuleSource>,
    /// When it fires, for people.
    pub condition: String,
    /// Why it cannot fire.
    pub error: Option<String>,
}

/// A receiver in `covey alert ls`. No answer has its URL.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReceiverItem {
    pub name: String,
    pub kind: OpenEnum<ReceiverKind>,
    /// The scheme, host and port of its URL. Only for admins.
    pub origin: Option<String>,
    /// It gets only the alerts of these owners. Empty: all.
    pub owners: Vec<String>,
    /// The number of alerts whose state it does not know yet.
    pub waiting: u32,
    /// Why the last request has failed.
    pub error: Option<String>,
    /// Since when its requests fail, RFC 3339.
    pub failing_since: Option<String>,
}

/// `covey alert set` and `covey alert rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AlertsChanged {
    /// The names of the rules that were set or deleted.
    pub rules: Vec<String>,
    /// The same for receivers.
    pub receivers: Vec<String>,
    /// False: they were like this already.
    pub changed: bool,
    /// Whether the cell has any receiver now.
    pub has_receiver: bool,
}

/// `covey metrics`: what a node has read from the present run of a task.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskMetrics {
    /// False: its job does not have the key `metrics`.
    pub enabled: bool,
    /// Why the last reading has no series.
    pub error: Option<String>,
    /// The number of all series in the last reading.
    pub series: u32,
    /// More series match than `items` has.
    pub truncated: bool,
    /// The times of the readings, oldest first, in milliseconds since 1970.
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
    /// The last value. None: it is not a finite number.
    pub value: Option<f64>,
    /// One for each of `times_ms`, with seven digits. Of a counter its increase in a second.
    pub points: Vec<Option<f32>>,
}

/// What a node asks another about alerts and metrics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MonitoringRequest {
    /// The kept series of a task on the node; with `select`, the present values of all that match. Answered by `Metrics`.
    Metrics { task: TaskKey, select: Option<String> },
    /// What the rules say about the node's tasks. Answered by `Figures`.
    Figures,
    /// The placer takes over these alerts, which may be none, by their ids. Answered by `Taken`; other nodes refuse.
    TakeAlerts(BTreeMap<String, Alert>),
}

/// The answer to a [`MonitoringRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MonitoringResponse {
    Metrics(Box<TaskMetrics>),
    Figures(Vec<RuleFigures>),
    Taken,
}

/// What one rule says about some tasks of its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RuleFigures {
    pub job: JobKey,
    pub rule: String,
    /// The numbers of tasks whose figure is above the limit, and not above it. Others have no figure.
    pub above: u32,
    pub within: u32,
    /// The longest time for which one of them has been above it, in milliseconds.
    pub held_ms: u64,
    /// About that task; without one, why a task has no figure. May be empty.
    pub text: String,
}

impl RuleFigures {
    /// Adds other tasks of the same job.
    pub fn add(&mut self, other: RuleFigures) {
        let rank = |it: &RuleFigures| (it.above > 0, it.held_ms, !it.text.is_empty());
        if rank(&other) > rank(self) {
            self.held_ms = other.held_ms;
            self.text = other.text;
        }
        self.above = self.above.saturating_add(other.above);
        self.within = self.within.saturating_add(other.within);
    }
}
