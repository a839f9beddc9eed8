//! Task metrics (`task.metrics`) and alert rules.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{quantity::format_duration, update::Gate};
use crate::util::text::thousandths;

/// Maximum number of rules in a job file. `covey cell alert set` can add the same number of metric rules for the
/// job.
pub const MAX_JOB_RULES: usize = 10;

/// A task's Prometheus endpoint, and which of its series the node keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Metrics {
    /// The URL path of the endpoint.
    pub http: String,
    /// Name of one of the task's ports.
    pub port: String,
    /// The scrape interval, in milliseconds.
    pub interval_ms: u64,
    /// Selectors for the series to keep. If empty, the node keeps the first series of the response.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
}

/// Where a task serves metrics in the Prometheus text format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// The URL path, with its leading slash.
    pub http: String,
    /// Name of one of the task's ports.
    pub port: String,
}

/// A rule that defines when an alert fires.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    pub name: String,
    /// The name of one of the owner's jobs. If absent, the rule covers all their jobs and the nodes, or the
    /// whole cell if the owner is root.
    pub job: Option<String>,
    pub condition: Condition,
    /// How long the condition must hold, in milliseconds.
    pub for_ms: u64,
    /// Defaults to critical for a `broken` problem, and to warning otherwise.
    pub severity: Option<AlertSeverity>,
}

/// The condition that a rule evaluates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// A metric of one of the job's tasks exceeds a threshold. The fields have the same meaning as in `Gate`.
    Metric { metric: String, of: Option<String>, above: u64, percent: bool },
    /// There is a problem of one of these kinds, as `covey why --json` names them.
    Problem(Vec<String>),
    /// The requests to the job's domains exceed a limit.
    Proxy(ProxyLimits),
}

/// Limits on the requests to a job's domains, as the proxies measure them. At least one of `errors` and
/// `latency_ms` is set.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProxyLimits {
    /// The share of the requests that may fail, in thousandths of a percent.
    pub errors: Option<u64>,
    /// The time within which [`LATENCY_PERCENTILE`] percent of the requests must finish. One of
    /// [`LATENCY_LIMITS_MS`].
    pub latency_ms: Option<u64>,
}

/// The percentile of the response times to which `latency` applies.
pub const LATENCY_PERCENTILE: u64 = 95;

/// The valid values of `latency`. The proxy's histogram can count the slower requests only at its own bounds.
pub const LATENCY_LIMITS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

impl fmt::Display for ProxyLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if let Some(errors) = self.errors {
            parts.push(format!("errors (5xx) above {}%", thousandths(errors)));
        }
        if let Some(ms) = self.latency_ms {
            parts.push(format!("p{LATENCY_PERCENTILE} latency above {}", format_duration(ms)));
        }
        f.write_str(&parts.join(" or "))
    }
}

/// How urgent an alert is. Only receivers act on the severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertSeverity {
    Critical,
    #[default]
    Warning,
}

impl Rule {
    /// Converts the condition to a gate. Returns `None` unless the rule is about a task metric.
    pub fn gate(&self) -> Option<Gate> {
        let Condition::Metric { metric, of, above, percent } = self.condition.clone() else { return None };
        Some(Gate { endpoint: None, metric, of, above, percent, for_ms: self.for_ms })
    }

    /// Whether the rule watches the proxy's metrics.
    pub fn is_about_proxy(&self) -> bool {
        matches!(self.condition, Condition::Proxy(_))
    }

    /// Whether the rule watches a metric of the job's own tasks.
    pub fn is_about_metric(&self) -> bool {
        matches!(self.condition, Condition::Metric { .. })
    }
}

/// Describes when the rule fires.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.condition {
            Condition::Proxy(limits) => write!(f, "{limits}")?,
            Condition::Problem(kinds) => f.write_str(&kinds.join(" or "))?,
            Condition::Metric { metric, of, above, percent } => {
                write!(f, "{metric} above {}{}", thousandths(*above), if *percent { "%" } else { "" })?;
                of.iter().try_for_each(|of| write!(f, " of {of}"))?;
            }
        }
        if self.for_ms > 0 { write!(f, " for {}", format_duration(self.for_ms)) } else { Ok(()) }
    }
}

/// The protocol in which alerts are sent to a receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReceiverKind {
    /// One request when an alert fires, and one when it is resolved.
    Webhook,
    /// The Prometheus Alertmanager API, version 2.
    Alertmanager,
}

/// The file that `covey cell alert set` reads.
#[derive(Clone, PartialEq, Eq)]
pub struct AlertFile {
    pub rules: Vec<Rule>,
    pub receivers: Vec<NewReceiver>,
}

/// A receiver as written in an alert file. It does not implement `Debug`, because the URL may contain a
/// password.
#[derive(Clone, PartialEq, Eq)]
pub struct NewReceiver {
    pub name: String,
    pub kind: ReceiverKind,
    pub url: String,
    /// Restricts the receiver to these owners' alerts. If empty, it gets all alerts.
    pub owners: Vec<String>,
}
