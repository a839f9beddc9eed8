//! The self-diagnosis that each node performs for `covey cell doctor`, including whether it can reach the other
//! nodes.

use api::documents::mirrors::TaskMirror;
use model::{
    ids::{JobKey, NodeId},
    job::{network::Group, stack::Published},
    mirror::MirrorId,
    network::NetworkProblem,
    resources::Resources,
    task::OomKills,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use api::documents::node::Orphan;

/// When a node's disk will be full at its current rate.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskForecast {
    pub left_ms: u64,
    /// The task that has grown most, as `OWNER/JOB/INDEX`, if tasks are the cause.
    pub grower: Option<String>,
}

/// What a node knows about a job, beyond the reports of its tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobIssue {
    /// A volume that has a `size` and is not mirrored is filling up.
    VolumeUse { job: JobKey, index: u32, name: String, used_percent: u8 },
    /// The job's last stop on this node ended in SIGKILL, and its grace period is still the same.
    Killed { job: JobKey, grace_ms: u64 },
    /// A task runs, but its network interface was deleted.
    Unlinked { job: JobKey, index: u32 },
}

/// The diagnosis of one node.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeDiagnosis {
    pub node: NodeId,
    pub name: String,
    /// The version of covey.
    pub version: String,
    /// The newest ledger level that this version knows.
    pub ledger_level: u32,
    /// The resources available to tasks.
    #[serde(default, skip_serializing_if = "Resources::is_empty")]
    pub capacity: Resources,
    /// Index of the last ledger entry that the node has applied.
    pub applied: u64,
    /// How far the cell's time is ahead of the machine's clock, if other clocks have confirmed it.
    pub cell_time_ahead_ms: Option<i64>,
    pub voter: bool,
    /// Whether the node is the placer.
    pub is_placer: bool,
    /// Whether the node is unable to write to its ledger.
    #[serde(default)]
    pub ledger_failed: bool,
    /// If this node is the only voter and its ledger has lost entries, another node whose copy still has
    /// them.
    pub newer_copy: Option<NodeId>,
    /// Whether another process is using the node's id.
    #[serde(default)]
    pub duplicate: bool,
    /// The file system that holds the node's data directory.
    pub disk: Option<DiskState>,
    /// How long a flush of the node's disk has recently taken.
    pub flush_ms: Option<u64>,
    /// The number of bytes that must stay free. Only set under disk pressure, when the node refuses and
    /// evicts batch and free tasks.
    pub min_free_disk: Option<u64>,
    /// Set while the disk steadily loses space.
    pub disk_forecast: Option<DiskForecast>,
    /// The first few production tasks that are stopped because they were filling the disk, as `OWNER/JOB/INDEX`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_fillers: Vec<String>,
    /// Whether the disk with the data directory has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_failed: bool,
    /// If the node has become slow, the resource that its latency-sensitive tasks are waiting for.
    pub slow: Option<SlowPart>,
    /// When the node's certificate becomes valid, in milliseconds since the Unix epoch.
    pub certificate_begins_ms: Option<u64>,
    /// When the node's certificate expires, in milliseconds since the Unix epoch.
    pub certificate_ends_ms: Option<u64>,
    /// Members that are alive but not reporting to the placer. Only the placer sets this.
    #[serde(default)]
    pub not_reporting: Vec<NodeId>,
    /// The state of the brake while it is on. Only the placer sets this.
    pub brake: Option<BrakeState>,
    /// The first few volumes that tasks are waiting for. Only the placer sets this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable_volumes: Vec<model::volume::UnavailableVolume>,
    /// The first few problems with mirrored volumes. Only the placer sets this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mirror_issues: Vec<MirrorIssue>,
    /// Describes the node's file with the changes that a recovery has lost, if there is one.
    pub lost_changes: Option<String>,
    /// Warnings since the agent's start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<NodeWarning>,
    /// Running tasks that lost processes to OOM kills in the last hour.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oom_killed: Vec<OomKilled>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missed_backups: Vec<crate::backups::MissedBackup>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub job_issues: Vec<JobIssue>,
    /// The limits that tenants have recently reached on the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenant_limits: Vec<ReachedLimit>,
    pub peers: Vec<Reachability>,
    /// Whether the node was removed from the cell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Orphaned containers on the node's host. An item without containers represents leftover packet rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub orphans: Vec<Orphan>,
    /// The state of service discovery. `None` if the diagnosis was derived from the node's report to the
    /// placer instead of a direct query.
    pub services: Option<ServiceDiagnosis>,
    /// What is notable about the traffic between the node's tasks and those of other nodes, if anything.
    pub mesh: Option<MeshDiagnosis>,
}

impl NodeDiagnosis {
    /// The node's paths that go through a relay.
    pub fn relayed_paths(&self) -> &[RelayedPath] {
        self.mesh.as_ref().map(|mesh| mesh.relayed_paths.as_slice()).unwrap_or_default()
    }

    /// The result of the node's ping to `node`, if it has sent one.
    pub fn ping_to(&self, node: NodeId) -> Option<&Reachability> {
        self.peers.iter().find(|ping| ping.node == node)
    }
}

/// Something about mirrored volumes that needs attention. Nodes are given by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MirrorIssue {
    /// A task's volumes are not in sync, are almost full, or cannot grow.
    Unhealthy(Box<TaskMirror>),
    /// A node cannot hold copies, and some volumes lack a second copy.
    UnfitNode { node: String, obstacle: String },
    /// A node keeps a copy that the ledger does not know.
    UnknownCopy { node: String, id: MirrorId, bytes: u64 },
}

/// A limit that a tenant has reached on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReachedLimit {
    pub owner: String,
    /// What is limited, such as `processes` or `disk space`.
    pub resource: String,
    /// The size of the limit, such as `4096` or `2 GiB`.
    pub limit: String,
    /// The argument of `covey user quota set` that raises the limit, such as `node-disk=SIZE`. Absent if the
    /// limit is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub option: Option<String>,
}

/// The state of a node's mesh. The counts of rejected packets return to zero after ten minutes without one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MeshDiagnosis {
    /// The first few live nodes that do not respond to handshakes.
    pub unanswered: Vec<NodeId>,
    /// The first few paths on which large packets are fragmented.
    pub narrow_paths: Vec<NarrowPath>,
    /// The first paths that go through a relay, starting with those to the pinged nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub relayed_paths: Vec<RelayedPath>,
    /// If the mesh has recently used a whole core and dropped packets, their share in percent.
    pub dropped_percent: Option<u64>,
    /// Packets that were malformed or failed authentication.
    pub forged: u64,
    pub replayed: u64,
    /// Packets from strangers and removed nodes.
    pub unknown_sender: u64,
    /// Packets with a source outside the sender's blocks, or a destination outside the node's.
    pub wrong_address: u64,
    /// Handshakes beyond the rate limit.
    pub rate_limited: u64,
    /// Refused requests to relay a packet.
    pub not_relayed: u64,
}

/// A path to another node on which a third node forwards the packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RelayedPath {
    pub node: NodeId,
    pub relay: NodeId,
    pub rtt_us: Option<u64>,
}

/// A path to another node whose MTU is too small for the mesh's largest packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NarrowPath {
    pub node: NodeId,
    pub mtu: u32,
    pub needed_mtu: u32,
}

/// Whether jobs can be reached by name on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServiceDiagnosis {
    /// A sentence explaining why job names do not work.
    pub problem: Option<String>,
    /// The number of connections that the kernel is tracking, out of `max_connections`.
    pub tracked_connections: u64,
    pub max_connections: u64,
    /// The kernel's timeouts for silent connections that the node cannot raise, as arguments for `sysctl -w`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub short_timeouts: Vec<String>,
    /// Other firewalls that drop connections to tasks.
    pub firewalls: Vec<BlockingFirewall>,
    /// Why tasks with a private network cannot run on the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_problem: Option<NetworkProblem>,
    /// The connections of the node's tasks that the network policy has refused within the last hour.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedConnection>,
    /// The published ports that the node cannot open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_ports: Vec<FailedPort>,
    /// Set if the node has recently refused connections to the proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_overload: Option<ProxyOverload>,
}

/// The limit at which a node has refused connections to the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProxyOverload {
    /// The number of connections that the proxy may have.
    pub limit: u32,
    /// Whether all clients were refused, and not only those who had used up their share.
    pub is_full: bool,
    /// Whether the node has closed open connections, because the proxy was running out of memory.
    #[serde(default)]
    pub has_shed: bool,
}

/// A published port that a node cannot open.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FailedPort {
    pub port: Published,
    /// The operating system's message.
    pub error: String,
}

/// A connection that the network policy has refused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct RefusedConnection {
    /// The job whose task tried to connect.
    pub client: JobKey,
    /// The policy group of that task.
    pub group: Group,
    pub server: JobKey,
}

/// A host firewall that drops connections to tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockingFirewall {
    pub name: String,
    /// Commands that make the firewall allow the connections.
    pub commands: Vec<String>,
}

/// A task that lost processes to OOM kills.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OomKilled {
    pub job: JobKey,
    pub index: u32,
    pub kills: OomKills,
}

/// A problem that a node's agent warned about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeWarning {
    /// The warning message.
    pub text: String,
    /// When it last occurred, in milliseconds since 1970.
    pub at_ms: u64,
    /// Whether an operation has failed for a long time, and is still being retried.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stuck: bool,
}

/// The size and free space of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskState {
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// The number of free inodes, if that is less than a tenth of all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub few_inodes: Option<u64>,
    /// Whether the kernel schedules the disk's IO by weight, which prioritizes production over batch and free
    /// tasks. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weighed: Option<bool>,
}

/// Whether a node reaches another one: the round-trip time, or an error.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Reachability {
    pub node: NodeId,
    pub rtt_us: Option<u64>,
    /// The round trip of the network alone, without the time that the agents take. Absent on a LAN.
    pub network_rtt_us: Option<u64>,
    /// How far the other node's wall clock is ahead, in milliseconds. Accurate to half the round-trip time.
    pub clock_offset_ms: Option<i64>,
    /// Index of the last ledger entry that the other node has applied.
    pub applied: Option<u64>,
    pub error: Option<String>,
}

/// The state of the brake, which limits how fast lost tasks are replaced (PROTOCOL replacement-brake).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrakeState {
    pub lost_nodes: u32,
    /// The replacement rate, in tasks per second.
    pub rate: u32,
    pub waiting_tasks: usize,
}

/// The part of a node that has become slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SlowPart {
    Cpu,
    Disk,
}
