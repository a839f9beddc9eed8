//! The joint rollback of covey 2.0.0, which releases have replaced. It applies only until the upgrade is finished, because
//! voters of both versions must compute the same state until then, and because a voter replays old entries when it starts.
//!
//! The updates of jobs that `after` connects roll back together. A rollback also restores the secrets that `covey run` has set
//! for them: the entry that sets a secret keeps the replaced value, and the submission records which versions came with the new one.

use std::{collections::BTreeSet, sync::Arc};

use model::ids::{JobKey, Uid, Version};
use serde::{Deserialize, Serialize};

use crate::{
    Command, Expect, JobRecord, Ledger, Sealed, SecretKey, SecretRecord, Submission, Submissions,
    UpdateCause, UpdateStep, context::Context, jobs::submit_all::after,
};

/// Maximum number of earlier values per secret.
const MAX_EARLIER_VALUES: usize = 5;
/// Maximum total size of an owner's earlier values, in bytes.
const MAX_EARLIER_BYTES: u64 = 16 << 20;
/// The most restored secrets that an update records. Its explanation has no room for more.
const MAX_NOTED_SECRETS: usize = 16;

/// A value that `covey run` has replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierValue {
    pub sealed: Sealed,
    pub bytes: u64,
    /// Whether the value came from a Compose file (see `SecretRecord::by_run`).
    pub by_run: bool,
    /// The job versions that were submitted with the next value. Empty until `covey run` has submitted its
    /// jobs.
    pub replaced_for: Vec<JobVersion>,
}

/// One version of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobVersion {
    pub uid: Uid,
    pub version: Version,
}

impl Ledger {
    /// Forgets the groups and the earlier values of secrets.
    pub(crate) fn end_joint_rollbacks(&mut self) {
        for (key, record) in &self.jobs.clone() {
            if record.update.as_ref().is_some_and(|update| update.group != 0)
                && let Some(update) = self.job_mut(key).and_then(|record| record.update.as_mut())
            {
                update.group = 0;
            }
        }
        for (key, secret) in self.secrets.clone().iter().filter(|(_, secret)| !secret.earlier.is_empty()) {
            self.secrets.insert(&key, SecretRecord { earlier: Vec::new(), ..SecretRecord::clone(secret) });
        }
    }

    /// Groups the updates of jobs that `after` connects, so that they roll back together.
    pub(crate) fn join_updates(&mut self, at: &Context<'_>, names: &BTreeSet<&JobKey>) {
        let mut joined: BTreeSet<JobKey> = BTreeSet::new();
        for job in names {
            let others = self.jobs.get(*job).map(|record| after(job, record)).unwrap_or_default();
            for other in others.into_iter().filter(|other| names.contains(other)) {
                joined.extend([(*job).clone(), other]);
            }
        }
        for job in joined {
            if let Some(update) = self.job_mut(&job).and_then(|record| record.update.as_mut())
                && update.id == at.index
            {
                update.group = at.index;
            }
        }
    }

    /// Returns the group of the job's update, or 0 if there is no group or all its updates have ended.
    pub(crate) fn open_group(&self, job: &JobKey) -> u64 {
        let group =
            self.jobs.get(job).and_then(|record| record.update.as_ref()).map_or(0, |update| update.group);
        let mut open = self.jobs.values().filter_map(|record| record.open_update());
        if group != 0 && open.any(|update| update.group == group) { group } else { 0 }
    }

    /// After `job` has rolled back, rolls back the other updates in its group. Does nothing if `group` is 0,
    /// as it is once all of them have completed.
    pub(crate) fn roll_back_group(&mut self, group: u64, now_ms: u64, job: &str) {
        if group == 0 {
            return;
        }
        let reason = UpdateCause::OtherJob { job: job.into() };
        let mut complete = Vec::new();
        for (key, record) in &self.jobs.clone() {
            if record.update.as_ref().is_some_and(|update| update.group == group) && !record.is_ended() {
                let mut next = JobRecord::clone(record);
                next.roll_back_update(now_ms, &reason);
                match record.open_update() {
                    Some(_) => drop(self.jobs.insert(key.clone(), Arc::new(next))),
                    None => complete.push((key.clone(), next)),
                }
            }
        }
        // A completed update no longer holds quota for its old version. If other jobs have taken that quota,
        // these jobs keep their new versions.
        if self.check_rollback(&complete.iter().map(|(key, next)| (key, next)).collect::<Vec<_>>()).is_ok() {
            self.jobs.extend(complete.into_iter().map(|(key, next)| (key, Arc::new(next))));
        }
    }

    /// Returns the earlier values that a secret will have once `covey run` replaces its current value.
    pub(crate) fn earlier_values_after_run(&self, key: &SecretKey) -> Vec<EarlierValue> {
        let Some(old) = self.secrets.get(key).filter(|_| !self.has_releases()) else { return Vec::new() };
        let mut earlier = old.earlier.clone();
        // If an interrupted `covey run` set the current value, no job version depends on it.
        if !old.awaits_submission() {
            let sealed = old.sealed.clone();
            earlier.push(EarlierValue {
                sealed,
                bytes: old.bytes,
                by_run: old.by_run,
                replaced_for: Vec::new(),
            });
        }
        let size =
            |values: &[EarlierValue]| values.iter().map(|value| value.bytes).fold(0, u64::saturating_add);
        let others = self.secrets.of(&key.owner).filter(|(other, _)| other != key);
        let room =
            others.fold(MAX_EARLIER_BYTES, |room, (_, other)| room.saturating_sub(size(&other.earlier)));
        while earlier.len() > MAX_EARLIER_VALUES || size(&earlier) > room {
            earlier.remove(0);
        }
        earlier
    }

    /// Links new secret values to job versions, and restores old values after a rollback. Call this after
    /// every successful command.
    pub(crate) fn follow_versions_with_secrets(&mut self, at: &Context<'_>, command: &Command) {
        let job = match command {
            _ if self.secrets.is_empty() => None,
            Command::ControlUpdate { job, .. } => Some(job),
            Command::Submit(Submissions { jobs, alone, .. }) => {
                if !alone {
                    jobs.iter().for_each(|submission| self.relink_secrets(submission));
                    self.link_secrets(at, jobs);
                }
                jobs.first().map(|first| &first.job)
            }
            Command::StepUpdate { uid, step: UpdateStep::GoBack { .. }, .. } => {
                self.job_by_uid(*uid).map(|(key, _)| key)
            }
            _ => None,
        };
        // Jobs that roll back together have the same owner.
        let Some(owner) = job.map(|job| job.owner.clone()) else { return };
        let secrets = self.secrets.of(&owner).filter(|(_, record)| !record.earlier.is_empty());
        for key in secrets.map(|(key, _)| key).collect::<Vec<_>>() {
            self.restore_secret(at, &key);
        }
    }

    /// Moves the earlier values of secrets to the new uid of a started job, so that its rollback still restores them.
    fn relink_secrets(&mut self, submission: &Submission) {
        let Expect::Stopped { uid: stopped } = submission.expect else { return };
        let Some(started) = self.jobs.get(&submission.job).map(|record| record.uid) else { return };
        let secrets = self.secrets.of(&submission.job.owner).filter(|(_, record)| !record.earlier.is_empty());
        let secrets: Vec<_> = secrets.map(|(key, record)| (key, SecretRecord::clone(record))).collect();
        for (key, mut secret) in secrets {
            let links = secret.earlier.iter_mut().flat_map(|value| &mut value.replaced_for);
            links.filter(|link| link.uid == stopped).for_each(|link| link.uid = started);
            self.secrets.insert(&key, secret);
        }
    }

    /// Records the new versions of these jobs with the secrets that have just been set for them.
    fn link_secrets(&mut self, at: &Context<'_>, jobs: &[Submission]) {
        let Some(first) = jobs.first() else { return };
        let waiting = self.secrets.of(&first.job.owner).filter(|(_, record)| record.awaits_submission());
        let waiting: Vec<_> = waiting.map(|(key, record)| (key, SecretRecord::clone(record))).collect();
        if waiting.is_empty() {
            return;
        }
        let records = jobs.iter().filter_map(|submission| self.jobs.get(&submission.job).cloned());
        let records: Vec<_> = records.map(|record| (record.needed_secrets(), record)).collect();
        for (key, mut secret) in waiting {
            let mut users = records.iter().filter(|(needed, _)| needed.contains(&key.name)).peekable();
            if users.peek().is_none() {
                continue;
            }
            let updated =
                users.filter(|(_, job)| job.open_update().is_some_and(|update| update.id == at.index));
            let versions: Vec<_> =
                updated.map(|(_, job)| JobVersion { uid: job.uid, version: job.version }).collect();
            match secret.earlier.last_mut() {
                Some(replaced) if !versions.is_empty() => replaced.replaced_for = versions,
                // The run has changed only the secret, just as `covey secret set` does.
                _ => secret.earlier.clear(),
            }
            self.secrets.insert(&key, secret);
        }
    }

    /// Undoes the latest changes to a secret if a job has rolled back to a version that predates them.
    fn restore_secret(&mut self, at: &Context<'_>, key: &SecretKey) {
        let Some(present) = self.secrets.get(key).cloned() else { return };
        let went_back = |JobVersion { uid, version }: &JobVersion| {
            self.job_by_uid(*uid).filter(|(_, job)| job.version < *version).map(|(key, _)| key.clone())
        };
        let mut earlier = present.earlier.clone();
        let mut restored: Option<(JobKey, EarlierValue)> = None;
        while let Some(job) = earlier.last().and_then(|value| value.replaced_for.iter().find_map(went_back)) {
            restored = earlier.pop().map(|value| (job, value));
        }
        let Some((job, EarlierValue { sealed, bytes, by_run, .. })) = restored else { return };
        let version = present.version + 1;
        let by = at.by.cloned();
        self.secrets.insert(
            key,
            SecretRecord { version, index: at.index, at_ms: at.ms, by, bytes, sealed, by_run, earlier },
        );
        self.restart_for(at, key);
        // Users read the reason in `covey run --wait` and in `covey job history`.
        if let Some(update) = self.job_mut(&job).and_then(|job| job.update.as_mut())
            && update.reason.is_some()
            && update.restored_secrets.len() < MAX_NOTED_SECRETS
        {
            update.restored_secrets.push(key.name.clone());
        }
    }
}

impl SecretRecord {
    /// Whether `covey run` has replaced the value, and has not submitted its jobs yet.
    fn awaits_submission(&self) -> bool {
        self.earlier.last().is_some_and(|value| value.replaced_for.is_empty())
    }
}
