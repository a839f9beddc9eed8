//! Reports that the voters of a large cell keep for the time when one of them becomes the placer (PROTOCOL 310 to 312).

use placement::{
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
    /// In the order of their keys.
    pub tasks: Vec<Report>,
}

/// The placer's first frame. Without `standby` it is a plain `Hello`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Greeting {
    #[serde(flatten)]
    pub hello: Hello,
    /// The digest of the node's standby report, if the placer has one. Then a `FirstReport` follows the `Welcome`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<u64>,
}

/// Report number 0 of a session whose `Greeting` has named a standby report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FirstReport {
    /// The node does not have that standby report.
    Whole(Box<FromAgent>),
    Difference(Box<Difference>),
}

/// A full report, without what a standby report has of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    pub session: SessionId,
    /// None: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeInfo>,
    pub allocations: Allocations,
    pub usage: Resources,
    /// One for each task of the standby report. None: it is gone, or more than its figures has changed.
    pub kept: Vec<Option<Figures>>,
    /// All other tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<Report>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profiles: Vec<JobProfile>,
}

/// What changes with each measurement of a task: the amounts of its usage and then of its reservation, each in the order of their names;
/// and its pressure. It has no field names, so that the figures of many tasks fit into one packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Figures(pub Vec<u64>, pub Option<ResourcePressure>);
