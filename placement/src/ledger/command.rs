//! The operations of entries.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    BackupStep, Completion, DomainSettings, DomainStep, HostNetwork, LeaseChanges, Monitoring, NewBounds,
    NewQuota, NodeLossSettings, RecoveryStep, Role, RotationStep, RunTime, Sealed, SecretKey, Submission,
    TimedStep, UpdateStep, UpdateVerb, UpgradeStep, VolumeStep, WorkerStep,
};
use crate::{
    ids::{CellId, JobKey, NodeId, Principal, Uid, Version},
    job::Band,
};

/// The operation of an entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// The first entry of a cell.
    CreateCell {
        cell: CellId,
        name: String,
        generation: u64,
    },
    /// Adds a node to the roster. Its name must be unused.
    Admit {
        node: NodeId,
        name: String,
    },
    /// Removes a node from the roster for good. `proof` is the authority's signature of the removal, in hex, which
    /// convinces the node itself.
    Remove {
        node: NodeId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proof: Option<String>,
    },
    /// Starts a drain: the node's tasks move to other nodes, and it gets no new ones. With `on: false` ends it.
    Drain {
        node: NodeId,
        on: bool,
        /// The node is about to leave the cell and gives up its vote.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        leaves: bool,
    },
    /// Starts a drain, or continues one, with a deadline: `within_ms` after the entry's `at_ms`.
    DrainWithin {
        node: NodeId,
        within_ms: u64,
    },
    /// Sets labels of a node. A label without a value is removed.
    Label {
        node: NodeId,
        labels: BTreeMap<String, Option<String>>,
    },
    /// The last known address of a member: shown for nodes that are off, and used to find the cell again after all
    /// nodes were off.
    Address {
        node: NodeId,
        addr: String,
        /// Sets `Member::key_hash`, if the member has none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key_hash: Option<String>,
    },
    /// Changes the role of a node, or what is entrusted to a worker.
    Worker(NodeId, WorkerStep),
    /// Creates a token. `hash` is the SHA-256 of its secret. It expires `ttl_ms` after the entry's `at_ms`.
    Token {
        hash: String,
        role: Role,
        /// The principal's name, for users and admins.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        uses: u32,
        ttl_ms: u64,
    },
    /// A new node joins with a token. Checks the token, counts its use and admits the node, or changes nothing. If the
    /// same node repeats it with the same token, it gets the same answer.
    Join {
        node: NodeId,
        name: String,
        token_hash: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        addr: Option<String>,
    },
    /// The holder of the key with this SHA-256 logs in as the principal that the token names.
    Login {
        key_hash: String,
        token_hash: String,
    },
    /// Grants rights to a user, or revokes them.
    Grant {
        principal: Principal,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        give: BTreeSet<String>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        take: BTreeSet<String>,
    },
    /// Sets what the tasks of an owner may ask for in a band.
    SetQuota {
        owner: String,
        band: Band,
        quota: NewQuota,
    },
    RemoveQuota {
        owner: String,
        band: Band,
    },
    /// Changes how much of the ledger an owner may have.
    SetBounds {
        owner: String,
        bounds: NewBounds,
    },
    /// Ends a user's access. The jobs go on, and the name stays taken as long as there are any.
    RemoveUser {
        principal: Principal,
        /// Only this login: the beginning of its key's hash.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        login: Option<String>,
    },
    /// Nobody can use this token any more.
    RemoveToken {
        hash: String,
    },
    /// Changes settings of the cell. Absent ones keep their value.
    Set {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost_after_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host_network: Option<HostNetwork>,
        #[serde(default, skip_serializing_if = "crate::is_default")]
        node_loss: NodeLossSettings,
        #[serde(default, skip_serializing_if = "crate::is_default")]
        domains: DomainSettings,
    },
    /// Freezes the cell, for so long after the entry's `at_ms` or until `Thaw`.
    Freeze {
        for_ms: Option<u64>,
    },
    /// Ends the freeze. The placer names the `Freeze::until_ms` that has passed.
    Thaw {
        until_ms: Option<u64>,
    },
    /// All voters know entries and rules up to this level: from now on they may be used.
    RaiseLevel {
        level: u32,
    },
    /// Starts, continues or ends an upgrade of the agents.
    Upgrade(UpgradeStep),
    /// Starts, continues or ends a rotation of the cell's authority.
    Rotation(RotationStep),
    /// A placer begins to act; this entry's index is its activation.
    Activate {
        node: NodeId,
    },
    /// Creates or changes a job.
    Submit {
        job: JobKey,
        /// As submitted, unknown keys included.
        document: Value,
        /// The digest of each image at submission: reference → digest.
        images: BTreeMap<String, String>,
        expect: Expect,
        /// Also if this version was taken back before.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        again: bool,
        /// Also if another job needs what it does not provide any more.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        force: bool,
    },
    /// Creates or changes several jobs, or none of them.
    SubmitAll {
        jobs: Vec<Submission>,
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        again: bool,
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        force: bool,
    },
    /// A user pauses, resumes, approves or undoes the update of a job.
    ControlUpdate {
        job: JobKey,
        verb: UpdateVerb,
    },
    /// The placer goes on with the update `update` of the job, at its step number `seq`.
    StepUpdate {
        uid: Uid,
        update: u64,
        seq: u32,
        step: UpdateStep,
    },
    /// The placer starts scheduled runs, or fails batch jobs.
    StepTimed {
        steps: Vec<TimedStep>,
    },
    /// A user starts a run of a job with a schedule.
    Trigger {
        job: JobKey,
        time: RunTime,
    },
    /// Stops a job, or one index of it until the index is restarted or the job is changed.
    Stop {
        job: JobKey,
        index: Option<u32>,
    },
    /// Deletes a job that has ended, with its versions.
    Delete {
        job: JobKey,
    },
    /// Restarts a job or one index, in place where it runs.
    Restart {
        job: JobKey,
        index: Option<u32>,
    },
    /// Changes the count in the job's document.
    Scale {
        job: JobKey,
        count: u32,
        expect: Expect,
    },
    /// Creates a secret, or its next version. `bytes`: the size of the value.
    SetSecret {
        secret: SecretKey,
        sealed: Sealed,
        bytes: u64,
        /// `covey run` sets it from a Compose file, and submits the jobs next. A rollback of those jobs restores the replaced value.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        by_run: bool,
    },
    /// Deletes a secret that no job needs.
    RemoveSecret {
        secret: SecretKey,
    },
    /// Rules, receivers and the state of alerts; tokens for metrics.
    Monitoring(Monitoring),
    /// Sets `Ledger::rebalancing`. Only the placer proposes it.
    Rebalancing(bool),
    /// What follows a recovery.
    Recovery(RecoveryStep),
    /// An admin sets the store of backups, or restores a snapshot.
    Backup(BackupStep),
    /// The placer ends and grants leases of strict singletons.
    Leases(LeaseChanges),
    /// Changes the records of where volumes are.
    Volumes(VolumeStep),
    /// The placer orders or stores the certificate of a name.
    Domain(String, DomainStep),
    /// Indexes of batch jobs that have completed.
    Complete {
        done: Vec<Completion>,
    },
}

impl Command {
    /// The jobs that it submits.
    pub(super) fn documents(&self) -> Vec<(&JobKey, &Value)> {
        match self {
            Command::Submit { job, document, .. } => Vec::from([(job, document)]),
            Command::SubmitAll { jobs, .. } => jobs.iter().map(|new| (&new.job, &new.document)).collect(),
            _ => Vec::new(),
        }
    }
}

/// The expected present state, for compare-and-set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    /// Any state.
    Any,
    /// There is no job of this name, or it has ended.
    Absent,
    /// The job has this uid and this version. `revision`: and nobody has changed it since; 0: not checked.
    Version {
        uid: Uid,
        version: Version,
        #[serde(default, skip_serializing_if = "crate::is_default")]
        revision: u64,
    },
}
