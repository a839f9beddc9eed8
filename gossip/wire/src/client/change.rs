//! The requests that change the ledger.

use std::collections::{BTreeMap, BTreeSet};

use placement::{
    ids::{NodeId, Principal},
    job::Band,
    ledger::{NewBounds, Role, UpdateVerb},
    resources::Resources,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{JobName, ReadVersion, RunJob};
use crate::Secret;

/// Changes what the ledger holds. The placer decides, and answers when the change is committed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeCall {
    /// Creates or changes a job. `read` is the version that the client has read, from the field `read` of `Job`'s
    /// document; none if there was no such job or a stopped one. Answered by a `documents::change::Submitted`.
    Run {
        document: Value,
        owner: Option<String>,
        create: bool,
        read: Option<ReadVersion>,
        /// Image names keep the digests that they have in the present version.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keep_images: bool,
        /// The job still belongs to the configuration that its present version comes from.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keep_origin: bool,
        /// Also a version that was taken back before.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        again: bool,
        /// Also if another job needs what this one does not provide any more.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Creates or changes several jobs, or none of them. Answered by a `documents::change::SubmittedAll`.
    RunAll {
        jobs: Vec<RunJob>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        owner: Option<String>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        again: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Pauses, resumes, approves or undoes the update of a job. Answered by a `documents::change::Changed`.
    Update {
        job: JobName,
        verb: UpdateVerb,
    },
    /// Starts a run of a job with a schedule. Answered by a `documents::change::Changed` with the name of the run.
    Trigger {
        job: JobName,
    },
    /// `Stop`, `Restart` and `Scale` are answered by a `documents::change::Changed`.
    Stop {
        job: JobName,
        index: Option<u32>,
    },
    /// Deletes a job that has ended. Answered by a `documents::change::Changed`.
    Delete {
        job: JobName,
    },
    Restart {
        job: JobName,
        index: Option<u32>,
    },
    Scale {
        job: JobName,
        count: u32,
        /// Refused if the job has changed since this version.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        read: Option<ReadVersion>,
    },
    /// Creates a secret, or gives it a new value. Answered by a `documents::secret::SecretChanged`.
    SetSecret {
        secret: JobName,
        /// In base64.
        value: Secret,
        /// `covey run` sets it from a Compose file, and submits the jobs next. A rollback of those jobs restores the replaced value.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        by_run: bool,
    },
    /// Deletes a secret that no job needs. Answered like `SetSecret`.
    RemoveSecret {
        secret: JobName,
    },
    /// Changes which volumes the index of a job has.
    Volume {
        job: JobName,
        index: u32,
        change: VolumeChange,
    },
    /// Sets the store of backups, or restores a snapshot.
    Backup(crate::backup::BackupChange),
    /// Creates or replaces the rules and receivers of a file. Answered by a `monitoring::AlertsChanged`.
    SetAlerts {
        owner: Option<String>,
        document: Value,
    },
    /// Answered like `SetAlerts`.
    RemoveRule {
        rule: JobName,
    },
    /// Answered like `SetAlerts`.
    RemoveReceiver {
        name: String,
    },
    /// Creates a token that may only read metrics. As `Token`.
    MetricsToken {
        hash: String,
        ttl_ms: u64,
    },
    /// Changes settings of the cell. Absent ones keep their value. Answered by a `documents::cell::Cell`.
    CellSet {
        lost_after_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host_network: Option<placement::ledger::HostNetwork>,
        #[serde(default, skip_serializing_if = "placement::is_default")]
        node_loss: placement::ledger::NodeLossSettings,
        #[serde(default, skip_serializing_if = "placement::is_default")]
        domains: placement::ledger::DomainSettings,
    },
    /// Freezes the cell, for so long or until `Thaw`. Both are answered by a `documents::freeze::FreezeChanged`.
    Freeze {
        for_ms: Option<u64>,
    },
    Thaw,
    /// Replaces the cell's authority.
    Rotate(crate::rotation::RotateCall),
    /// Creates a token for nodes, or for a user or admin called `name`. The client generates the secret and sends only
    /// its hash, so that a repeated request creates one token. Answered by a
    /// `documents::cell::Token`.
    Token {
        /// `gossip::token::Token::hash` of the secret.
        hash: String,
        role: Role,
        name: Option<String>,
        uses: u32,
        ttl_ms: u64,
    },
    /// Grants and revokes rights of a user. Answered by a `documents::cell::User`.
    Grant {
        principal: Principal,
        #[serde(default)]
        give: BTreeSet<String>,
        #[serde(default)]
        take: BTreeSet<String>,
    },
    /// Sets what the tasks of an owner may ask for in a band. Answered by a `documents::cell::QuotaChange`.
    SetQuota {
        owner: String,
        band: Band,
        limits: Resources,
        until_ms: Option<u64>,
        force: bool,
    },
    /// Answered like `SetQuota`.
    RemoveQuota {
        owner: String,
        band: Band,
    },
    /// Changes how much of the ledger an owner may have. Answered by a `documents::cell::Bounds`.
    SetBounds {
        owner: String,
        bounds: NewBounds,
    },
    /// Ends a user's access. Answered by a `documents::cell::Removed`.
    RemoveUser {
        principal: Principal,
        /// Only this login: the beginning of its id.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        login: Option<String>,
    },
    /// Ends a token, which is named by the beginning of its hash. Answered like `RemoveUser`.
    RemoveToken {
        id: String,
    },
    /// Sets labels of a node (by name or id). A label without a value is removed. Answered by a
    /// `documents::node::Labelled`.
    Label {
        node: String,
        labels: BTreeMap<String, Option<String>>,
    },
    /// Promotes or demotes a node, or sets the capacity of a worker. Answered by a `documents::node::RoleChanged`.
    Worker {
        node: String,
        change: crate::worker::WorkerChange,
    },
    /// Plans, starts, aborts or finishes an upgrade of the agents.
    Upgrade(crate::upgrade::UpgradeCall),
    /// Decides on nodes or held changes after a recovery. Answered by a `documents::recovery::Resolved`.
    Resolve {
        verb: crate::recovery::Resolution,
        names: Vec<String>,
        #[serde(default)]
        all: bool,
    },
    /// Removes a dead node from the cell for good. Answered by a `documents::node::Removed`.
    NodeRemove {
        node: String,
        /// The drained node removes itself, so it may still be alive.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        leaves: bool,
        /// Also a node that is alive: it may be in the wrong hands.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Starts a drain: the node's tasks move to other nodes, and it gets no new ones. With `on: false` ends it.
    /// Answered by a `documents::node::Drained` when the drain is committed, not when the tasks have moved.
    Drain {
        node: String,
        on: bool,
        /// The node itself is leaving the cell. It gives up its vote first.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        leaves: bool,
        /// Tasks that have not moved after this time are stopped. None: an earlier deadline stays.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline_ms: Option<u64>,
    },
}

/// A change of the ledger's record of a task's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeChange {
    /// Sets the volumes aside, so that the task starts with empty ones. Answered by a `documents::volume::VolumesRenamed`.
    StartEmpty,
    /// Gives the volumes to this task of the same owner. Answered like `StartEmpty`.
    Rename { job: String, index: u32 },
    /// The last step of `Call::VolumeRm`. It is refused while the node reports one of these volumes.
    Deleted { node: NodeId, names: BTreeSet<String> },
}
