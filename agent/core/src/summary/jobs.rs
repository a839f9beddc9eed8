//! A job with its tasks counted and summed, its worst tasks, and its versions.

use std::collections::BTreeMap;

use placement::{
    ledger::{JobRecord, Ledger},
    task::Report,
};
use wire::{
    documents::{OpenEnum, job::HistoryItem},
    summary::{CellSummary, Condition, Conditions, JobLine, Sums, TaskLine, VersionLine},
};

use crate::{
    api,
    place::{JobRow, census::Census},
};

/// Adds up numbers of tasks. Also returns the worst condition.
pub(super) fn count(tasks: impl Iterator<Item = (Condition, u32)>) -> (Condition, Conditions) {
    let mut counts: BTreeMap<Condition, u32> = BTreeMap::new();
    tasks
        .filter(|(_, count)| *count > 0)
        .for_each(|(condition, count)| *counts.entry(condition).or_default() += count);
    let worst = counts.keys().next().copied().unwrap_or(Condition::Stopped);
    (
        worst,
        counts
            .into_iter()
            .map(|(condition, count)| (OpenEnum::Known(condition).to_string(), count))
            .collect(),
    )
}

fn add_tasks(sums: &mut Sums, census: &Census<'_>, selects: impl Fn(&Report) -> bool) {
    let copies = census.tasks.iter().filter_map(|task| task.copy);
    for copy in copies.filter(|copy| copy.holds_resources() && selects(copy.report)) {
        sums.usage += (&copy.report.usage).into();
        sums.reservation += (&copy.report.reservation).into();
        sums.limit += (&copy.report.limit).into();
    }
}

/// Also returns the condition of its worst task.
pub(super) fn line(census: &Census<'_>, row: &JobRow) -> (Condition, JobLine) {
    let mut sums = Sums::default();
    add_tasks(&mut sums, census, |_| true);
    // The census does not list the tasks of a job that is stopped, or of which only a summary is kept.
    let (succeeded, failed) =
        census.wanted.record.summary.as_ref().map_or((0, 0), |ended| (ended.succeeded, ended.failed));
    let listed: u32 = census.tasks.iter().map(|task| task.count).sum();
    let own = if census.wanted.record.schedule.is_some() { 0 } else { row.count };
    let stopped = own.saturating_sub(listed + succeeded + failed);
    let ended =
        [(Condition::Succeeded, succeeded), (Condition::Failed, failed), (Condition::Stopped, stopped)];
    let (worst, conditions) =
        count(census.tasks.iter().map(|task| (task.condition, task.count)).chain(ended));
    // A schedule is listed before the jobs that have ended.
    let worst =
        if own == 0 && !census.wanted.record.is_ended() { worst.min(Condition::Running) } else { worst };
    (worst, JobLine { job: api::job(row), conditions, sums, troubled: false })
}

/// Adds a job to the totals of the cell.
pub(super) fn add(cell: &mut CellSummary, line: &JobLine, census: &Census<'_>) {
    cell.job_counts.all += 1;
    *cell.job_counts.bands.entry(line.job.band.to_string()).or_default() += 1;
    // The report of an alloc includes its tasks.
    add_tasks(&mut cell.sums, census, |report| report.alloc.is_none());
    for (condition, count) in line.conditions.iter().filter(|_| !census.wanted.record.is_ended()) {
        *cell.tasks.entry(condition.clone()).or_default() += count;
    }
}

/// At most `most` tasks, worst first. The one with the index `wanted` is among them.
pub(super) fn worst_tasks(census: &Census<'_>, wanted: Option<u32>, most: usize) -> Vec<TaskLine> {
    let mut tasks: Vec<_> = census.tasks.iter().collect();
    tasks.sort_by_key(|task| task.condition);
    let mut each =
        tasks.iter().flat_map(|task| (task.index..task.index + task.count).map(move |index| (*task, index)));
    let mut shown: Vec<_> = each.by_ref().take(most).collect();
    if let Some(task) = wanted.and_then(|wanted| each.find(|(_, index)| *index == wanted)) {
        shown.pop();
        shown.push(task);
    }
    let shown = shown.into_iter();
    shown
        .map(|(task, index)| TaskLine {
            task: api::task(&census.row(task, index)),
            condition: task.condition.into(),
        })
        .collect()
}

/// Newest first.
pub(super) fn versions(record: &JobRecord, ledger: &Ledger) -> Vec<VersionLine> {
    let line = |HistoryItem { version, state, by, time, changed, .. }| VersionLine {
        version,
        state,
        by: by.map(|by| by.0),
        time,
        changed,
    };
    api::history(record, &ledger.roster).into_iter().map(line).collect()
}
