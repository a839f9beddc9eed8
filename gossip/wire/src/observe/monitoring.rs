//! Messages that nodes exchange about metrics and alerts.

use std::collections::BTreeMap;

use api::observe::monitoring::TaskMetrics;
use ledger::Alert;
use model::ids::{JobKey, TaskKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    load::{LoadQuery, NodeLoad},
    observe::traffic::{AccessPage, AccessQuery, NodeTraffic},
};

/// A request between nodes about alerts and metrics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MonitoringRequest {
    /// Requests the stored series of a task on the node, or the current values of all series that match
    /// `select`. The response is `Metrics`.
    Metrics { task: TaskKey, select: Option<String> },
    /// Evaluates the alert rules for the node's tasks. The response is `Figures`.
    Figures,
    /// Hands these alerts, keyed by id, over to the placer. The map may be empty. The placer responds with
    /// `Taken`, and any other node refuses.
    TakeAlerts(BTreeMap<String, Alert>),
    /// Requests the counters that the node's proxy has for a job. The response is `Traffic`.
    Traffic { job: JobKey },
    /// Requests a part of a job's access log on the node. The response is `AccessLog`.
    AccessLog { job: JobKey, query: AccessQuery },
    /// Measures the load of autoscaled services. The response is `Load`.
    Load(LoadQuery),
}

/// The response to a [`MonitoringRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MonitoringResponse {
    Metrics(Box<TaskMetrics>),
    Figures(Vec<RuleFigures>),
    Taken,
    Traffic(NodeTraffic),
    AccessLog(AccessPage),
    Load(NodeLoad),
}

/// The result of evaluating one rule for some tasks of its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RuleFigures {
    pub job: JobKey,
    pub rule: String,
    /// The number of tasks whose metric is above the threshold. `within` counts the tasks at or below it, and
    /// neither counts tasks without data.
    pub above: u32,
    pub within: u32,
    /// The longest time that any task has been above the threshold, in milliseconds.
    pub held_ms: u64,
    /// Describes the task that has been above the threshold the longest, or else why a task has no data. May
    /// be empty.
    pub text: String,
}

impl RuleFigures {
    /// Merges in the results for other tasks of the same job.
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
