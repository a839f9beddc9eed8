//! Takes a release to its end, or back (PROTOCOL whole-release).
//!
//! The ledger learns of a failed update directly. For everything else the placer watches the tasks, and proposes a
//! [`ReleaseStep`]. All state is in the ledger, so any later placer can continue.

use std::collections::BTreeSet;

use model::{
    ids::{JobKey, Version},
    job::{
        Kind,
        document::{StoredJob, set_count},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Definition, Failure, Outcome, Release, ReleaseState, Rollback, Stack, StackKey, has_same_image};
use crate::{
    Answer, Expect, JobRecord, Ledger, Submission, Submissions, UpdateCause, UpdateState, VersionRecord,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    level::LEVEL_2_1,
};

/// The jobs that a rollback creates again are numbered from here within their entry, apart from the jobs that a user submits in it.
const FIRST_RETURNING_PART: u32 = 1 << 16;

/// The placer's next step in a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseStep {
    /// All tasks that the release has changed are ready.
    Finish,
    /// A job that has no open update cannot become ready.
    Fail(Failure),
    /// The jobs that a rollback has handled so far have settled, so the next ones may follow. `handled` is their number.
    Return { handled: usize },
}

/// Returns the names of the jobs that a job needs in order to start.
pub fn dependencies(record: &JobRecord) -> BTreeSet<String> {
    let job = record.job().unwrap_or_default();
    let depends_on = job.templates().flat_map(|task| task.container.depends_on.keys());
    depends_on.chain(&job.after).cloned().collect()
}

impl Ledger {
    /// Whether the cell records releases. It does so once the upgrade from covey 2.0.0 is finished.
    pub fn has_releases(&self) -> bool {
        self.level >= LEVEL_2_1
    }

    /// Applies a step from the placer. The step has no effect if the release has changed in the meantime.
    pub(crate) fn step_release(
        &mut self,
        at: &Context<'_>,
        key: &StackKey,
        number: u64,
        step: &ReleaseStep,
    ) -> Answer {
        let Some(stack) = self.stacks.get(key).cloned() else { return UNCHANGED };
        let Some(release) = stack.latest().filter(|latest| latest.number == number) else { return UNCHANGED };
        match step {
            ReleaseStep::Finish if release.awaits_tasks() => self.finish_release(at, key),
            ReleaseStep::Fail(failure) if release.failure.is_none() && release.awaits_tasks() => {
                let job = key.sibling(&failure.job);
                let has_new_version = |name: &String| {
                    let earlier = stack.last_done().and_then(|done| done.jobs.get(name));
                    self.jobs.get(&key.sibling(name)).is_some_and(|record| {
                        record.runs_once() || earlier.is_none_or(|earlier| earlier.version != record.version)
                    })
                };
                // Going back cannot help if jobs were only scaled, restarted or stopped.
                let rolls_back = release.changed.iter().any(has_new_version)
                    && self.jobs.get(&job).is_some_and(|record| {
                        !record.stopped && record.job().is_ok_and(|job| job.update.rollback)
                    });
                self.fail_release(at, &job, failure.clone(), rolls_back);
            }
            ReleaseStep::Return { handled }
                if release.open_rollback().is_some_and(|rollback| rollback.outcomes.len() == *handled) =>
            {
                self.return_next_jobs(at, key)
            }
            _ => return UNCHANGED,
        }
        CHANGED
    }

    /// Marks the latest release as done, and stops the jobs that it removes.
    pub(super) fn finish_release(&mut self, at: &Context<'_>, key: &StackKey) {
        let Some(release) = self.latest_release_mut(key) else { return };
        release.end(ReleaseState::Done, at.ms);
        release.failure = None;
        let removed = release.removed.clone();
        release.jobs.retain(|name, _| !removed.contains(name));
        for name in removed {
            // The job may have been deleted since.
            let _ = self.prune_job(at, &key.sibling(&name));
        }
    }

    /// Fails the latest release of a job's stack, if that release has changed the job. Returns whether it has.
    pub(crate) fn fail_release(
        &mut self,
        at: &Context<'_>,
        job: &JobKey,
        failure: Failure,
        rolls_back: bool,
    ) -> bool {
        let Some(key) = self.stack_of(job) else { return false };
        let Some(stack) = self.stacks.get(&key).cloned() else { return false };
        let Some(latest) = stack.latest().filter(|it| it.awaits_tasks() && it.changed.contains(&job.name))
        else {
            return false;
        };
        let rolls_back = rolls_back && !self.is_being_stopped(&key);
        let rollback = stack.last_done().filter(|_| rolls_back).map(|target| {
            let differs = |name: &&String| {
                let present = self.jobs.get(&key.sibling(name)).filter(|record| !record.pruned);
                let wanted = target.jobs.get(*name).map(|job| job.definition.clone());
                present.map(|record| record.definition_hash()) != wanted
            };
            let different = latest.jobs.keys().chain(target.jobs.keys()).filter(differs);
            let waiting = different.chain(&latest.changed).cloned().collect();
            Rollback { to: target.number, waiting, ..Rollback::default() }
        });

        let Some(release) = self.latest_release_mut(&key) else { return false };
        release.failure = Some(Failure { cause: failure.cause.bounded(), ..failure });
        if rollback.is_none() {
            release.end(ReleaseState::Failed, at.ms);
            return true;
        }
        release.state = ReleaseState::Running;
        release.ended_ms = None;
        release.rollback = rollback;
        self.return_next_jobs(at, &key);
        true
    }

    /// Returns the jobs that no other waiting job depends on, and those whose change is still under way. Ends the rollback
    /// if no job is left. A job that may be converting its data waits until it is ready or its update has failed.
    fn return_next_jobs(&mut self, at: &Context<'_>, key: &StackKey) {
        let Some(mut waiting) = self.waiting_jobs(key) else { return };
        if waiting.is_empty() {
            return self.end_rollback(at, key);
        }
        let record = |name: &String| self.jobs.get(&key.sibling(name)).filter(|record| !record.pruned);
        waiting.retain(|name| !record(name).is_some_and(|it| it.is_converting_data()));
        let needed: BTreeSet<String> =
            waiting.iter().filter_map(record).flat_map(|it| dependencies(it)).collect();
        let is_under_way =
            |record: &JobRecord| record.open_update().is_some() || record.queued || record.runs_once();
        // A job that the release has replaced starts last, when its successor has given up the ports and the volumes.
        let has_running_jobs = waiting.iter().any(|name| record(name).is_some());
        let is_next = |name: &&String| match record(name) {
            Some(record) => is_under_way(record) || !needed.contains(*name),
            None => !has_running_jobs,
        };
        let mut next: Vec<String> = waiting.iter().filter(is_next).cloned().collect();
        if next.is_empty() {
            // Job files may have a cycle in `depends_on`.
            next.extend(waiting);
        }
        self.return_jobs(at, key, next);
    }

    /// Ends a rollback that is in progress, because a new release begins. The jobs that the new release leaves alone must
    /// not stay on the failed one. Returns the jobs whose change the new release takes over, and must therefore wait for.
    pub(super) fn complete_rollback_at_once(
        &mut self,
        at: &Context<'_>,
        key: &StackKey,
        submitted: Option<&Submissions>,
        changed: &BTreeSet<JobKey>,
    ) -> BTreeSet<String> {
        let Some(mut waiting) = self.waiting_jobs(key) else { return BTreeSet::new() };
        let failed = self.stacks.get(key).and_then(|stack| stack.latest());
        let mut taken_over = BTreeSet::new();
        let submitted = submitted.into_iter().flat_map(|new| &new.jobs).map(|new| &new.job);
        for job in submitted.chain(changed) {
            if waiting.remove(&job.name) && failed.is_some_and(|failed| failed.changed.contains(&job.name)) {
                taken_over.insert(job.name.clone());
            }
        }
        self.return_jobs(at, key, waiting.into_iter().collect());
        self.end_rollback(at, key);
        taken_over
    }

    /// Returns `None` unless a rollback is in progress.
    fn waiting_jobs(&self, key: &StackKey) -> Option<BTreeSet<String>> {
        Some(self.stacks.get(key)?.latest()?.open_rollback()?.waiting.clone())
    }

    fn end_rollback(&mut self, at: &Context<'_>, key: &StackKey) {
        if let Some(release) = self.latest_release_mut(key) {
            release.end(ReleaseState::RolledBack, at.ms);
        }
    }

    fn return_jobs(&mut self, at: &Context<'_>, key: &StackKey, names: Vec<String>) {
        for (part, name) in (FIRST_RETURNING_PART..).zip(names) {
            let outcome = self.return_job(&Context { part, ..*at }, key, &name);
            if let Some(rollback) = self.latest_release_mut(key).and_then(|it| it.rollback.as_mut()) {
                rollback.waiting.remove(&name);
                rollback.outcomes.insert(name, outcome.unwrap_or(Outcome::Rejected));
                rollback.progress_ms = at.ms;
            }
        }
    }

    /// Returns `None` if the job cannot get its earlier definition.
    fn return_job(&mut self, at: &Context<'_>, key: &StackKey, name: &str) -> Option<Outcome> {
        let stack = self.stacks.get(key)?.clone();
        let target = stack.last_done()?;
        let cause = UpdateCause::OtherJob { job: stack.latest()?.failure.as_ref()?.job.clone() };
        let job = key.sibling(name);
        let present = self.jobs.get(&job).cloned();

        if let Some(step) = present.as_ref().filter(|record| record.runs_once()) {
            // The step has not begun if it is queued, and cannot succeed if it needs a service that is being stopped.
            let needs_added_job = dependencies(step).iter().any(|other| {
                !target.jobs.contains_key(other)
                    && !self.jobs.get(&key.sibling(other)).is_some_and(|it| it.runs_once())
            });
            if !step.is_ended() && (step.queued || needs_added_job) {
                return self.stop(at, &job, None).ok().map(|_| Outcome::Stopped);
            }
            return Some(if step.stopped { Outcome::Stopped } else { Outcome::StepRan });
        }
        for (old, new) in self.renames_with_new_images(key, &stack, target) {
            if name == old {
                return Some(Outcome::Stopped);
            } else if name == new {
                return Some(Outcome::KeptImage);
            }
        }
        let Some(released) = target.jobs.get(name) else {
            return self.prune_job(at, &job).ok().map(|_| Outcome::Stopped);
        };
        if present.as_ref().is_some_and(|record| record.is_converting_data()) {
            return Some(Outcome::KeptImage);
        }
        let definition = stack.definition(target, name)?;
        if let Some(version) =
            self.version_to_keep(&job, released.version, &definition.document, &definition.images)
        {
            // An update to that version continues.
            if let Some(record) = self.job_mut(&job).filter(|record| record.version != version) {
                record.return_to(version, at, &cause);
            }
            return Some(Outcome::KeptImage);
        }
        if let Some(present) = &present {
            self.return_to_version(at, &job, present, released.version, definition, &cause)?;
            if present.stopped && !present.pruned {
                // A user has stopped the job, so it stays stopped.
                return Some(Outcome::Returned);
            }
        }
        self.submit_definition(at, &job, definition).then_some(Outcome::Returned)
    }

    /// Finds the data services that were renamed and given a new image since `target`, and have been ready since. Returns the old
    /// and the new name of each. The old job must not get its volumes back (PROTOCOL no-downgrade).
    pub fn renames_with_new_images(
        &self,
        key: &StackKey,
        stack: &Stack,
        target: &Release,
    ) -> Vec<(String, String)> {
        let mut renames = Vec::new();
        for (added, record) in self.members(key).filter(|(job, _)| !target.jobs.contains_key(&job.name)) {
            let Some(new) = record.job().ok().filter(|_| record.ready_version.is_some()) else { continue };
            let volumes: BTreeSet<&str> = new.task.container.stack_volumes().collect();
            for name in target.jobs.keys().filter(|name| self.stack_of(&key.sibling(name)).is_none()) {
                let Some(definition) = stack.definition(target, name) else { continue };
                let Ok(old) = definition.document.job() else { continue };
                if old.task.container.stack_volumes().any(|volume| volumes.contains(volume))
                    && !has_same_image(&old, &definition.images, &new, &record.images)
                    && self.is_data_service(added, &new)
                {
                    renames.push((name.clone(), added.name.clone()));
                }
            }
        }
        renames
    }

    /// Takes the tasks of a job back to a version without an update, if the job still has that version. Returns `None` if other
    /// jobs have taken the quota that the version needs.
    fn return_to_version(
        &mut self,
        at: &Context<'_>,
        job: &JobKey,
        present: &JobRecord,
        version: Version,
        definition: &Definition,
        cause: &UpdateCause,
    ) -> Option<()> {
        let is_same = |known: &VersionRecord| {
            known.images == definition.images
                && known.document.load().is_same_version(&definition.document.load())
        };
        if present.version_record(version).is_some_and(is_same) {
            let mut record = present.clone();
            record.return_to(version, at, cause);
            self.check_rollback(&[(job, &record)]).ok()?;
            *self.job_mut(job)? = record;
        }
        Some(())
    }

    /// Restores the settings of a job, or creates it again. Returns whether the cell has accepted the definition.
    fn submit_definition(&mut self, at: &Context<'_>, job: &JobKey, definition: &Definition) -> bool {
        let mut document = definition.document.value();
        // A submission without a count would keep the present count.
        if let Ok(earlier) = definition.document.job()
            && earlier.kind != Kind::System
            && !StoredJob::new(&document).has_count()
        {
            set_count(&mut document, earlier.count);
        }
        let submission = Submission {
            job: job.clone(),
            document,
            images: definition.images.clone(),
            expect: Expect::Any,
            origin: self.jobs.get(job).and_then(|record| record.origin().cloned()),
        };
        let new = Submissions { jobs: vec![submission], again: true, force: true, ..Submissions::default() };
        if self.within_quota(&[job], |ledger| ledger.submit_all(at, &new)).is_err() {
            return false;
        }
        self.inherit_node(at, job);
        // The job has run with this definition before, so it waits for no step.
        if let Some(record) = self.job_mut(job) {
            record.queued = false;
            if let Some(update) = record.update.as_mut().filter(|update| update.state == UpdateState::Queued)
            {
                update.state = UpdateState::Moving;
            }
        }
        true
    }
}
