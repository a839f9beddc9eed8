//! Services: jobs that others find by name. Every node has the list of all services, with the endpoints of their ready
//! tasks, so that names work without a placer.

use std::collections::BTreeMap;

use placement::{
    ids::{Generation, JobKey, NodeId, Version},
    job::stack::{Condition, Published},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A job with ports, of a stack, or on which others depend.
#[serde_with::skip_serializing_none]
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    pub job: JobKey,
    /// The number of its service address in the cell's range. None: the cell's ledger assigns none yet.
    pub address: Option<u16>,
    /// The numbers that clients use with the service address, by port name. None: the port is only found by its name.
    pub ports: BTreeMap<String, Option<u16>>,
    /// The ready tasks, by index.
    pub endpoints: BTreeMap<u32, Endpoint>,
    /// No task is ready, but one will be soon: connections wait for it for a moment, instead of being refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starting: bool,
    /// Since when no task is ready, in milliseconds since 1970.
    pub unready_since_ms: Option<u64>,
    pub stack: Option<Box<StackMember>>,
    /// The ports of all nodes that lead to it.
    pub published: Vec<Published>,
    /// Pairs of port numbers: a task that does not have the first gets its connections at the second.
    pub moved_ports: Vec<(u16, u16)>,
    /// The ports of its tasks refuse clients outside the cell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
    /// If others depend on it: how far it has come, on the two nodes where that is furthest.
    pub reached: Vec<Reached>,
}

/// How the tasks of its stack find a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StackMember {
    pub stack: String,
    pub aliases: Vec<String>,
    /// It listens on ports of its own choice in the network of this node, whose address its names mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// What a job has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Reached {
    pub condition: Condition,
    /// None: the ledger says so.
    pub node: Option<NodeId>,
}

/// Where a ready task listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    pub node: NodeId,
    pub generation: Generation,
    pub version: Version,
    /// The node's ports, by name.
    pub ports: BTreeMap<String, u16>,
    /// Since when the task runs, in milliseconds since 1970.
    pub since_ms: u64,
}

/// Changes of the list, from the placer to a node.
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServiceChanges {
    /// New and changed services, each complete.
    pub changed: Vec<Service>,
    pub removed: Vec<JobKey>,
    /// Parts of the list (`agent_core::services`) that `changed` has completely: their other services are removed.
    pub complete: Vec<u32>,
    /// Nodes that are gone since the last message, so that their tasks are started elsewhere: connections from them have ended.
    pub lost_nodes: Vec<NodeId>,
}

impl ServiceChanges {
    pub fn is_empty(&self) -> bool {
        placement::is_default(self)
    }
}
