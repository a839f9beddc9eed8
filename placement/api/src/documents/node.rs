//! The output of `covey node ls` and of the commands that change nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use model::{
    ids::NodeId,
    network::{Ipv4Net, NetworkProblem},
    resources::Resources,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// An item of `covey node ls`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Node {
    pub id: NodeId,
    pub name: String,
    /// The node's current or last known address, as `IP:PORT`.
    pub addr: Option<String>,
    pub state: OpenEnum<NodeState>,
    pub admin: OpenEnum<AdminState>,
    /// Whether the node is the placer.
    pub placer: bool,
    /// Whether the node votes in the ledger's quorum.
    pub voter: bool,
    /// Whether the node is a worker: a less trusted node that only gets what its own tasks need and never
    /// votes. Absent for a full node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    /// The labels that the node detects, overridden by the labels that operators set.
    pub labels: BTreeMap<String, String>,
    /// The version of covey on the node. Null until its first report.
    pub version: Option<String>,
    /// The node's capacity. Null until its first report.
    pub capacity: Option<Resources>,
    /// The sum of the requests of the node's tasks.
    pub limits: Resources,
    /// The sum of the reservations of the node's tasks.
    pub reserved: Resources,
    pub usage: Resources,
    /// The predicted peak usage of the node's tasks, if there is a prediction.
    pub predicted: Option<Resources>,
    /// The share of past predictions that held, in thousandths, by resource.
    pub confidence_permille: Option<Resources>,
    pub available: Allocatable,
    /// Headroom kept for prod tasks, on top of `predicted`.
    pub prod_reserve: Resources,
    /// Resources of which the node has less than it keeps for prod, with the amount that it keeps.
    pub short: Resources,
    /// The number of tasks that hold resources on the node.
    pub tasks: u32,
    pub volumes: Vec<NodeVolumes>,
    /// The blocks in which the node's tasks have their addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blocks: Vec<Ipv4Net>,
    /// Why the node gets no new tasks with a private network. Absent if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_problem: Option<NetworkProblem>,
    /// How the node is connected to the others. Absent on a LAN, and for a node that is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paths: Option<NodePaths>,
    /// The state of the drain. Absent unless the node is being drained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

/// How a node is connected to the other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodePaths {
    /// Whether a router or firewall drops unsolicited packets for the node.
    pub closed: bool,
    /// The round-trip time from the placer in microseconds. Null if it is unknown, and for the placer itself.
    pub rtt_us: Option<u64>,
    /// The first few nodes that this node reached through a relay at its last self-check.
    pub relayed: Vec<RelayedPeer>,
}

/// A node that is reached through a relay.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RelayedPeer {
    pub name: String,
    /// The relay, the round-trip time and the cause.
    pub text: String,
    /// What would make the path direct.
    pub hint: String,
}

/// The state of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Drain {
    /// When the tasks that have not moved are stopped, RFC 3339.
    pub deadline: Option<String>,
    /// A sample of the tasks that cannot move at the moment: one each from the first few jobs.
    pub blocked: Vec<BlockedTask>,
}

/// A task that is holding up a drain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BlockedTask {
    pub job: String,
    pub owner: String,
    pub index: u32,
    /// Why the task cannot move.
    pub text: String,
    /// The task has mirrored volumes, so the drain waits for their handover even after its deadline.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mirrored: bool,
}

/// Whether a node is reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Alive,
    /// The node is not responding, but the placer has not declared it gone yet.
    Suspect,
    Gone,
}

/// The administrative state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdminState {
    Active,
    /// The node's tasks are moving to other nodes.
    Draining,
    /// No tasks are left on the node.
    Drained,
    /// The machine is shutting down or has shut down. The node becomes active again when its agent starts.
    Shutdown,
    /// The disk with the node's data directory has failed. The node becomes active again when its agent starts.
    DiskFailed,
}

/// The resources still available to a new task, depending on its band.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Allocatable {
    /// Bands `production` and `monitoring`.
    pub prod: Resources,
    /// Bands `batch` and `free`.
    pub non_prod: Resources,
}

/// The volumes of one index of a job on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeVolumes {
    pub owner: String,
    pub job: String,
    pub index: u32,
    pub names: BTreeSet<String>,
    /// The disk space used by the volumes, as last measured.
    pub bytes: u64,
    /// Whether the volumes have `copies = 2`, with this node as their primary.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mirrored: bool,
}

/// The output of `covey node label`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Labelled {
    pub id: NodeId,
    pub name: String,
    /// All labels set by operators. Null if the node has since been removed.
    pub labels: Option<BTreeMap<String, String>>,
    pub changed: bool,
}

/// The output of `covey node promote`, `demote` and `capacity`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RoleChanged {
    pub id: NodeId,
    pub name: String,
    /// Whether the node is now a worker.
    pub worker: bool,
    /// The upper limit on the capacity that a worker is credited with.
    pub capacity: Option<Resources>,
    /// If the node may have kept the key of the cell's authority: whom `covey cell rotate` would lock out now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation_locks_out: Option<String>,
    pub changed: bool,
}

/// The output of `covey node drain` and `covey node undrain`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Drained {
    pub id: NodeId,
    pub name: String,
    pub draining: bool,
    pub changed: bool,
    /// What would happen if another node failed while this one is offline.
    pub next_loss: Option<String>,
    /// The state of the drain. Absent unless the node is being drained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

/// The output of `covey node rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NodeRemoved")]
pub struct Removed {
    /// The node's id. Null if an earlier attempt of the same request already removed it.
    pub id: Option<NodeId>,
    pub name: String,
    pub changed: bool,
    /// Whether the node was forcibly removed while it held the key of the cell's authority. `covey cell
    /// rotate` replaces the key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub had_key: bool,
    /// If the node may have kept the key of the cell's authority: whom `covey cell rotate` would lock out now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation_locks_out: Option<String>,
    /// The tasks whose volumes are on the removed machine, as `OWNER/JOB/INDEX`. These tasks do not start
    /// without their volumes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
}

/// The output of `covey node leave`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Left {
    pub id: NodeId,
    pub name: String,
    /// The number of tasks that were stopped with the agent because they had not moved by the deadline.
    pub ended: usize,
    /// The copies of mirrored volumes that stay on the machine. Maps the path of each ext4 disk image to its task.
    pub disk_images: BTreeMap<String, String>,
}

/// The output of `covey node shutdown`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ShutDown {
    pub name: String,
    /// The number of containers that were stopped.
    pub stopped: usize,
}

/// How much an agent logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[schemars(inline)]
pub enum LogLevel {
    Info,
    Debug,
}

/// The output of `covey node log-level`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LogLevelSet {
    pub name: String,
    /// After this time, the agent returns to its configured level.
    pub for_ms: u64,
}

/// The output of `covey node invite`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Invited {
    pub id: NodeId,
    pub name: String,
    /// The address that was invited.
    pub addr: String,
}

/// The output of `covey node reach`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Reached {
    /// The node at each address.
    pub nodes: Vec<Invited>,
}

/// The output of `covey node prune`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Pruned {
    pub id: NodeId,
    pub name: String,
    pub changed: bool,
    /// The orphans that were cleaned up.
    pub items: Vec<Orphan>,
}

/// Containers of a node whose data directory is gone, or holds another node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Orphan {
    pub node: NodeId,
    /// The data directory, as that node's agent named it.
    pub dir: String,
    /// The number of containers.
    pub containers: u64,
}

impl fmt::Display for Orphan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Orphan { node, dir, containers } = self;
        match containers {
            0 => write!(f, "the packet rules")?,
            1 => write!(f, "1 container")?,
            more => write!(f, "{more} containers")?,
        }
        write!(f, " of the node {node}, whose data directory {dir} is gone or holds another node")
    }
}
