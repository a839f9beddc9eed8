//! The commands that change the ledger. This file declares each command, its level, the right that it needs, and the function that
//! executes it. That function is in the module of the command's feature, together with the reasons for which it can be rejected.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use model::{
    error::Refusal,
    ids::{CellId, JobKey, NodeId, Principal, Uid, Version},
    job::{Band, keys::JOB},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Answer, BackupStep, Completion, DomainSettings, DomainStep, HostNetwork, LeaseChanges, Ledger,
    Monitoring, NewBounds, NewQuota, NodeLossSettings, RecoveryStep, Rejection, Role, RotationStep, RunTime,
    Sealed, SecretKey, Submission, TimedStep, UpdateStep, UpdateVerb, UpgradeStep, VolumeStep, WorkerStep,
    access::principals::NewToken,
    apply::{Context, UNCHANGED, store},
    level::{self, TEST_LABEL, TEST_LEVEL},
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
    /// Permanently removes a node from the roster. `proof` is the authority's signature in hex, which proves
    /// the removal to the node itself.
    Remove {
        node: NodeId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proof: Option<String>,
    },
    /// Starts a drain, or ends it if `on` is false. A draining node's tasks move to other nodes, and it gets
    /// no new ones.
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
    /// Atomically checks a token, counts its use and admits a new node. A retry by the same node with the
    /// same token gets the same response.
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
    /// Sets an owner's resource quota in a band.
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
    /// Revokes a user's access. Their jobs keep running, and their name stays reserved while any job exists.
    RemoveUser {
        principal: Principal,
        /// Revokes only the login whose key hash starts with this prefix.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        login: Option<String>,
    },
    /// Revokes a token.
    RemoveToken {
        hash: String,
    },
    /// Changes settings of the cell. Absent ones keep their value.
    Set {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost_after_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        host_network: Option<HostNetwork>,
        #[serde(default, skip_serializing_if = "model::is_default")]
        node_loss: NodeLossSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        domains: DomainSettings,
    },
    /// Freezes the cell for `for_ms` after the entry's `at_ms`, or until `Thaw`.
    Freeze {
        for_ms: Option<u64>,
    },
    /// Ends the freeze. When the placer ends an expired freeze, it passes that freeze's `until_ms`.
    Thaw {
        until_ms: Option<u64>,
    },
    /// Enables the entries and rules up to this level, which all voters now support.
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
        /// The document as submitted, including unknown keys.
        document: Value,
        /// The digest of each image at submission: reference → digest.
        images: BTreeMap<String, String>,
        expect: Expect,
        /// Accept this version even if it was rolled back before.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        again: bool,
        /// Accept this version even if it drops a contract that another job needs.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        force: bool,
    },
    /// Atomically creates or changes several jobs.
    SubmitAll {
        jobs: Vec<Submission>,
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        again: bool,
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        force: bool,
    },
    /// A user pauses, resumes, approves or rolls back a job's update.
    ControlUpdate {
        job: JobKey,
        verb: UpdateVerb,
    },
    /// The placer advances the job's update `update` from step number `seq`.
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
    /// Creates a secret or a new version of it. `bytes` is the size of the value.
    SetSecret {
        secret: SecretKey,
        sealed: Sealed,
        bytes: u64,
        /// Whether `covey run` is setting the secret from a Compose file before it submits the jobs. A
        /// rollback of those jobs restores the previous value.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        by_run: bool,
    },
    /// Deletes a secret that no job needs.
    RemoveSecret {
        secret: SecretKey,
    },
    /// Changes alert rules, receivers or alert state, or creates a metrics token.
    Monitoring(Monitoring),
    /// Sets `Ledger::rebalancing`. Only the placer proposes it.
    Rebalancing(bool),
    /// A follow-up step after a recovery.
    Recovery(RecoveryStep),
    /// An admin configures backups or restores a snapshot.
    Backup(BackupStep),
    /// The placer ends and grants leases of strict singletons.
    Leases(LeaseChanges),
    /// Changes the records of where volumes are.
    Volumes(VolumeStep),
    /// The placer orders or stores a domain's certificate.
    Domain(String, DomainStep),
    /// Indexes of batch jobs that have completed.
    Complete {
        done: Vec<Completion>,
    },
}

/// What a user needs in order to propose a command. Admins may propose all commands.
pub(crate) enum Right<'a> {
    /// No user may propose the command.
    Admin,
    /// The right to change each job in [`Command::documents`], and all rights that its tasks need.
    SubmitJobs,
    /// The right to change these jobs, and the rights of their identities.
    ChangeJobs(Vec<&'a JobKey>),
    /// The right to change this job. A teammate does not need the rights of its identity.
    EndJob(&'a JobKey),
    /// The right to change the jobs of the secret's owner, and the rights of the identities that use the secret.
    ChangeSecret(&'a SecretKey),
    /// The right to change the jobs of this owner.
    ActForOwner(&'a str),
}

impl Command {
    /// The lowest level at which a ledger accepts this command.
    pub fn level(&self) -> u32 {
        match self {
            Command::Label { labels, .. } if labels.contains_key(TEST_LABEL) => TEST_LEVEL,
            Command::Submit { document, .. } => JOB.level_of(document),
            Command::SubmitAll { jobs, .. } => level_of_jobs(jobs.iter()),
            Command::Backup(BackupStep::Restore(part)) => {
                level_of_jobs(part.jobs.iter().map(|job| &job.submission))
            }
            _ => level::first(),
        }
    }

    /// Returns the right that a user needs for this command. A command that is not listed here is reserved for admins.
    pub(crate) fn right(&self) -> Right<'_> {
        match self {
            Command::Submit { .. } | Command::SubmitAll { .. } => Right::SubmitJobs,
            Command::ControlUpdate { job, .. }
            | Command::Trigger { job, .. }
            | Command::Restart { job, .. }
            | Command::Scale { job, .. } => Right::ChangeJobs(Vec::from([job])),
            Command::Stop { job, .. } | Command::Delete { job } => Right::EndJob(job),
            Command::SetSecret { secret, .. } | Command::RemoveSecret { secret } => {
                Right::ChangeSecret(secret)
            }
            Command::Monitoring(change) if let Some(owner) = change.owner() => Right::ActForOwner(owner),
            Command::Volumes(step) if !step.keys().is_empty() => {
                Right::ChangeJobs(step.keys().into_iter().map(|key| &key.job).collect())
            }
            _ => Right::Admin,
        }
    }

    /// Returns the jobs whose resource requests this command can increase. Rollbacks are checked separately.
    pub(crate) fn growing_jobs(&self) -> Vec<&JobKey> {
        match self {
            Command::Submit { job, .. } | Command::Scale { job, .. } | Command::Restart { job, .. } => {
                Vec::from([job])
            }
            Command::SubmitAll { jobs, .. } => jobs.iter().map(|new| &new.job).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the sealed values that this command stores.
    pub(crate) fn sealed(&self) -> Vec<&Sealed> {
        match self {
            Command::SetSecret { sealed, .. } => [sealed].into(),
            Command::Domain(_, DomainStep::Issued(certificate)) => [&certificate.key].into(),
            Command::Backup(BackupStep::Store(Some(store))) => [&store.sealed].into(),
            Command::Monitoring(Monitoring::Set { receivers, .. }) => {
                receivers.values().map(|it| &it.url).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the jobs that this command submits, with their documents.
    pub(crate) fn documents(&self) -> Vec<(&JobKey, &Value)> {
        match self {
            Command::Submit { job, document, .. } => Vec::from([(job, document)]),
            Command::SubmitAll { jobs, .. } => jobs.iter().map(|new| (&new.job, &new.document)).collect(),
            _ => Vec::new(),
        }
    }
}

/// Returns the highest level that a key in one of these jobs needs.
fn level_of_jobs<'a>(jobs: impl Iterator<Item = &'a Submission>) -> u32 {
    jobs.map(|job| JOB.level_of(&job.document)).fold(level::first(), u32::max)
}

impl Ledger {
    /// Passes a command to the function that executes it.
    pub(crate) fn execute(&mut self, at: &Context<'_>, command: &Command) -> Result<Answer, Rejection> {
        match command {
            // The caller handles this command, because a `Context` needs a cell.
            Command::CreateCell { .. } => Ok(UNCHANGED),
            Command::Admit { node, name } => Ok(Answer::done(self.add_member(at, *node, name, None)?.1)),
            Command::Remove { node, proof } => self.remove(*node, proof.as_deref()),
            Command::Drain { node, on, leaves } => self.drain(*node, *on, *leaves),
            Command::DrainWithin { node, within_ms } => self.drain_within(at, *node, *within_ms),
            Command::Label { node, labels } => self.label(*node, labels),
            Command::Address { node, addr, key_hash } => self.address(*node, addr, key_hash.as_deref()),
            Command::Worker(node, step) => self.step_worker(*node, step),
            Command::Token { hash, role, name, uses, ttl_ms } => {
                let role = *role;
                let name = name.as_deref();
                let uses = *uses;
                let ttl_ms = *ttl_ms;
                self.token(at, &NewToken { hash, role, name, uses, ttl_ms })
            }
            Command::Join { node, name, token_hash, addr } => {
                self.join(at, *node, name, addr.as_deref(), token_hash)
            }
            Command::Login { key_hash, token_hash } => self.login(at, key_hash, token_hash),
            Command::Grant { principal, give, take } => self.grant(principal, give, take),
            Command::Set { lost_after_ms, host_network, node_loss, domains } => {
                self.set(*lost_after_ms, *host_network, *node_loss, domains)
            }
            Command::Freeze { for_ms } => self.begin_freeze(at, *for_ms),
            Command::Thaw { until_ms } => Ok(self.thaw(at, *until_ms)),
            Command::RaiseLevel { level } => self.finish_upgrade(*level),
            Command::Upgrade(step) => self.step_upgrade(at, step),
            Command::Rotation(step) => self.step_rotation(at, step),
            Command::SetQuota { owner, band, quota } => self.set_quota(at, owner, *band, quota),
            Command::RemoveQuota { owner, band } => self.remove_quota(owner, *band),
            Command::SetBounds { owner, bounds } => self.set_bounds(owner, *bounds),
            Command::RemoveUser { principal, login } => self.remove_user(principal, login.as_deref()),
            Command::RemoveToken { hash } => self.remove_token(hash),
            Command::Activate { node } => self.activate(at, *node),
            Command::Submit { job, document, images, expect, again, force } => {
                self.check_against_others(&command.documents(), *force)?;
                let before = self.jobs.get(job).cloned();
                let answer = self.submit(at, job, document, images, expect, *again)?;
                if matches!(answer, Answer::Done { changed: true, .. }) {
                    self.check_order([job]).inspect_err(|_| self.restore_record(job, before))?;
                }
                Ok(answer)
            }
            Command::SubmitAll { jobs, again, force } => {
                self.check_against_others(&command.documents(), *force)?;
                self.submit_all(at, jobs, *again)
            }
            Command::ControlUpdate { job, verb } => self.control_update(at, job, *verb),
            Command::StepUpdate { uid, update, seq, step } => {
                Ok(self.step_update(at, *uid, *update, *seq, step))
            }
            Command::StepTimed { .. } if self.freeze.is_some() => Ok(UNCHANGED),
            Command::StepTimed { steps } => Ok(self.step_timed(at, steps)),
            Command::Trigger { job, time } => self.trigger(at, job, time),
            Command::Stop { job, index } => self.stop(at, job, *index),
            Command::Delete { job } => self.delete(job),
            Command::Restart { job, index } => self.restart(at, job, *index),
            Command::Scale { job, count, expect } => self.scale(at, job, *count, expect),
            Command::Rebalancing(open) => Ok(store(&mut self.rebalancing, *open)),
            Command::SetSecret { secret, sealed, bytes, by_run } => {
                self.set_secret(at, secret, sealed, *bytes, *by_run)
            }
            Command::RemoveSecret { secret } => self.remove_secret(secret),
            Command::Monitoring(command) => self.apply_monitoring(at, command),
            Command::Recovery(step) => self.step_recovery(at, step),
            Command::Backup(step) => self.step_backup(at, step),
            Command::Leases(changes) => Ok(self.change_leases(at, changes)),
            Command::Volumes(step) => self.step_volumes(at, step),
            Command::Domain(name, step) => self.step_domain(at, name, step),
            Command::Complete { done } => Ok(self.complete(at, done)),
        }
    }

    /// Checks a command that starts tasks of a stored job: the user may have lost a right since the job was submitted.
    pub(crate) fn authorize_new_tasks(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Refusal> {
        match command {
            Command::Scale { job, count, .. } => self.authorize_growth(principal, job, *count),
            Command::Trigger { job, .. } | Command::ControlUpdate { job, verb: UpdateVerb::Resume }
                if self.jobs.get(job).is_some_and(|record| record.schedule.is_some()) =>
            {
                self.authorize_growth(principal, job, u32::MAX)
            }
            Command::Restart { job, index } if self.revives(job, *index) => {
                self.authorize_growth(principal, job, u32::MAX)
            }
            Command::ControlUpdate { job, verb: UpdateVerb::Rollback { to } } => {
                self.authorize_rollback(principal, job, *to)
            }
            _ => Ok(()),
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
    /// The job has this uid and version. Unless `revision` is 0, the job's revision must match too.
    Version {
        uid: Uid,
        version: Version,
        #[serde(default, skip_serializing_if = "model::is_default")]
        revision: u64,
    },
}
