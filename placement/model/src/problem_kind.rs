//! The kinds of problems. They are apart from `problem`, because the alert rules in a job name them too.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::VariantNames;

/// The kind of a problem.
// Alert rules can name the kinds up to `TenantLimit`, so a new one of those needs a ledger level (`level_of_rules`).
// `covey why` lists problems of equal severity and band in the order of these kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(strum::Display, VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum ProblemKind {
    /// At most half of the voters respond.
    NoMajority,
    /// A majority of the voters responds, but no placer does.
    NoPlacer,
    NodesGone,
    /// Nodes are not responding, but the placer has not declared them gone yet.
    NodesSuspect,
    /// Tasks wait because the node with their data is gone, or does not have the data any more.
    VolumeUnavailable,
    /// Tasks fail repeatedly and do not run.
    Failing,
    /// Tasks of a batch job have failed and are not started again.
    Failed,
    /// A scheduled run has not ended, and later runs were missed because of it.
    ScheduleBlocked,
    /// Tasks have no node.
    Pending,
    /// Tasks run, but their health checks fail.
    Unhealthy,
    /// Tasks run, but have failed repeatedly.
    Restarting,
    /// Mirrored volumes have only one current copy, or their copies differ.
    VolumeDegraded,
    /// Mirrored volumes lack acknowledged writes, and the copy that has them was set aside.
    VolumeDiverged,
    /// Volumes with a size are at least 80 % full.
    VolumeFull,
    /// An update has failed, and was halted or rolled back.
    UpdateFailed,
    /// An update is paused, or waits for `covey job promote`.
    UpdateWaits,
    /// Tasks cannot leave a node that is being drained.
    DrainBlocked,
    /// A tenant has reached one of their limits on a node.
    TenantLimit,

    // Voters and the ledger.
    VoterAway,
    VotersSettling,
    DrainedVoter,
    OneVoter,
    FarVoters,
    SlowVoterDisk,
    Placers,
    LedgerLevel,
    LedgerBroken,
    LedgerBehind,

    // Connections between nodes.
    Gone,
    Unreachable,
    NotAnswering,
    NotReporting,
    NoConnection,
    OtherCell,
    Clock,
    Relayed,
    OneRelay,
    NoOpenNode,
    MeshHandshake,
    Fragments,
    Saturated,
    RejectedPackets,

    // Single nodes.
    NotStarted,
    Removed,
    DuplicateNode,
    Capacity,
    SlowNode,
    Disk,
    DiskFailed,
    NoIoWeights,
    Orphans,
    OomKills,
    /// A task did not end within its grace period. The topic is the job.
    Killed,
    Retrying,
    Warning,
    Worker,
    NoFullNode,
    OnWorker,

    // Names, domains and the proxy.
    TaskNetwork,
    Names,
    Firewall,
    Connections,
    IdleConnections,
    Domain,
    Certificate,
    Proxy,
    ProxyOverload,
    ProxyClient,

    // Volumes and backups.
    VolumeResyncing,
    VolumeProblem,
    CannotMirror,
    UnknownCopy,
    Backup,
    /// A backup needed a longer pause than the job allows. The topic is the job.
    BackupPause,
    BackupStore,

    /// A followed repository has not been checked for a while.
    Following,
    /// A stop, a removal or a restore has not ended.
    Operation,

    // The cell as a whole.
    Brake,
    Freeze,
    Promised,
    Receiver,
    AlertRule,
    Versions,
    UpgradeUnfinished,
    UpgradeFailed,

    // Recoveries and rotations.
    Unheard,
    LostChanges,
    OtherAuthority,
    RotationAdvised,
    RotationUnfinished,
    MissedRotation,

    /// Any other problem. A kind that only another version knows is read as this one.
    #[default]
    #[serde(other)]
    Finding,
}

impl ProblemKind {
    /// Returns the kind under which `covey why`, alert rules and metrics list a problem of this kind.
    pub fn category(self) -> ProblemKind {
        if self <= ProblemKind::TenantLimit { self } else { ProblemKind::Finding }
    }

    /// Returns the names of all categories, which are the valid values of an alert rule's `problem`.
    pub fn category_names() -> Vec<&'static str> {
        let mut names = ProblemKind::VARIANTS[..=ProblemKind::TenantLimit as usize].to_vec();
        names.push("finding");
        names
    }
}
