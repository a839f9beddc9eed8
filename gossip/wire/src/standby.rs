//! Standby reports, which the voters of a large cell keep in case one of them becomes the placer
//! (PROTOCOL standby-reports).

use model::{
    node::{Allocations, NodeInfo},
    resources::Resources,
    task::{Report, ResourcePressure},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{FromAgent, Hello, SessionId, profile::JobProfile};

/// The parts of a full report that change rarely. The `Figures` of its tasks are zero.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyReport {
    pub node: NodeInfo,
    /// The tasks, sorted by key.
    pub tasks: Vec<Report>,
}

/// The placer's first frame. Without `standby` it is a plain `Hello`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Greeting {
    #[serde(flatten)]
    pub hello: Hello,
    /// The digest of the node's standby report, if the placer has one. In that case, the agent sends a
    /// `FirstReport` after its `Welcome`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<u64>,
}

/// Report number 0 of a session whose `Greeting` has named a standby report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FirstReport {
    /// The complete report, sent if the node does not have the standby report that the placer named.
    Whole(Box<FromAgent>),
    Difference(Box<Difference>),
}

/// A full report, encoded as the difference from a standby report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    pub session: SessionId,
    /// The node's description, or `None` if it is unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeInfo>,
    pub allocations: Allocations,
    pub usage: Resources,
    /// The current measurements for each task in the standby report. An entry is `None` if the task is gone
    /// or anything else about it has changed.
    pub kept: Vec<Option<Figures>>,
    /// The tasks that `kept` does not cover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<Report>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profiles: Vec<JobProfile>,
}

/// The values that change each time a task is measured. The list holds its usage and then its reservation,
/// each sorted by resource name, and the second field is its pressure. There are no field names, so that many
/// tasks fit into one packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Figures(pub Vec<u64>, pub Option<ResourcePressure>);
