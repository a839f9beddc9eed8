//! Job summaries: task counts, resource totals, the least healthy tasks, and versions.

use std::collections::BTreeMap;

use api::{
    documents::{
        OpenEnum,
        job::{HistoryItem, JobSummary},
        task::Task,
    },
    observe::summary::{CellSummary, Condition, Conditions, JobLine, Sums, VersionLine},
};
use ledger::{JobRecord, Ledger};
use model::{ids::Uid, task::Report};
use placement::view::{NodeStatus, View};

use crate::{explain::documents, place::status::census::Census};

/// The number of tasks in each condition, worst first.
pub(super) type Counts = BTreeMap<Condition, u32>;

/// A job with its tasks counted. Summing their resources costs several times as much, so that is done only for jobs that are shown.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) uid: Uid,
    pub(super) row: JobSummary,
    pub(super) counts: Counts,
    /// The condition that the job is sorted by.
    pub(super) worst: Condition,
    /// Whether any problem affects the job.
    pub(super) troubled: bool,
}

/// Adds up numbers of tasks.
pub(super) fn count(tasks: impl Iterator<Item = (Condition, u32)>) -> Counts {
    let mut counts = Counts::new();
    tasks
        .filter(|(_, count)| *count > 0)
        .for_each(|(condition, count)| *counts.entry(condition).or_default() += count);
    counts
}

pub(super) fn by_name(counts: &Counts) -> Conditions {
    counts.iter().map(|(condition, count)| (OpenEnum::Known(*condition).to_string(), *count)).collect()
}

fn add_copy(sums: &mut Sums, report: &Report) {
    sums.usage += (&report.usage).into();
    sums.reservation += (&report.reservation).into();
    sums.limit += (&report.request).into();
}

impl Tally {
    pub(super) fn new(census: &Census<'_>, row: JobSummary) -> Tally {
        let record = &census.wanted.record;
        // The census does not list the tasks of a job that is stopped, or of which only a summary is kept.
        let (succeeded, failed) =
            record.summary.as_ref().map_or((0, 0), |ended| (ended.succeeded, ended.failed));
        let listed: u32 = census.tasks.iter().map(|task| task.count).sum();
        let own = if record.schedule.is_some() { 0 } else { row.count };
        let stopped = own.saturating_sub(listed + succeeded + failed);
        let ended =
            [(Condition::Succeeded, succeeded), (Condition::Failed, failed), (Condition::Stopped, stopped)];
        let counts = count(census.tasks.iter().map(|task| (task.condition, task.count)).chain(ended));
        let worst = counts.keys().next().copied().unwrap_or(Condition::Stopped);
        // A schedule is listed before the jobs that have ended.
        let worst = if own == 0 && !record.is_ended() { worst.min(Condition::Running) } else { worst };
        Tally { uid: record.uid, row, counts, worst, troubled: false }
    }

    /// Adds the job to the cell's totals.
    pub(super) fn add_to(&self, cell: &mut CellSummary, census: &Census<'_>) {
        cell.job_counts.all += 1;
        *cell.job_counts.bands.entry(self.row.band.to_string()).or_default() += 1;
        for (condition, count) in self.counts.iter().filter(|_| !census.wanted.record.is_ended()) {
            *cell.tasks.entry(OpenEnum::Known(*condition).to_string()).or_default() += count;
        }
    }

    fn line(&self, sums: Sums) -> JobLine {
        JobLine { job: self.row.clone(), conditions: by_name(&self.counts), sums, troubled: self.troubled }
    }

    pub(super) fn line_of(&self, census: &Census<'_>) -> JobLine {
        let copies = census.tasks.iter().filter_map(|task| task.copy);
        let mut sums = Sums::default();
        copies.filter(|copy| copy.holds_resources()).for_each(|copy| add_copy(&mut sums, copy.report));
        self.line(sums)
    }
}

/// The lines of some jobs, from one pass over the keys of all tasks.
pub(super) fn lines<'a>(view: &View, jobs: impl Iterator<Item = &'a Tally> + Clone) -> Vec<JobLine> {
    let mut sums: BTreeMap<Uid, Sums> = jobs.clone().map(|job| (job.uid, Sums::default())).collect();
    for (key, report) in
        view.nodes.values().filter(|node| node.status != NodeStatus::Gone).flat_map(|node| &node.tasks)
    {
        if let Some(sums) = sums.get_mut(&key.uid).filter(|_| report.state.holds_resources()) {
            add_copy(sums, report);
        }
    }
    jobs.map(|job| job.line(sums.remove(&job.uid).unwrap_or_default())).collect()
}

/// Returns up to `most` tasks, worst first, always including the index `wanted`.
pub(super) fn worst_tasks(census: &Census<'_>, wanted: Option<u32>, most: usize) -> Vec<Task> {
    let mut tasks: Vec<_> = census.tasks.iter().collect();
    tasks.sort_by_key(|task| task.condition);
    let mut each =
        tasks.iter().flat_map(|task| (task.index..task.index + task.count).map(move |index| (*task, index)));
    let mut shown: Vec<_> = each.by_ref().take(most).collect();
    if let Some(task) = wanted.and_then(|wanted| each.find(|(_, index)| *index == wanted)) {
        shown.pop();
        shown.push(task);
    }
    shown.into_iter().map(|(task, index)| documents::task(&census.row(task, index))).collect()
}

/// Lists a job's versions, newest first.
pub(super) fn versions(record: &JobRecord, ledger: &Ledger) -> Vec<VersionLine> {
    let line = |HistoryItem { version, state, by, time, changed, .. }| VersionLine {
        version,
        state,
        by: by.map(|by| by.0),
        time,
        changed,
    };
    documents::history(record, &ledger.roster).into_iter().map(line).collect()
}
