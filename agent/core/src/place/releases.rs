//! Watches the tasks of each open release, and proposes its next step (PROTOCOL whole-release).
//!
//! An update judges its own tasks. This stage judges what no update covers: added services, steps, and services whose update
//! has completed while the rest of the release has not.

use ledger::{
    Command, UpdateCause, UpdateState,
    stacks::{Failure, Outcome, Release, ReleaseStep, Rollback, StackKey, dependencies},
};
use model::{
    job::{quantity::format_duration, stack::Condition},
    time::Now,
};
use placement::intent::DesiredJob;

use super::{Active, PlacerAction, RolloutStatus};

/// The shortest time between two reviews, each of which reads all tasks of the open releases.
const REVIEW_INTERVAL_MS: u64 = 100;
/// An open release is also reviewed this often without news, which checks its deadlines and repeats a lost proposal.
const IDLE_INTERVAL_MS: u64 = 1_000;
/// How long a rollback waits for a job before the job's dependencies return too. It may need them to become ready.
const RETURN_TIMEOUT_MS: u64 = 30_000;

/// When the releases are reviewed. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct ReleaseReviews {
    last_ms: u64,
    pub(super) due_ms: Option<u64>,
}

impl Active {
    pub(super) fn review_releases(&mut self, now: Now, has_news: bool) {
        if has_news && !self.ledger.stacks.is_empty() {
            self.releases.due_ms = Some(self.releases.last_ms + REVIEW_INTERVAL_MS);
        }
        if self.releases.due_ms.take_if(|due_ms| *due_ms <= now.mono_ms).is_none() {
            return;
        }
        self.releases.last_ms = now.mono_ms;
        for (key, stack) in &self.ledger.clone().stacks {
            let Some(release) = stack.latest() else { continue };
            // Until all nodes have reported, tasks seem to be missing.
            let step = match release.open_rollback() {
                _ if !self.planner.all_reported() => None,
                Some(rollback) => self.next_return(key, rollback, now),
                None if release.awaits_tasks() => self.verdict(key, release, now),
                None => None,
            };
            if step.is_some() || release.ended_ms.is_none() {
                self.releases.due_ms = Some(now.mono_ms + IDLE_INTERVAL_MS);
            }
            if let Some(step) = step {
                let command = Command::StepRelease { stack: key.clone(), release: release.number, step };
                self.out.push(PlacerAction::Propose(command));
            }
        }
    }

    /// Returns the step that ends or fails a release, or `None` while it must wait.
    fn verdict(&self, key: &StackKey, release: &Release, now: Now) -> Option<ReleaseStep> {
        let mut waiting = Vec::new();
        for name in &release.changed {
            let wanted = self.intent.jobs.get(&key.sibling(name))?;
            let has_gone_back = release.jobs.get(name).is_some_and(|job| wanted.record.version < job.version);
            match self.status_of(wanted) {
                _ if has_gone_back => return None,
                // A job without tasks cannot try its new version, and must not hold up the others.
                _ if wanted.record.count() == 0 && !wanted.is_system() => {}
                RolloutStatus::Complete => {}
                RolloutStatus::InProgress(why) => waiting.push((&**wanted, why)),
                // The job only waits for a step that has failed, and that step is to blame.
                RolloutStatus::Failed(why) if self.waits_for_failed_job(wanted, release) => {
                    waiting.push((&**wanted, why))
                }
                RolloutStatus::Failed(why) => return fail(release, wanted, why),
            }
        }
        if waiting.is_empty() {
            return Some(ReleaseStep::Finish);
        }
        if let Some((ended, why)) =
            waiting.iter().find_map(|(wanted, _)| self.ended_dependency(wanted, release))
        {
            return fail(release, ended, why);
        }
        let is_waiting = |name: &String| waiting.iter().any(|(other, _)| other.key.name == *name);
        let is_at_work = waiting.iter().any(|(wanted, _)| {
            wanted.record.open_update().is_some_and(|update| update.state != UpdateState::Queued)
                || wanted.record.is_batch() && !wanted.record.queued
        });
        let (late, why) = waiting.iter().find(|(wanted, _)| {
            let record = &wanted.record;
            let was_ready = record.version_record(record.version).is_some_and(|version| version.passed);
            // An update has its own deadline, and a step may take as long as it needs. Meanwhile, a service that was ready may
            // be down for a moment.
            let is_excused = record.open_update().is_some()
                || record.is_batch()
                || was_ready && is_at_work
                || dependencies(record).iter().any(is_waiting);
            !is_excused && self.is_overdue(self.last_progress_ms(key, release), deadline_ms(wanted), now)
        })?;
        fail(release, late, format!("not ready after {}: {why}", format_duration(deadline_ms(late))))
    }

    fn waits_for_failed_job(&self, wanted: &DesiredJob, release: &Release) -> bool {
        self.intent.failed_predecessor(wanted).is_some()
            && wanted.record.stored().after().any(|name| release.changed.contains(name))
    }

    /// Finds a service of the release that `wanted` waits for in vain, because it has crashed or ended before it was ready.
    fn ended_dependency(&self, wanted: &DesiredJob, release: &Release) -> Option<(&DesiredJob, String)> {
        let depends_on = &wanted.job.as_ref().ok()?.task.container.depends_on;
        depends_on.iter().filter(|(name, _)| release.changed.contains(*name)).find_map(|(name, condition)| {
            let other = &**self.intent.jobs.get(&wanted.key.sibling(name))?;
            let rows = self.task_rows(Some(&other.key));
            let reasons = rows.iter().filter(|row| row.is_wanted_by(other)).map(|row| {
                let report = row.report.as_ref().filter(|_| row.stays_finished(other))?;
                report.reason.as_ref().filter(|_| *condition > Condition::Started)
            });
            let why = reasons.collect::<Option<Vec<_>>>()?.pop()?;
            Some((other, format!("{why}, but {} waits until it {condition}", wanted.key.name)))
        })
    }

    /// When the release began, or when one of its updates or steps last ended.
    fn last_progress_ms(&self, key: &StackKey, release: &Release) -> u64 {
        let records = release.changed.iter().filter_map(|name| self.ledger.jobs.get(&key.sibling(name)));
        let ends = records.map(|record| match &record.update {
            Some(update) => update.ended_ms.unwrap_or_default().max(record.changed_ms),
            None => record.changed_ms,
        });
        ends.fold(release.at_ms, u64::max)
    }

    /// Whether a wait that began at a wall time has taken too long. The time without a placer and a freeze do not count.
    pub(super) fn is_overdue(&self, since_ms: u64, limit_ms: u64, now: Now) -> bool {
        let since_ms = since_ms.max(self.ledger.thawed_ms);
        self.ledger.freeze.is_none()
            && now.wall_ms >= since_ms.saturating_add(limit_ms)
            && now.mono_ms >= self.takeover.since_ms.saturating_add(limit_ms)
    }

    /// Continues a rollback once the jobs that it has handled have settled.
    fn next_return(&self, key: &StackKey, rollback: &Rollback, now: Now) -> Option<ReleaseStep> {
        let is_settling = |(name, outcome): (&String, &Outcome)| {
            let Some(wanted) = self.intent.jobs.get(&key.sibling(name)) else { return false };
            let limit_ms = if rollback.waiting.is_empty() { deadline_ms(wanted) } else { RETURN_TIMEOUT_MS };
            let is_busy = match outcome {
                Outcome::Returned => matches!(self.status_of(wanted), RolloutStatus::InProgress(_)),
                Outcome::Stopped => self.copies_of(wanted) > 0,
                Outcome::KeptImage | Outcome::StepRan | Outcome::Rejected => false,
            };
            is_busy && !self.is_overdue(rollback.progress_ms, limit_ms, now)
        };
        let is_converting = |name: &String| {
            self.ledger.jobs.get(&key.sibling(name)).is_some_and(|record| record.is_converting_data())
        };
        if !rollback.waiting.is_empty() && rollback.waiting.iter().all(is_converting) {
            return None;
        }
        let has_settled = !rollback.outcomes.iter().any(is_settling);
        has_settled.then_some(ReleaseStep::Return { handled: rollback.outcomes.len() })
    }
}

/// Returns the step that fails a release, unless it has failed already.
fn fail(release: &Release, wanted: &DesiredJob, why: String) -> Option<ReleaseStep> {
    let name = wanted.key.name.clone();
    let index = wanted.record.first_failure().map(|done| done.index);
    let cause = UpdateCause::NotReady { name: name.clone(), why };
    release.failure.is_none().then_some(ReleaseStep::Fail(Failure { job: name, index, cause }))
}

fn deadline_ms(wanted: &DesiredJob) -> u64 {
    wanted.job.as_ref().map_or(0, |job| job.update.deadline_ms)
}
