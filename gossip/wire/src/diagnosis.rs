//! The diagnosis that each node makes of itself for `covey doctor`, including whether it reaches the other nodes.

use placement::{
    ids::{JobKey, NodeId},
    resources::Resources,
    task::OomKills,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::documents::node::Orphan;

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
    /// What tasks may use.
    #[serde(default, skip_serializing_if = "Resources::is_empty")]
    pub capacity: Resources,
    /// Index of the last ledger entry that it has applied.
    pub applied: u64,
    pub voter: bool,
    /// Whether it is the placer.
    pub is_placer: bool,
    /// Its ledger cannot be written to.
    #[serde(default)]
    pub ledger_failed: bool,
    /// It is the only voter, and the copy of that node has entries that its ledger has lost.
    pub newer_copy: Option<NodeId>,
    /// Another process uses its id.
    #[serde(default)]
    pub duplicate: bool,
    /// The file system of its data directory.
    pub disk: Option<DiskState>,
    /// Under disk pressure: the bytes that must stay free. The node refuses and evicts batch and free tasks.
    pub min_free_disk: Option<u64>,
    /// What its latency-sensitive tasks wait for, if the node has become slow.
    pub slow: Option<SlowPart>,
    /// From when on its certificate is valid, in milliseconds since 1970.
    pub certificate_begins_ms: Option<u64>,
    /// When its certificate expires, in milliseconds since 1970.
    pub certificate_ends_ms: Option<u64>,
    /// If it is the placer: members that are alive and do not report to it.
    #[serde(default)]
    pub not_reporting: Vec<NodeId>,
    /// If it is the placer, and the brake is on.
    pub brake: Option<BrakeState>,
    /// If it is the placer: the first volumes for which tasks wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable_volumes: Vec<placement::volume_affinity::UnavailableVolume>,
    /// If it is the placer: the jobs whose tasks are held after a recovery.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_jobs: Vec<JobKey>,
    /// Warnings since the agent's start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<NodeWarning>,
    /// Running tasks that lost processes to OOM kills in the last hour.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oom_killed: Vec<OomKilled>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missed_backups: Vec<crate::backup::MissedBackup>,
    pub peers: Vec<Reachability>,
    /// Whether it was removed from the cell.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Orphaned containers on its host. An item without containers stands for a node's packet rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub orphans: Vec<Orphan>,
    /// None if the node was not asked, and the diagnosis comes from its report to the placer.
    pub services: Option<ServiceDiagnosis>,
}

/// Whether names of jobs work on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServiceDiagnosis {
    /// Why they do not: a sentence.
    pub problem: Option<String>,
    /// Connections that the kernel tracks, and how many it can.
    pub tracked_connections: u64,
    pub max_connections: u64,
    /// How long it remembers a TCP connection without traffic.
    pub idle_timeout_s: Option<u64>,
    /// Other firewalls that drop connections to tasks.
    pub firewalls: Vec<BlockingFirewall>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockingFirewall {
    pub name: String,
    /// They let the connections through.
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
    /// A sentence.
    pub text: String,
    /// When it last occurred, in milliseconds since 1970.
    pub at_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskState {
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// Whether the kernel schedules its IO by weight, so that production comes before batch and free. None: unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weighed: Option<bool>,
}

/// Whether a node reaches another one: the round-trip time, or an error.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Reachability {
    pub node: NodeId,
    pub rtt_us: Option<u64>,
    /// How far the other node's wall clock is ahead, in milliseconds. Accurate to half the round-trip time.
    pub clock_offset_ms: Option<i64>,
    /// Index of the last ledger entry that the other node has applied.
    pub applied: Option<u64>,
    pub error: Option<String>,
}

/// The brake on the replacement of lost tasks (PROTOCOL 107).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrakeState {
    pub lost_nodes: u32,
    /// Tasks per second.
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
