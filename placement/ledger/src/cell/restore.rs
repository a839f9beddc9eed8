//! Restores a snapshot in parts that each fit in one entry. The `plan` module creates the parts.
//!
//! The snapshot's jobs become new submissions. They were admitted before, so quotas and bounds are not
//! checked again.

mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    ceilings::Ceilings,
    error::Refusal,
    ids::{JobKey, NodeId, Principal},
    job::{Band, backup::MAX_KEPT_BACKUPS, document::MAX_COUNT, stack::Published},
    task::{Cause, Exit},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Completion, CurrentCount, Expect, Holder, Lease, Ledger, Member, MemberNetwork, NewBounds,
    PrincipalRecord, Quota, Role, Settings, Share, Submission, SystemNodes, Team,
    access::bounds::check_owner,
    addons::backups::{BackupStore, SnapshotSchedule},
    answer::CHANGED,
    context::Context,
    stacks::{Following, StackKey, StackPiece},
    wording::excerpt,
};

pub use self::plan::RestorePlan;

/// One entry of a restore. It is applied atomically, in the order of its fields.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestorePart {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cell: Option<RestoredCell>,
    pub stop: Vec<JobKey>,
    pub jobs: Vec<RestoredJob>,
    pub stacks: Vec<StackPiece>,
    pub followed: Vec<(StackKey, Following)>,
}

/// Everything that a restore sets apart from jobs. Users and owners who are not listed are left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoredCell {
    /// The backup store and the alert receivers are not restored, because their passwords are sealed to one
    /// cell.
    pub settings: Settings,
    pub quotas: BTreeMap<String, BTreeMap<Band, Quota>>,
    pub bounds: BTreeMap<String, Share>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ceilings: BTreeMap<String, Ceilings>,
    pub users: BTreeMap<Principal, RestoredUser>,
    pub removed_users: BTreeSet<Principal>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub teams: BTreeMap<String, Team>,
    /// An upper bound for the fencing tokens issued before the snapshot, or `None` if this ledger already
    /// continues that sequence.
    pub last_fencing_token: Option<u64>,
}

/// A user without their logins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredUser {
    /// The id with which the user's backups are tagged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub role: Role,
    pub grants: BTreeSet<String>,
    /// Whether the user may change nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

/// A job to restore. The fields other than `submission` apply only if the job is created.
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "model::is_default")])]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredJob {
    pub submission: Submission,
    /// Whether the job skips waiting for its `after`, because it had already started and one of those jobs
    /// has ended.
    pub released: bool,
    /// Whether the job's schedule is paused.
    pub paused: bool,
    /// The number of the job's latest scheduled run.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub runs: u64,
    pub stopped_indexes: Vec<u32>,
    /// The indexes that had succeeded. They do not run again, because a success is final
    /// (PROTOCOL final-success).
    pub succeeded: Vec<u32>,
    /// The published ports that the cell had chosen. The job gets them again if they are free.
    pub chosen_ports: Vec<Published>,
    /// The count that a service with a range had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_count: Option<CurrentCount>,
}

impl Ledger {
    /// Reduces the ledger to what users have requested, because a snapshot must not identify members
    /// (PROTOCOL anonymous-snapshot). Users keep their logins.
    ///
    /// The members in `numbers` are kept for `covey report whatif`, under their new numbers and with the fields that
    /// planning needs.
    pub fn without_members(self, numbers: &BTreeMap<NodeId, NodeId>) -> Ledger {
        let Ledger { cell, applied, level, settings, freeze, fencing_offset, clock_ms, mut jobs, .. } = self;
        let Ledger { principals, removed_users, quotas, bounds, ceilings, roster, leases, .. } = self;
        let reissued_names = self.reissued_names;
        let teams = self.teams;
        let stacks = self.stacks;
        let followed = self.followed;
        for record in jobs.values_mut().map(Arc::make_mut) {
            let nodes = &mut record.nodes.list;
            nodes.iter_mut().for_each(|(node, _)| *node = numbers.get(node).copied().unwrap_or_default());
            if numbers.is_empty() {
                record.nodes = SystemNodes::default();
            }
            record.versions.iter_mut().for_each(|version| version.node = None);
        }
        let machine = |(id, number): (&NodeId, &NodeId)| {
            let network = MemberNetwork::default();
            Some((
                *number,
                Member { token: None, key_hash: None, addr: None, network, ..roster.get(id)?.clone() },
            ))
        };
        let lease = |(_, lease): (_, &Lease)| {
            let holder = Holder { node: *numbers.get(&lease.holder.node)?, ..lease.holder.clone() };
            Some(Lease { holder, token: lease.token })
        };
        let roster = numbers.iter().filter_map(machine).collect();
        let leases = leases.iter().filter_map(lease).collect::<Vec<_>>().into();
        let cell =
            Ledger { cell, applied, level, settings, freeze, fencing_offset, clock_ms, ..Ledger::default() };
        Ledger {
            jobs,
            stacks,
            followed,
            principals,
            removed_users,
            teams,
            reissued_names,
            quotas,
            bounds,
            ceilings,
            roster,
            leases,
            ..cell
        }
    }

    pub(crate) fn restore(&mut self, at: &Context<'_>, part: &RestorePart) -> Result<Answer, Refusal> {
        let mut new = self.clone();
        part.cell.iter().try_for_each(|cell| new.restore_cell(at, cell))?;
        for job in &part.stop {
            // Stopping fails only if the job has been deleted since the restore was planned.
            let _ = new.stop(at, job, None);
        }
        let documents = part.jobs.iter().map(|job| (&job.submission.job, &job.submission.document));
        new.check_against_others(&documents.collect::<Vec<_>>(), true)?;
        for (part, job) in (0..).zip(&part.jobs) {
            new.restore_job(&Context { part, ..*at }, job).map_err(|refusal| Refusal {
                message: format!("{}: {}", job.submission.job, refusal.message),
                ..refusal
            })?;
            new.await_restored_volumes(at, &job.submission.job);
        }
        new.choose_ports(part.jobs.iter().map(|job| &job.submission.job));
        part.stacks.iter().for_each(|piece| new.restore_stack(at, piece));
        for (stack, saved) in &part.followed {
            let following = Following { reported_ms: at.ms, trouble: None, ..saved.clone() };
            new.followed.insert(stack.clone(), Arc::new(following));
        }
        if part.stacks.is_empty() && part.followed.is_empty() && new.has_releases() {
            new.adopt_stacks(at.ms);
        }
        *self = new;
        Ok(CHANGED)
    }

    fn restore_cell(&mut self, at: &Context<'_>, cell: &RestoredCell) -> Result<(), Refusal> {
        let Settings { lost_after_ms, node_loss, domains, backups, alerts, .. } = &cell.settings;
        (self.settings.node_loss, self.settings.domains, self.settings.images) = Default::default();
        self.set(
            Some(*lost_after_ms),
            None,
            *node_loss,
            domains,
            &cell.settings.images,
            cell.settings.log_forwarding.clone(),
        )?;
        if let Some(schedule) = &backups.snapshots {
            self.schedule_snapshots(Some(schedule))?;
        }
        // A snapshot must not remove or replace the key that this cell already trusts.
        if self.settings.release_key.is_none() {
            self.settings.release_key.clone_from(&cell.settings.release_key);
        }
        for (owner, rules) in &alerts.rules {
            check_owner(owner)?;
            Arc::make_mut(&mut self.settings.alerts).rules.insert(owner.clone(), rules.clone());
        }
        for (owner, quotas) in &cell.quotas {
            check_owner(owner)?;
            self.quotas.insert(owner.clone(), quotas.clone());
        }
        for (owner, &Share { jobs, tasks, ledger_bytes }) in &cell.bounds {
            self.set_bounds(
                owner,
                NewBounds {
                    jobs: Some(jobs),
                    tasks: Some(tasks),
                    ledger_bytes: Some(ledger_bytes),
                    ..NewBounds::default()
                },
            )?;
        }
        for (owner, &ceilings) in &cell.ceilings {
            self.set_bounds(owner, NewBounds { ceilings, ..NewBounds::default() })?;
        }
        cell.users.iter().try_for_each(|(name, user)| self.restore_user(at, name, user))?;
        for name in &cell.removed_users {
            if !self.principals.contains_key(name) && !self.teams.contains_key(&name.0) {
                self.removed_users.insert(name.clone());
            }
        }
        for (name, team) in &cell.teams {
            check_owner(name)?;
            self.restore_team(name, team);
        }
        cell.last_fencing_token.map_or(Ok(()), |token| self.continue_tokens_above(at, token))
    }

    /// Restores a user, unless this cell has removed them, changed their role, or given their name to somebody else.
    fn restore_user(
        &mut self,
        at: &Context<'_>,
        name: &Principal,
        user: &RestoredUser,
    ) -> Result<(), Refusal> {
        let is_reissued = self.reissued_names.contains_key(&name.0) && self.owner_id(&name.0) != user.id;
        if is_reissued
            || self.removed_users.contains(name)
            || self.principals.get(name).is_some_and(|it| it.role != user.role)
        {
            return Ok(());
        }
        self.check_principal(&name.0, user.role)?;
        let record = self
            .principals
            .entry(name.clone())
            .or_insert_with(|| PrincipalRecord::new(user.role, at.ms, at.by.cloned()));
        record.id.clone_from(&user.id);
        record.read_only |= user.read_only;
        record.grants.clear();
        self.grant(name, &user.grants, &BTreeSet::new()).map(drop)
    }

    fn restore_job(&mut self, at: &Context<'_>, job: &RestoredJob) -> Result<(), Refusal> {
        let Submission { job: key, document, images, expect, origin } = &job.submission;
        check_owner(&key.owner)?;
        self.submit(at, key, &at.document(document), images, expect, true)?;
        // A team from a snapshot without ids must stay without one, because its backups are untagged.
        self.restore_team(&key.owner, &Team::default());
        let Some(record) = self.job_mut(key) else { return Ok(()) };
        record.set_origin(origin.as_ref());
        if *expect != Expect::Absent {
            return Ok(());
        }
        if let Some(saved) = job.current_count.filter(|saved| saved.count <= MAX_COUNT) {
            record.current_count = Some(saved);
            record.keep_count(saved.count);
        }
        let uid = record.uid;
        let count = record.count();
        record.chosen_ports.clone_from(&job.chosen_ports);
        record.queued &= !job.released;
        record.stopped_indexes.extend(job.stopped_indexes.iter().filter(|index| **index < count));
        if let Some(schedule) = &mut record.schedule {
            schedule.paused = job.paused;
            schedule.runs = schedule.runs.max(job.runs);
        }
        for &index in &job.succeeded {
            let exit = Exit { code: Some(0), signal: None, cause: Cause::Exited };
            record.complete(&Completion { uid, index, exit, success: true, restart_at: 0 });
        }
        Ok(())
    }
}

/// An admin's command to configure backups or restore a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupStep {
    /// Sets the store, or removes it from the settings if `None`.
    Store(Option<BackupStore>),
    /// Sets the snapshot schedule, or disables it if `None`.
    Snapshots(Option<SnapshotSchedule>),
    Restore(Box<RestorePart>),
}

impl Ledger {
    pub(crate) fn step_backup(&mut self, at: &Context<'_>, step: &BackupStep) -> Result<Answer, Refusal> {
        let before = self.settings.backups.clone();
        match step {
            BackupStep::Store(store) => self.settings.backups.store.clone_from(store),
            BackupStep::Snapshots(snapshots) => self.schedule_snapshots(snapshots.as_ref())?,
            BackupStep::Restore(part) => return self.restore(at, part),
        }
        Ok(Answer::done(self.settings.backups != before))
    }

    pub(crate) fn schedule_snapshots(&mut self, new: Option<&SnapshotSchedule>) -> Result<(), Refusal> {
        if let Some(SnapshotSchedule { schedule, keep }) = new {
            schedule.calendar().map_err(|why| {
                let why = excerpt(&why.to_string());
                Refusal::invalid(format_args!("the schedule is not valid: {why}"))
            })?;
            if !(1..=MAX_KEPT_BACKUPS).contains(keep) {
                return Err(Refusal::invalid(format_args!(
                    "1 to {MAX_KEPT_BACKUPS} snapshots can be kept, not {keep}"
                )));
            }
        }
        self.settings.backups.snapshots = new.cloned();
        Ok(())
    }
}
