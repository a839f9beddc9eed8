//! The service list. Every node knows all jobs, the addresses of their tasks and who may connect to them, so that
//! names and the network policy work without a placer.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use model::{
    ids::{Activation, Generation, JobKey, NodeId, Version},
    job::{
        network::{Allowed, Group},
        stack::{Condition, Published},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What every node knows about a job.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[serde_with::skip_serializing_none]
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    pub job: JobKey,
    /// The number of the job's service address within the cell's range, or `None` if it has none, like a
    /// run of a scheduled job.
    pub address: Option<u16>,
    /// The port numbers that clients use with the service address, by port name. A port without a number can
    /// only be looked up by name.
    pub ports: BTreeMap<String, Option<u16>>,
    /// The job's count.
    pub count: u32,
    /// Set if task 0 may sleep after it has been idle for this long (PROTOCOL sleep-order).
    pub idle_ms: Option<u64>,
    /// The tasks that nodes have admitted, whether they are ready or not, in ascending order.
    pub members: Vec<Member>,
    /// Whether the job is a gang.
    pub is_gang: bool,
    /// While a gang waits to start, the `Attempt::placed` of the attempt that `members` lists completely
    /// (PROTOCOL gang-barrier).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assembled: Option<Generation>,
    /// The ready tasks, by index.
    pub endpoints: BTreeMap<u32, Endpoint>,
    /// No task is ready, but one will be soon: connections wait for it for a moment, instead of being refused.
    pub starting: bool,
    /// Since when no task is ready, in milliseconds since 1970.
    pub unready_since_ms: Option<u64>,
    pub stack: Option<Box<StackMember>>,
    /// The ports on every node that route to this service.
    pub published: Vec<Published>,
    /// Whether workers must not open the ports that are published on 127.0.0.1, because the job may not run there.
    pub hides_local_ports: bool,
    /// The names in the job's `domain`.
    pub domains: Vec<String>,
    /// Whether the job's ports and domains count as a tenant's, although its owner is an admin.
    pub is_delegated: bool,
    /// Fallback port numbers. If a task does not have the first port of a pair, its connections go to the
    /// second.
    pub moved_ports: Vec<(u16, u16)>,
    /// The policy groups of the job's tasks. There are several while an update changes the job's networks.
    pub groups: BTreeSet<Group>,
    pub allow: Vec<Allowed>,
    /// Whether tasks of the job use the network of their nodes.
    pub host_network: bool,
    /// If other jobs depend on this one, its progress on the two nodes where it is furthest along.
    pub reached: Vec<Reached>,
    pub canary: Option<Canary>,
}

/// The share of the requests to a job's domains that one version gets during an update. The other versions get the
/// rest. If either side has no ready task, the other side gets all requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Canary {
    pub version: Version,
    /// From 0 to 100. A version that has failed gets 0.
    pub percent: u8,
}

impl Service {
    /// Returns a copy without members and endpoints.
    pub fn header(&self) -> Service {
        Service {
            job: self.job.clone(),
            ports: self.ports.clone(),
            members: Vec::new(),
            endpoints: BTreeMap::new(),
            stack: self.stack.clone(),
            published: self.published.clone(),
            domains: self.domains.clone(),
            moved_ports: self.moved_ports.clone(),
            groups: self.groups.clone(),
            allow: self.allow.clone(),
            reached: self.reached.clone(),
            ..*self
        }
    }

    /// Whether workers forward this published port of the job.
    pub fn is_open_on_workers(&self, port: &Published) -> bool {
        !(self.hides_local_ports && port.is_local())
    }

    /// Whether the tasks of `group` may connect to this job.
    pub fn admits(&self, group: &Group) -> bool {
        if self.groups.iter().any(|own| own.shares_network(group)) {
            return true;
        }
        let is_allowed = self.allow.iter().any(|allowed| allowed.admits(group));
        let Some(destinations) = &group.confined_to else { return is_allowed };
        // A copy never gets more than another job of its owner could get, because any job can claim to be one.
        let is_open = is_allowed || self.groups.iter().any(|own| own.is_open_to(&group.owner));
        let stack = self.stack.as_ref().map(|member| member.stack.as_str());
        is_open && destinations.iter().any(|destination| destination.names(&group.owner, &self.job, stack))
    }
}

/// A copy of a task that a node has admitted.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    pub index: u32,
    /// Whether the index's name resolves to another copy. That is the case for a successor until it takes
    /// over, and afterwards for the copy that it has replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unnamed: bool,
    pub node: NodeId,
    /// The task's address, or `None` if it uses its node's network.
    #[schemars(with = "Option<String>")]
    pub address: Option<Ipv4Addr>,
}

/// How the tasks of its stack find a job.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StackMember {
    pub stack: String,
    pub aliases: Vec<String>,
    /// Whether the job has a single task, which its stack reaches even while it is not ready.
    pub is_single: bool,
    /// Whether the single task is being stopped. New connections then wait for its next run.
    pub is_stopping: bool,
    /// Whether the job has mirrored volumes. New connections then wait out a failover (PROTOCOL unready-fallback).
    pub is_mirrored: bool,
    /// Set if the job listens on ports of its own choice in a node's host network. Its names then resolve to
    /// that node's mesh address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// A dependency condition that a job has met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Reached {
    pub condition: Condition,
    /// The node on which the condition was met, or `None` if no running task meets it.
    pub node: Option<NodeId>,
}

/// Where a ready task listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    pub node: NodeId,
    pub generation: Generation,
    pub version: Version,
    /// The task's address, or `None` if it uses its node's network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub address: Option<Ipv4Addr>,
    /// The ports on which the task listens, by name.
    pub ports: BTreeMap<String, u16>,
    /// When the task started running, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// Changes to the service list, from the placer or from a voter that relays them.
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServiceChanges {
    /// New and changed services, each complete.
    pub changed: Vec<Service>,
    /// Changes to large services.
    pub tasks: Vec<TaskChanges>,
    pub removed: Vec<JobKey>,
    /// The parts of the list (`agent_core::network::services`) that `changed` covers completely. Any other service in
    /// these parts is removed.
    pub complete: Vec<u32>,
    /// Nodes declared gone since the last message. Their tasks are started elsewhere, and connections from
    /// them have ended.
    pub lost_nodes: Vec<NodeId>,
    /// The list's position after this message. `None` in a small cell, and if the next message continues the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<ListPosition>,
    /// Tells the node to pull further changes (PROTOCOL relayed-services). Such a message contains nothing else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub relayed: bool,
}

/// Identifies one state of the service list. A later state has a greater position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ListPosition {
    pub activation: Activation,
    /// Counts the changes within the activation.
    pub seq: u64,
}

/// Describes the list of a node that asks for changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServicePull {
    pub position: Option<ListPosition>,
    /// The digests of the list's parts. They are sent only after the response `NeedsDigests`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub digests: Vec<u32>,
}

/// The tasks of one service that have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskChanges {
    pub job: JobKey,
    /// The service without its members and endpoints, if any other field has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<Box<Service>>,
    pub joined: Vec<Member>,
    /// In ascending order.
    pub left: Vec<Member>,
    /// New and changed endpoints, by index.
    pub ready: BTreeMap<u32, Endpoint>,
    /// The indexes that are no longer endpoints.
    pub unready: Vec<u32>,
}

impl ServiceChanges {
    pub fn is_empty(&self) -> bool {
        model::is_default(self)
    }
}
