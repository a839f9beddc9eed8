//! Requests between nodes. A `PeerRequest` stream carries one [`PeerRequest`] followed by one or more
//! [`PeerResponse`]s. A `Request` stream carries one [`ForwardedRequest`] followed by `Reply` frames.

pub mod monitoring;
mod pairing;
pub mod recovery;
pub mod upgrades;
pub mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::identity,
};

use api::{
    Request,
    observe::audit::{AuditEntry, AuditFilter},
};
use ledger::CellGeneration;
use model::{
    ceilings::{Ceilings, TenantUse},
    error::Refusal,
    ids::{Activation, CellId, JobKey, NodeId, Principal, TaskKey, Uid},
    job::Band,
    network::{NodeNetwork, Reach},
    node::{Allocations, NodeInfo},
    resources::Resources,
    task::{Report, ResourcePressure},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::pairing::Ask;
use self::{
    monitoring::{MonitoringRequest, MonitoringResponse},
    pairing::requests,
    recovery::RecoveryRequest,
};
use super::{
    diagnosis::{NodeDiagnosis, Orphan},
    join::{CertificateRequest, JoinResponse},
    observe::{
        audit::Positions,
        history::{Answer, Batch, FileId, Position, Query},
        sql::{DailySum, Page, PageRequest},
        usage::EndedRuns,
    },
    readiness::{Readiness, ReadinessRequest},
    recovery::Standing,
};
use crate::{
    AuthorityKey, PublicKey,
    images::{ImageRequest, ImageResponse},
};

/// A client's request that a node forwards to another. The forwarding node has authenticated `request.principal`.
/// Requests are forwarded only once.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ForwardedRequest {
    pub request: Request,
    pub to: ForwardTarget,
    /// For `Run`, the digest that the forwarding node resolved each image reference to.
    pub images: Option<BTreeMap<String, String>>,
    /// The target task, for `Logs` and for calls that attach to a task. It is given explicitly because the
    /// receiver's ledger may be behind.
    pub task: Option<TaskKey>,
    /// The run to read, for `Logs`. Defaults to the newest.
    pub run: Option<String>,
    /// For calls that attach to a task, the rights of a caller who is not an admin. A worker cannot look them up.
    pub rights: Option<BTreeSet<String>>,
}

/// The role in which a node receives a forwarded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ForwardTarget {
    /// The request is for the placer. Any other node responds with `NotPlacer`.
    Placer,
    /// The request is for a node that runs tasks. `Logs` only covers what this node has, and `Events` with
    /// `follow` starts with one `Item` that lists the existing events.
    Node,
}

requests! {
    /// A request to another node.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    #[derive(strum::IntoStaticStr)]
    #[strum(serialize_all = "snake_case")]
    pub enum PeerRequest -> PeerResponse, sent as identity {
        /// Fetches the ledger entries after index `after` to update a copy, waiting up to `wait_ms` for new ones.
        /// The response is `Entries`, or the whole ledger in `LedgerPart`s if the log no longer has those
        /// entries.
        PullLedger {
            after: u64,
            wait_ms: u64,
            /// The newest ledger level that the requesting node supports. If entries are above that level, the
            /// whole ledger is sent instead.
            level: u32,
            /// The cell generation of the copy. A node in a different generation refuses the request.
            #[serde(default, skip_serializing_if = "CellGeneration::is_first")]
            generation: CellGeneration,
            /// When the copy last changed, in milliseconds since the Unix epoch. This reveals whether both sides
            /// have the same entry at index `after`.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            changed_ms: Option<u64>,
        },
        /// Waits for changes to the service list (PROTOCOL relayed-services). The response is any number of `Services`
        /// followed by `Done`, or else `NeedsDigests`.
        PullServices(crate::service::ServicePull),
        /// Asks a voter to keep the sender's standby report for as long as the stream is open
        /// (PROTOCOL standby-reports). There is no response.
        KeepReport(Box<crate::standby::StandbyReport>),
        Recovery(RecoveryRequest),
        /// Requests the node's own state, which is shown to users while no placer responds.
        Snapshot -> Snapshot(Box<NodeSnapshot>),
        /// The node responds immediately.
        Ping -> Pong(Pong),
        /// Requests the measurements from which the leader chooses voters.
        Latency -> Latency(Latency),
        /// Asks the node to diagnose itself and its connections to other nodes, for `covey cell doctor`.
        Diagnose -> Diagnosis(Box<NodeDiagnosis>),
        /// Asks whether the node could keep the cell running if others fail.
        Readiness(ReadinessRequest) -> Readiness(Readiness),
        /// Asks whether the node has applied the ledger entry `index`, and has updated the files of the running tasks of
        /// `jobs`. The response is `Done`, or a refusal.
        ConfirmApplied { index: u64, jobs: Vec<Uid> } -> Done,
        /// A join request that a member forwards after verifying the proof of the key. Only the placer handles
        /// it.
        Join(Box<CertificateRequest>) -> Joined(Box<JoinResponse>),
        /// Renews the sender's certificate. Any voter can handle this.
        Renew {
            public_key: PublicKey,
            /// The fingerprint of the authority that must issue the certificate. Defaults to the voter's current
            /// authority.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            authority: Option<CellId>,
        } -> Renewed { certificate: String },
        /// Requests a certificate from a rotation's new authority, for a login recorded in the ledger. Any voter
        /// can handle this.
        RenewLogin { principal: Principal, public_key: PublicKey } -> Renewed { certificate: String },
        /// Queries the node's progress in a rotation.
        Authorities -> Authorities(crate::rotation::Authorities),
        /// Stores the key of the cell's authority on a node that is about to become a voter.
        StoreAuthority(Box<AuthorityKey>) -> Done,
        /// Lists the runs of a task that have logs on the node. If `job` is set, runs of earlier jobs with that
        /// name are included.
        Runs {
            task: TaskKey,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            job: Option<JobKey>,
        } -> Runs(RunList),
        /// Requests the last line of output from the task's most recently ended run on the node.
        LastLine { task: TaskKey } -> LastLine { text: String },
        /// Lists a task's volumes on the node, and deletes them before responding if `remove` is set. The
        /// response is `Volumes`, or a refusal while a task is using one of them.
        Volumes {
            of: VolumeSelector,
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            remove: bool,
        } -> Volumes(VolumeList),
        /// Requests the node's usage history for one job or all its jobs.
        History {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            job: Option<JobKey>,
        } -> History { jobs: BTreeMap<String, Value> },
        /// Requests the value of a secret that a task on the requesting node needs (PROTOCOL sealed-secrets).
        /// Only the placer handles this.
        Secret {
            task: TaskKey,
            name: String,
            /// The node's age public key.
            recipient: String,
            /// The `index` of the value that the node already has, or 0 if it has none.
            have: u64,
            /// Requests the part with this digest instead. A large configuration of the proxy is sent in parts.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            part: Option<String>,
        } -> Secret(SealedSecret),
        /// Asks the placer for the HTTP headers for the log receiver at `url`.
        LogHeaders {
            url: String,
            /// The node's age public key.
            recipient: String,
        } -> Secret(SealedSecret),
        /// Asks what a tenant with these ceilings uses and may use on the node.
        TenantUse { owner: String, ceilings: Box<Ceilings> } -> TenantUse(TenantUse),
        /// Stops orphaned containers on the node's host.
        EndOrphans -> Orphans(Vec<Orphan>),
        Worker(worker::WorkerRequest),
        Upgrade(upgrades::UpgradeRequest),
        Image(ImageRequest) -> Image(ImageResponse),
        Backup(crate::backups::BackupRequest),
        Mirror(crate::mirrors::MirrorRequest) -> Mirror(crate::mirrors::MirrorResponse),
        Monitoring(MonitoringRequest),
        /// Stores audit log entries. The list may be empty.
        StoreAudit { entries: Vec<AuditEntry> } -> AuditStored { positions: Positions },
        /// Requests the node's audit log entries after these positions.
        Audit { filter: AuditFilter, after: Positions } -> Audit(AuditPage),
        /// Appends rows to the node's copy of the sender's history.
        StoreHistory(Box<Batch>) -> HistoryStored(Position),
        /// Adds entries to the node's daily sums.
        StoreDailySums(Vec<DailySum>) -> Done,
        /// Requests history rows for an SQL statement.
        ReadPage(Box<PageRequest>) -> Page(Page),
        /// Runs a query against the histories of the node and of `others`, or against a single `copy`.
        ReadHistory { query: Box<Query>, others: Vec<NodeId>, copy: Option<FileId> } -> HistoryRead(Box<Answer>),
        /// Asks the placer to record how a node can be reached. Any other full node forwards the sender's own report.
        PublishReach(Box<ReachReport>) -> Done,
    }
}

/// What other nodes must know before they can reach a node through the mesh (PROTOCOL published-reach).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReachReport {
    pub node: NodeId,
    /// Set while the ledger lacks the node's mesh key.
    pub network: Option<NodeNetwork>,
    /// Set if it differs from what the ledger has.
    pub reach: Option<Reach>,
}

/// Some volumes of an index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeList {
    pub names: Vec<String>,
    pub bytes: u64,
}

/// The volumes of one index of a job, or the one of that name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeSelector {
    pub job: JobKey,
    pub index: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// A response, or a part of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PeerResponse {
    /// Ledger entries as they are in the log. `first` is the index of the first one. May be empty.
    Entries {
        first: u64,
        entries: Vec<Value>,
        /// The voters, if the responding node is a voter and has a leader.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        voters: BTreeSet<NodeId>,
        /// The index of the entry in Raft's log that has set these voters, or 0 if it is not known.
        #[serde(default, skip_serializing_if = "model::is_default")]
        voters_index: u64,
    },
    /// The next part of the serialized ledger.
    LedgerPart {
        text: String,
        last: bool,
    },
    Services(std::sync::Arc<crate::service::ServiceChanges>),
    /// The node does not have the changes since the requested position of the service list.
    NeedsDigests,
    Snapshot(Box<NodeSnapshot>),
    Standing(Standing),
    Pong(Pong),
    Latency(Latency),
    Diagnosis(Box<NodeDiagnosis>),
    Readiness(Readiness),
    Joined(Box<JoinResponse>),
    /// The new certificate, in PEM.
    Renewed {
        certificate: String,
    },
    Authorities(crate::rotation::Authorities),
    /// The request was carried out and written to disk.
    Done,
    Runs(RunList),
    /// The last line of output. Empty if the run wrote nothing or its log was deleted.
    LastLine {
        text: String,
    },
    /// The volumes that the node has or has just deleted.
    Volumes(VolumeList),
    /// Usage histories by `OWNER/NAME`, as the agent stores them.
    History {
        jobs: BTreeMap<String, Value>,
    },
    Secret(SealedSecret),
    TenantUse(TenantUse),
    /// The orphaned containers that the node stopped.
    Orphans(Vec<Orphan>),
    Switch(crate::upgrades::Switch),
    KnownLevel(crate::upgrades::KnownLevel),
    Image(ImageResponse),
    /// Registry credentials.
    Credentials(Vec<crate::images::Credential>),
    Backup(Box<crate::backups::BackupResponse>),
    Mirror(crate::mirrors::MirrorResponse),
    Monitoring(MonitoringResponse),
    /// How much of the audit log the node has on disk.
    AuditStored {
        positions: Positions,
    },
    Audit(AuditPage),
    /// How much of the history file the node has.
    HistoryStored(Position),
    HistoryRead(Box<Answer>),
    Page(Page),
    /// The request failed or was refused.
    Refused(Refusal),
}

/// A node's clocks, and the state of its ledger.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Pong {
    /// Index of the last ledger entry that the node has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// The machine's own clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The cell's time on the node, if other clocks have confirmed it (PROTOCOL cell-time).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell_ms: Option<u64>,
}

/// `newest` is the name of the newest run, or none if the task has no logs there. `runs` are the names of all runs,
/// oldest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RunList {
    pub newest: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<String>,
    /// The newest run whose files the node has retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<String>,
}

/// A secret's value. `index` is the ledger entry that set it. `sealed` is a base64-encoded age file, or
/// `None` if the node already has this value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SealedSecret {
    pub index: u64,
    pub sealed: Option<String>,
}

/// Audit log entries. `positions` says how far the node has read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AuditPage {
    pub entries: Vec<AuditEntry>,
    pub positions: Positions,
}

/// How quickly a node could commit ledger entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Latency {
    /// The typical duration of a flush of the node's disk.
    pub flush_ms: u64,
    /// The round trip within which the node reaches a quorum, if it is a voter and has measured enough others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum_round_trip_ms: Option<u64>,
}

/// The present state of one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSnapshot {
    pub node: NodeInfo,
    pub allocations: Allocations,
    pub usage: Resources,
    pub tasks: Vec<Report>,
    /// The activation of the newest placer that the node has responded to.
    pub promise: Activation,
    /// Index of the last ledger entry that the node has applied.
    pub applied: u64,
    /// Whether the node believes that it is a voter.
    #[serde(default)]
    pub voter: bool,
    /// Why runs ended recently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<EndedRuns>,
    /// Pressure on the tasks of each band.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pressure: BTreeMap<Band, ResourcePressure>,
}
