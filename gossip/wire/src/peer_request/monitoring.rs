//! Requests about metrics and alerts.

use std::collections::BTreeMap;

use api::observe::monitoring::TaskMetrics;
use ledger::Alert;
use model::ids::{JobKey, TaskKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PeerRequest, PeerResponse, pairing::requests};
use crate::{
    load::{LoadQuery, NodeLoad},
    observe::{
        monitoring::RuleFigures,
        traffic::{AccessPage, AccessQuery, NodeTraffic},
    },
};

requests! {
    /// A request between nodes about alerts and metrics.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    pub enum MonitoringRequest -> MonitoringResponse, sent as PeerRequest::Monitoring {
        /// Requests the stored series of a task on the node, or the current values of all series that match
        /// `select`.
        Metrics { task: TaskKey, select: Option<String> } -> Metrics(Box<TaskMetrics>),
        /// Evaluates the alert rules for the node's tasks.
        Figures -> Figures(Vec<RuleFigures>),
        /// Hands these alerts, keyed by id, over to the placer. The map may be empty. The placer responds with
        /// `Taken`, and any other node refuses.
        TakeAlerts(BTreeMap<String, Alert>) -> Taken,
        /// Requests the counters that the node's proxy has for a job.
        Traffic { job: JobKey } -> Traffic(NodeTraffic),
        /// Requests a part of a job's access log on the node.
        AccessLog { job: JobKey, query: AccessQuery } -> AccessLog(AccessPage),
        /// Measures the load of autoscaled services.
        Load(LoadQuery) -> Load(NodeLoad),
    }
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

impl TryFrom<PeerResponse> for MonitoringResponse {
    type Error = ();

    fn try_from(response: PeerResponse) -> Result<Self, ()> {
        match response {
            PeerResponse::Monitoring(response) => Ok(response),
            _ => Err(()),
        }
    }
}
