//! The metrics of tasks (`task.metrics`), and the rules of alerts.

use alloc::{string::String, vec::Vec};
use core::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{quantity::format_duration, update::Gate};
use crate::text::thousandths;

/// The most rules in one job. `covey alert set` may add as many about its metrics.
pub(crate) const MAX_JOB_RULES: usize = 10;

/// What a rule may name as its `problem`: the kinds of `covey why --json`.
pub const PROBLEM_KINDS: [&str; 15] = [
    "no_majority",
    "no_placer",
    "nodes_gone",
    "nodes_suspect",
    "volume_unavailable",
    "failing",
    "failed",
    "schedule_blocked",
    "pending",
    "unhealthy",
    "restarting",
    "update_failed",
    "update_waits",
    "drain_blocked",
    "finding",
];

/// Where a task answers in Prometheus' text format, and what its node keeps of that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Metrics {
    /// A path.
    pub http: String,
    /// Name of one of the task's ports.
    pub port: String,
    /// The time between two readings, in milliseconds.
    pub interval_ms: u64,
    /// Selectors of the series that are kept. Empty: the first ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
}

/// Says when an alert fires.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub name: String,
    /// The name of a job of the rule's owner. None: all his jobs, and the nodes; for root the whole cell.
    pub job: Option<String>,
    pub condition: Condition,
    /// How long the condition must hold, in milliseconds.
    pub for_ms: u64,
    /// None: critical for a problem that is `broken`, else a warning.
    pub severity: Option<AlertSeverity>,
}

/// What a rule looks at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// A figure of one of the job's tasks is above a limit. The fields are those of a [`Gate`].
    Metric { metric: String, of: Option<String>, above: u64, percent: bool },
    /// There is a problem of one of these [`PROBLEM_KINDS`].
    Problem(Vec<String>),
}

/// How urgent an alert is. Only receivers make a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertSeverity {
    Critical,
    #[default]
    Warning,
}

impl Rule {
    /// Its condition as a gate without `http` and `port`. None: it is about problems.
    pub fn gate(&self) -> Option<Gate> {
        let Condition::Metric { metric, of, above, percent } = self.condition.clone() else { return None };
        Some(Gate { metric, of, above, percent, for_ms: self.for_ms, ..Gate::default() })
    }

    /// Whether it is about a metric.
    pub fn is_about_metric(&self) -> bool {
        matches!(self.condition, Condition::Metric { .. })
    }
}

/// When it fires, for people.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.condition {
            Condition::Problem(kinds) => f.write_str(&kinds.join(" or "))?,
            Condition::Metric { metric, of, above, percent } => {
                write!(f, "{metric} above {}{}", thousandths(*above), if *percent { "%" } else { "" })?;
                of.iter().try_for_each(|of| write!(f, " of {of}"))?;
            }
        }
        if self.for_ms > 0 { write!(f, " for {}", format_duration(self.for_ms)) } else { Ok(()) }
    }
}

/// How a receiver wants its alerts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReceiverKind {
    /// One request when an alert fires, and one when it is resolved.
    Webhook,
    /// Version 2 of the API of Prometheus' Alertmanager.
    Alertmanager,
}

/// The file of `covey alert set`.
#[derive(Clone, PartialEq, Eq)]
pub struct AlertFile {
    pub rules: Vec<Rule>,
    pub receivers: Vec<NewReceiver>,
}

/// A receiver as its file has it. It has no `Debug`, since the URL may contain a password.
#[derive(Clone, PartialEq, Eq)]
pub struct NewReceiver {
    pub name: String,
    pub kind: ReceiverKind,
    pub url: String,
    /// It gets only the alerts of these owners. Empty: all.
    pub owners: Vec<String>,
}
