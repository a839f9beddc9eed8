//! Requests between nodes. On streams of kind `PeerRequest`: one [`PeerRequest`], answered by one or more
//! [`PeerResponse`]s. On streams of kind `Request`: one [`ForwardedRequest`], answered by `Reply` frames.

use std::collections::{BTreeMap, BTreeSet};

use placement::{
    ids::{Activation, CellId, JobKey, NodeId, Principal, TaskKey},
    job::Band,
    ledger::{CellGeneration, Refusal},
    node::{Allocations, NodeInfo},
    resources::Resources,
    task::{Report, ResourcePressure},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Request,
    audit::{AuditEntry, AuditFilter, Positions},
    diagnosis::{NodeDiagnosis, Orphan},
    history::{Answer, Batch, FileId, Position, Query},
    image::{ImageRequest, ImageResponse},
    join::{CertificateRequest, JoinResponse},
    monitoring::{MonitoringRequest, MonitoringResponse},
    readiness::{Readiness, ReadinessRequest},
    recovery::{RecoveryRequest, Standing},
    sql::{DailySum, Page, PageRequest},
    usage::EndedRuns,
};
use crate::{AuthorityKey, PublicKey};

/// A client's request that a node forwards to another. The forwarding node has authenticated `request.principal`.
/// Requests are forwarded only once.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ForwardedRequest {
    #[schemars(with = "serde_json::Value")]
    pub request: Request,
    pub to: ForwardTarget,
    /// For `Run`: the digests that the forwarding node resolved the images to: reference → digest.
    pub images: Option<BTreeMap<String, String>>,
    /// For `Logs` and calls that connect to a task: which task is meant, since the receiving node's ledger may be
    /// behind.
    pub task: Option<TaskKey>,
    /// For `Logs`: the run. None: the newest.
    pub run: Option<String>,
}

/// In which role a node receives a forwarded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ForwardTarget {
    /// As the placer. If it is not the placer, it answers `NotPlacer`.
    Placer,
    /// As a node that runs tasks. `Logs` end with what this node has. `Events` with `follow` begin with one `Item` that
    /// lists the existing ones.
    Node,
}

/// A request to another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PeerRequest {
    /// Ledger entries after index `after`, for a copy. Waits up to `wait_ms` for new ones. Answered by `Entries`, or by
    /// `LedgerPart`s of the whole ledger if the log does not have these entries any more.
    PullLedger {
        after: u64,
        wait_ms: u64,
        /// The newest ledger level that the copy's node knows: entries above it are sent as the whole ledger.
        level: u32,
        /// The cell generation of the copy. A node with another one refuses.
        #[serde(default, skip_serializing_if = "CellGeneration::is_first")]
        generation: CellGeneration,
        /// The copy's time of its last change, in milliseconds since 1970. It shows whether both have the same entry `after`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        changed_ms: Option<u64>,
    },
    /// A voter keeps this report of the sender as long as the stream is open (PROTOCOL 310). Not answered.
    KeepReport(Box<crate::standby::StandbyReport>),
    Recovery(RecoveryRequest),
    /// The node's own state, shown to users while no placer answers. Answered by `Snapshot`.
    Snapshot,
    /// Answered at once by `Pong`.
    Ping,
    /// The node diagnoses itself and its connections to other nodes, for `covey doctor`. Answered by `Diagnosis`.
    Diagnose,
    /// Whether the node could keep the cell going if others fail. Answered by `Readiness`.
    Readiness(ReadinessRequest),
    /// A member forwards a join request after it has verified the proof of the key. Only the placer can answer: by
    /// `Joined`.
    Join(Box<CertificateRequest>),
    /// A node renews its certificate. Any voter answers, by `Renewed`.
    Renew {
        public_key: PublicKey,
        /// The fingerprint of the authority that has to issue it. None: the voter's present one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        authority: Option<CellId>,
    },
    /// A certificate of a rotation's new authority, for a login that the ledger has. Any voter answers, by `Renewed`.
    RenewLogin {
        principal: Principal,
        public_key: PublicKey,
    },
    /// How far the node is in a rotation. Answered by `Authorities`.
    Authorities,
    /// Store the key of the cell's authority: the node is about to become a voter. Answered by `Done`.
    StoreAuthority(Box<AuthorityKey>),
    /// The runs of a task that have logs on the node. With `job`, its name, also runs of earlier jobs of that name.
    Runs {
        task: TaskKey,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        job: Option<JobKey>,
    },
    /// The last line of output of the task's last run that has ended on the node. Answered by `LastLine`.
    LastLine {
        task: TaskKey,
    },
    /// The volumes of an index on the node. With `remove` they are deleted before it answers. Answered by `Volumes`, or
    /// refused while a task uses one of them.
    Volumes {
        of: VolumeSelector,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        remove: bool,
    },
    /// The node's usage history of its jobs, or of one job. Answered by `History`.
    History {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        job: Option<JobKey>,
    },
    /// The value of a secret that a task on the asking node needs (PROTOCOL 161). Only the placer answers, by `Secret`.
    Secret {
        task: TaskKey,
        name: String,
        /// The node's public key of age.
        recipient: String,
        /// The `index` of the value that the node has. 0: none.
        have: u64,
    },
    /// Stop orphaned containers on the node's host. Answered by `Orphans`.
    EndOrphans,
    Worker(crate::worker::WorkerRequest),
    Upgrade(crate::upgrade::UpgradeRequest),
    Image(ImageRequest),
    Backup(crate::backup::BackupRequest),
    Monitoring(MonitoringRequest),
    /// Store these entries of the audit log, which may be none. Answered by `AuditStored`.
    StoreAudit {
        entries: Vec<AuditEntry>,
    },
    /// The entries of the audit log that the node has after these positions. Answered by `Audit`.
    Audit {
        filter: AuditFilter,
        after: Positions,
    },
    /// Add these rows to the copy of the sender's history. Answered by `HistoryStored`.
    StoreHistory(Box<Batch>),
    /// Add these to the node's daily sums. Answered by `Done`.
    StoreDailySums(Vec<DailySum>),
    /// Rows of the history for a statement. Answered by `Page`.
    ReadPage(Box<PageRequest>),
    /// Answer from the node's own history and from that of `others`, or from one copy. Answered by `HistoryRead`.
    ReadHistory {
        query: Box<Query>,
        others: Vec<NodeId>,
        copy: Option<FileId>,
    },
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
        /// The voters, if the node that answers is one and has a leader.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        voters: BTreeSet<NodeId>,
    },
    /// The next part of the serialized ledger.
    LedgerPart {
        text: String,
        last: bool,
    },
    Snapshot(Box<NodeSnapshot>),
    Standing(Standing),
    Pong {
        /// Index of the last ledger entry that it has applied.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        applied: Option<u64>,
        wall_ms: u64,
    },
    Diagnosis(Box<NodeDiagnosis>),
    Readiness(Readiness),
    Joined(Box<JoinResponse>),
    /// PEM.
    Renewed {
        certificate: String,
    },
    Authorities(crate::rotation::Authorities),
    /// Done, and written to disk.
    Done,
    /// `newest` is the name of the newest run, or none if the task has no logs there. `runs` are the names of all runs,
    /// oldest first.
    Runs {
        newest: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        runs: Vec<String>,
        /// The newest run whose files the node has retained.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        left: Option<String>,
    },
    /// Empty: the run has written nothing, or its log was deleted.
    LastLine {
        text: String,
    },
    /// The volumes that it has, or that it has deleted.
    Volumes(VolumeList),
    /// Usage histories by `OWNER/NAME`, as the agent stores them.
    History {
        jobs: BTreeMap<String, Value>,
    },
    /// `index`: of the entry that has set the value. `sealed`: a file of age in base64; none if the node has that value.
    Secret {
        index: u64,
        sealed: Option<String>,
    },
    /// The orphaned containers that it has stopped.
    Orphans(Vec<Orphan>),
    Switch(crate::upgrade::Switch),
    KnownLevel(crate::upgrade::KnownLevel),
    Image(ImageResponse),
    /// For registries.
    Credentials(Vec<crate::image::Credential>),
    Backup(Box<crate::backup::BackupResponse>),
    Monitoring(MonitoringResponse),
    /// How much of the audit log it has on its disk.
    AuditStored {
        positions: Positions,
    },
    /// `positions`: how far it has looked.
    Audit {
        entries: Vec<AuditEntry>,
        positions: Positions,
    },
    /// How much of the file it has.
    HistoryStored(Position),
    HistoryRead(Box<Answer>),
    Page(Page),
    /// The request failed or was refused.
    Refused(Refusal),
}

/// The present state of one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSnapshot {
    pub node: NodeInfo,
    pub allocations: Allocations,
    pub usage: Resources,
    pub tasks: Vec<Report>,
    /// The activation of the newest placer that it has answered.
    pub promise: Activation,
    /// Index of the last ledger entry that it has applied.
    pub applied: u64,
    /// Whether it is a voter, as far as it knows.
    #[serde(default)]
    pub voter: bool,
    /// Why runs ended recently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<EndedRuns>,
    /// Pressure on the tasks of each band.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pressure: BTreeMap<Band, ResourcePressure>,
}
