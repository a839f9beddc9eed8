//! The job list for users.

use std::collections::BTreeMap;

use api::documents::{
    job::{JobState, JobSummary},
    task::Condition,
};
use ledger::UpdateState;
use model::{
    change::Change,
    ids::JobKey,
    job::{Band, Kind, stack::STACK_LABEL},
    obstacle::{Infeasible, Obstacle},
    task::{Report, State},
    util::text::truncate,
};
use placement::{intent::DesiredJob, plan::system};

use super::{
    Active, PlacerCore,
    status::{
        addresses::cell_addresses,
        condition,
        rows::{MAX_REASON_BYTES, TaskRow},
    },
};
use crate::text::rfc3339;

/// The maximum number of reasons listed for why a system job skips nodes.
const MAX_EXCLUDED: usize = 5;

impl PlacerCore {
    /// Returns a summary of every job. The list is empty if this node is not the placer.
    pub fn jobs(&self) -> Vec<JobSummary> {
        let Some(active) = &self.active else { return Vec::new() };
        let mut rows: BTreeMap<JobKey, Vec<TaskRow>> = BTreeMap::new();
        for row in active.task_rows(None) {
            rows.entry(row.job.clone()).or_default().push(row);
        }
        let none = Vec::new();
        let jobs = active.intent.jobs.values();
        jobs.map(|wanted| active.job_row(wanted, rows.get(&wanted.key).unwrap_or(&none))).collect()
    }

    /// Returns the summary of a job, or `None` if it does not exist or this node is not the placer.
    pub fn job(&self, job: &JobKey) -> Option<JobSummary> {
        let active = self.active.as_ref()?;
        Some(active.job_row(active.intent.jobs.get(job)?, &active.task_rows(Some(job))))
    }
}

/// Whether a copy that has not ended has yet to get its job's version.
pub(super) fn is_outdated(wanted: &DesiredJob, copy: &Report) -> bool {
    !copy.state.is_final() && wanted.change(copy.version, copy.key.index) != Change::None
}

impl Active {
    pub(super) fn job_row(&self, wanted: &DesiredJob, rows: &[TaskRow]) -> JobSummary {
        let own = || rows.iter().filter(|r| r.key.uid == wanted.uid());
        let waits = |r: &&TaskRow| matches!(r.state, State::Pending | State::Unknown | State::Lost);
        let (state, reason) = self.job_state(wanted, rows);
        let reason = reason.or_else(|| wanted.record.gang_retry_text());
        let job = wanted.job.as_ref().ok();
        let published = job.filter(|_| !wanted.record.is_ended()).map(|job| wanted.record.published(job));
        // A run of a schedule has no name or port of its own.
        let reachable = job.filter(|_| !wanted.record.is_ended() && wanted.record.run.is_none());
        let urls = reachable.map(|job| self.urls(job, published.as_deref().unwrap_or_default()));
        let is_ready =
            |row: &&TaskRow| row.report.as_ref().is_some_and(|copy| condition::is_ready(row.condition, copy));
        let reports = own().filter_map(|row| row.report.as_ref());
        let is_worker = reports.clone().map(|report| report.ignores_ports).min() == Some(true);
        let stack =
            wanted.record.stored().stack().and_then(|name| self.ledger.stacks.get(&wanted.key.sibling(name)));
        let refused_backup =
            self.view.refused_backup(&self.ledger, &wanted.key).filter(|_| !wanted.record.stopped);
        JobSummary {
            name: wanted.key.name.clone(),
            owner: wanted.key.owner.clone(),
            uid: Some(wanted.uid()),
            version: wanted.record.version.number,
            band: job.map_or(Band::Batch, |j| j.band).into(),
            priority: job.map_or(0, |j| j.priority),
            kind: job.map_or(Kind::Service, |j| j.kind).into(),
            count: wanted.record.last_count(),
            running: own().filter(|r| r.shown_state() == State::Running).count() as u32,
            pending: own().filter(waits).filter(|r| r.is_wanted_by(wanted)).map(|row| 1 + row.unlisted).sum(),
            ready: own().filter(is_ready).filter(|row| row.is_wanted_by(wanted)).count() as u32,
            restarts: reports.map(Report::all_restarts).fold(0, u32::saturating_add),
            image: job.map(|job| job.task.image.clone()).unwrap_or_default(),
            urls: urls.unwrap_or_default(),
            cell_addresses: reachable
                .filter(|_| !is_worker)
                .map(|job| cell_addresses(job))
                .unwrap_or_default(),
            stack: job.and_then(|job| job.labels.get(STACK_LABEL).cloned()),
            copy_of: stack.and_then(|stack| stack.copy.as_ref()).map(|copy| copy.original.clone()),
            is_preview: stack
                .and_then(|stack| stack.copy.as_ref())
                .is_some_and(|copy| copy.preview.is_some()),
            release: stack.and_then(|stack| stack.current()).map(|release| release.number),
            failed_release: stack.and_then(|stack| stack.failed_release()).map(|release| release.number),
            stopped: wanted.record.stopped_tasks().count() as u32,
            pruned: wanted.record.pruned,
            state: state.into(),
            reason,
            labels: job.map(|j| j.labels.clone()).unwrap_or_default(),
            published: published.iter().flatten().map(|port| port.mapping()).collect(),
            excluded: self.excluded(wanted),
            backup_problem: refused_backup.map(|finding| format!("{}; {}", finding.cause, finding.hint)),
            created: rfc3339(wanted.record.created_ms),
            changed: rfc3339(wanted.record.changed_ms),
        }
    }

    fn excluded(&self, wanted: &DesiredJob) -> Vec<String> {
        let all = system::excluded(wanted, &self.view);
        all.iter().take(MAX_EXCLUDED).map(|why| truncate(why.text(), MAX_REASON_BYTES)).collect()
    }

    /// Why a system job is active on no node, and will not be soon.
    pub(super) fn lacks_nodes(&self, wanted: &DesiredJob) -> Option<String> {
        let is_empty = wanted.is_system() && wanted.record.nodes.active() == 0;
        (is_empty && system::open_changes(wanted, &self.intent, &self.view).is_empty())
            .then(|| format!("no node fits: {}", self.excluded(wanted).join("; ")))
    }

    fn job_state(&self, wanted: &DesiredJob, rows: &[TaskRow]) -> (JobState, Option<String>) {
        let record = &wanted.record;
        if let Err(why) = &wanted.job {
            let state = if record.stopped { JobState::Stopped } else { JobState::Blocked };
            return (state, Some(why.to_string()));
        }
        if record.is_finished() {
            return match record.failure_text() {
                None => (JobState::Succeeded, None),
                why => (JobState::Failed, why),
            };
        }
        if record.stopped {
            return (JobState::Stopped, None);
        }
        if let Some((state, reason)) = self.schedule_state(wanted) {
            return (state, Some(reason));
        }
        if let Some(why) = self.lacks_nodes(wanted) {
            return (JobState::Blocked, Some(why));
        }
        let own = || rows.iter().filter(|row| row.is_wanted_by(wanted));
        let first = |condition: Condition| own().find(|row| row.condition == condition);
        let outdated = own().find(|row| row.report.as_ref().is_some_and(|copy| is_outdated(wanted, copy)));
        if let (Some(update), Ok(job)) = (record.open_update(), &wanted.job) {
            let state = match update.state {
                // The update will not replace these tasks, so their failures are the more urgent news.
                UpdateState::Paused | UpdateState::Halted if first(Condition::Failing).is_some() => {
                    JobState::Failing
                }
                UpdateState::Paused => JobState::Paused,
                UpdateState::Halted => JobState::Halted,
                UpdateState::Queued | UpdateState::Moving | UpdateState::Done | UpdateState::Back => {
                    JobState::Updating
                }
            };
            return (state, Some(self.update_text(wanted, job, update, rows)));
        }
        if let Some(row) = outdated {
            return (JobState::Updating, row.reason.clone());
        }
        if let Some(row) = first(Condition::Failing) {
            let exit = row.exit.as_ref().map(ToString::to_string);
            return (JobState::Failing, row.reason.clone().or(exit));
        }
        let mut waiting = own().filter_map(|row| self.plan.pending.get(&row.key));
        let Some(pending) = waiting.find(|pending| !pending.is_held_back()) else {
            if own().next().is_some() && own().all(|row| row.stays_finished(wanted)) {
                let crashed = first(Condition::Failed);
                return crashed
                    .map_or((JobState::Finished, None), |row| (JobState::Failing, row.reason.clone()));
            }
            if let Some(row) = first(Condition::Unhealthy) {
                return (JobState::Unhealthy, row.reason.clone());
            }
            if first(Condition::Running).is_some() {
                return (JobState::Running, None);
            }
            if let Some(row) = first(Condition::Starting).or_else(|| first(Condition::Stopping)) {
                return (JobState::Starting, row.reason.clone());
            }
            if let Some(row) = first(Condition::Sleeping) {
                return (JobState::Sleeping, row.reason.clone());
            }
            let mut absent =
                [Condition::Unknown, Condition::Lost, Condition::Failed, Condition::Pending].into_iter();
            return match absent.find_map(first) {
                Some(row) => (JobState::Waiting, row.reason.clone()),
                None => (JobState::Running, None),
            };
        };
        let reason = pending.obstacles.first().map(|o| o.text());
        let lacks_data = |o: &Obstacle| matches!(o.reason, Infeasible::VolumeUnavailable(_));
        let for_good = pending.obstacles.iter().all(|o| o.reason.is_permanent() || lacks_data(o));
        (if for_good { JobState::Blocked } else { JobState::Waiting }, reason)
    }
}
