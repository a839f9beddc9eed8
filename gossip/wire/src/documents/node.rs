//! `covey nodes`, and changes of nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use placement::{ids::NodeId, resources::Resources};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// An item of `covey nodes`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Node {
    pub id: NodeId,
    pub name: String,
    /// `IP:PORT`, where membership sees it or saw it last.
    pub addr: Option<String>,
    pub state: OpenEnum<NodeState>,
    pub admin: OpenEnum<AdminState>,
    /// It acts as the placer.
    pub placer: bool,
    /// It votes in the ledger's quorum.
    pub voter: bool,
    /// It is trusted less: it has only what its own tasks need, and never votes. Absent: it is a full node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    /// Those that the node detects, and over them those that operators set.
    pub labels: BTreeMap<String, String>,
    /// covey's version there. None until the node's first report.
    pub version: Option<String>,
    /// None until the node's first report.
    pub capacity: Option<Resources>,
    /// Sum of the limits of its tasks.
    pub limits: Resources,
    /// Sum of the reservations of its tasks.
    pub reserved: Resources,
    pub usage: Resources,
    /// The most that its tasks are predicted to use. None without a prediction.
    pub predicted: Option<Resources>,
    /// How many of a thousand earlier predictions came true, by resource.
    pub confidence_permille: Option<Resources>,
    pub available: Allocatable,
    /// Kept free for prod, beyond `predicted`.
    pub prod_reserve: Resources,
    /// Resources of which the node has less than it keeps for prod, with the amount that it keeps.
    pub short: Resources,
    /// How many tasks hold resources there.
    pub tasks: u32,
    pub volumes: Vec<NodeVolumes>,
    /// None: it is not being drained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

/// The state of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Drain {
    /// When the tasks that have not moved are stopped, RFC 3339.
    pub deadline: Option<String>,
    /// One task for each of the first jobs that cannot leave now.
    pub blocked: Vec<BlockedTask>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BlockedTask {
    pub job: String,
    pub owner: String,
    pub index: u32,
    /// Its obstacles.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Alive,
    /// It does not answer, and the placer has not given it up yet.
    Suspect,
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdminState {
    Active,
    /// Its tasks move to other nodes.
    Draining,
    /// No task is left there.
    Drained,
    /// Its machine is shutting down, or was shut down. The node is active again when its agent starts.
    Shutdown,
}

/// What a task may still ask for, by its band.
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
    /// Disk that they take, as last measured.
    pub bytes: u64,
}

/// `covey label`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Labelled {
    pub id: NodeId,
    pub name: String,
    /// All that operators have set. None: the node has been removed meanwhile.
    pub labels: Option<BTreeMap<String, String>>,
    pub changed: bool,
}

/// `covey node promote`, `demote` and `capacity`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RoleChanged {
    pub id: NodeId,
    pub name: String,
    /// It is a worker now.
    pub worker: bool,
    /// The most that a worker counts with.
    pub capacity: Option<Resources>,
    pub changed: bool,
}

/// `covey drain` and `covey undrain`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Drained {
    pub id: NodeId,
    pub name: String,
    pub draining: bool,
    pub changed: bool,
    /// What the loss of one more node would mean while this one is off: a sentence.
    pub next_loss: Option<String>,
    /// None: it is not being drained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
}

/// `covey node rm`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NodeRemoved")]
pub struct Removed {
    /// None: the same request had removed it before.
    pub id: Option<NodeId>,
    pub name: String,
    pub changed: bool,
    /// It was removed by force, and had the key of the cell's authority: `covey cell rotate` replaces that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub had_key: bool,
    /// The tasks whose volumes are on the removed machine, as `OWNER/JOB/INDEX`. They do not start without them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
}

/// `covey leave`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Left {
    pub id: NodeId,
    pub name: String,
    /// How many tasks ended with the agent, as they had not moved within the deadline.
    pub ended: usize,
}

/// `covey node shutdown`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ShutDown {
    pub name: String,
    /// The number of containers that were stopped.
    pub stopped: usize,
}

/// `covey node prune`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Pruned {
    pub id: NodeId,
    pub name: String,
    pub changed: bool,
    /// What was ended.
    pub items: Vec<Orphan>,
}

/// Containers of a node whose data directory is gone, or holds another node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Orphan {
    pub node: NodeId,
    /// The data directory, as that node's agent named it.
    pub dir: String,
    /// How many.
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
