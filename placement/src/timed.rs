//! The placer's time-driven work: starting scheduled runs, and failing batch jobs at their deadline
//! (docs/batch.md). This is not part of a plan, so forecasts start no runs.

use ledger::{BatchFailure, RunTime, SkipCause, Skipped, TimedAction, TimedStep};
use model::job::timing::{MAX_OPEN_RUNS, Missed, Overlap};

use crate::{
    intent::{DesiredJob, Intent},
    view::{NodeStatus, View},
};

/// A scheduled time is *missed* if its run has not started after this long. A placer failover takes far less
/// time.
const MISSED_AFTER_MS: u64 = 60_000;
/// Maximum number of missed runs that `missed = "all"` catches up on.
const MAX_MISSED_RUNS: usize = 1_000;
/// Maximum number of steps in one entry. The rest follow once that entry is applied.
const MAX_STEPS: usize = 100;
/// How often to re-check a step that is waiting for reports.
const REPORT_CHECK_INTERVAL_MS: u64 = 100;

/// The result of `due`. It stays valid until the ledger changes or `wake_ms` is reached.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Due {
    pub steps: Vec<TimedStep>,
    /// When to check again, in milliseconds since 1970.
    pub wake_ms: Option<u64>,
}

enum Next {
    Do(TimedAction),
    At(u64),
    AfterReports,
}

/// The steps that are due at the view's wall time. Those that have waited longest come first. None are due in a freeze.
pub fn due(intent: &Intent, view: &View) -> Due {
    let mut due = Due::default();
    if intent.freeze.is_some() {
        return due;
    }
    for wanted in intent.timed.iter().filter_map(|job| intent.jobs.get(job)) {
        let record = &wanted.record;
        let next = match record.schedule {
            Some(_) => next_for_schedule(intent, view, wanted),
            None => next_for_batch(intent, view, wanted),
        };
        let wake_ms = match next {
            None => continue,
            Some(Next::At(ms)) => ms,
            Some(Next::AfterReports) => view.wall_ms + REPORT_CHECK_INTERVAL_MS,
            Some(Next::Do(action)) => {
                let job = wanted.key.clone();
                let since_ms = record.timed_since_ms();
                due.steps.push(TimedStep {
                    job,
                    uid: record.uid,
                    revision: record.revision,
                    since_ms,
                    action,
                });
                continue;
            }
        };
        due.wake_ms = Some(due.wake_ms.map_or(wake_ms, |other| other.min(wake_ms)));
    }
    due.steps.sort_by_key(|step| step.since_ms);
    due.steps.truncate(MAX_STEPS);
    due
}

fn next_for_batch(intent: &Intent, view: &View, wanted: &DesiredJob) -> Option<Next> {
    let job = wanted.job.as_ref().ok()?;
    let record = &wanted.record;
    if record.queued {
        let reason = BatchFailure::Predecessor(intent.failed_predecessor(wanted)?);
        return Some(Next::Do(TimedAction::Fail { reason }));
    }
    let deadline_ms = job.timing.deadline_ms?;
    let end_ms = record.timed_since_ms().saturating_add(deadline_ms);
    Some(if view.wall_ms < end_ms {
        Next::At(end_ms)
    } else if may_have_ended(view, wanted) {
        Next::AfterReports
    } else {
        let reason = BatchFailure::Deadline { deadline_ms };
        Next::Do(TimedAction::Fail { reason })
    })
}

fn next_for_schedule(intent: &Intent, view: &View, wanted: &DesiredJob) -> Option<Next> {
    let schedule = wanted.schedule()?;
    let next_ms = wanted.next_run_ms?;
    let now_ms = view.wall_ms;
    if now_ms < next_ms {
        return Some(Next::At(next_ms));
    }
    let open: Vec<&DesiredJob> = intent.runs(&wanted.key).filter(|run| !run.record.is_ended()).collect();
    if open.len() >= if schedule.overlap == Overlap::Wait { 1 } else { MAX_OPEN_RUNS } {
        return None;
    }
    let calendar = schedule.calendar()?;
    let skip = |last_ms, reason| Next::Do(TimedAction::Skip(Skipped { first_ms: next_ms, last_ms, reason }));
    let thawed_ms = intent.thawed_ms.min(now_ms);
    if now_ms - next_ms > MISSED_AFTER_MS || next_ms <= thawed_ms {
        let (kept, until_ms) = match schedule.missed {
            Missed::Last => (1, now_ms),
            Missed::All => (MAX_MISSED_RUNS, now_ms),
            Missed::Skip => (0, now_ms.saturating_sub(MISSED_AFTER_MS).max(thawed_ms)),
        };
        let times = calendar.last(kept + 1, wanted.record.timed_since_ms(), until_ms);
        if times.len() > kept {
            let reason = match next_ms <= thawed_ms {
                true => SkipCause::Frozen,
                false => SkipCause::Missed,
            };
            return Some(skip(times[0], reason));
        }
    }
    let run = Next::Do(TimedAction::Run(RunTime { ms: next_ms, local: calendar.format(next_ms) }));
    let newest = intent.runs(&wanted.key).max_by_key(|run| run.uid());
    Some(match (schedule.overlap, open.first()) {
        (Overlap::Allow, _) => run,
        (_, None) if newest.is_some_and(|run| is_stopping(view, run)) => Next::AfterReports,
        (_, None) => run,
        (_, Some(open)) if may_have_ended(view, open) => Next::AfterReports,
        (Overlap::Replace, _) => Next::Do(TimedAction::StopRuns),
        (_, Some(open)) => skip(next_ms, SkipCause::Overlap { run: open.key.name.clone() }),
    })
}

/// A run that keeps later runs of its schedule from starting.
#[derive(Debug, Clone, Copy)]
pub struct BlockingRun<'a> {
    /// The oldest run that has not ended.
    pub run: &'a DesiredJob,
    /// The first scheduled time that was missed, in milliseconds since 1970.
    pub since_ms: u64,
    /// How many scheduled times were missed, capped at `MAX_COUNTED_MISSES`.
    pub missed: usize,
}

/// Counting stops here, because each time has to be computed.
pub const MAX_COUNTED_MISSES: usize = 1_000;

/// The run that blocks the schedule of a job at `now_ms`, if at least one time has passed without a run because of it.
pub fn blocking_run<'a>(intent: &'a Intent, wanted: &'a DesiredJob, now_ms: u64) -> Option<BlockingRun<'a>> {
    let schedule = wanted.schedule()?;
    let state = wanted.record.schedule.as_ref()?;
    let open: Vec<&DesiredJob> = intent.runs(&wanted.key).filter(|run| !run.record.is_ended()).collect();
    let is_blocked = match schedule.overlap {
        Overlap::Wait | Overlap::Skip => !open.is_empty(),
        Overlap::Allow => open.len() >= MAX_OPEN_RUNS,
        Overlap::Replace => false,
    };
    // A pause or a freeze would hold the runs anyway.
    if !is_blocked || wanted.next_run_ms.is_none() || intent.freeze.is_some() {
        return None;
    }
    let blocked_ms = open.iter().map(|run| run.record.created_ms).max()?;
    let calendar = &schedule.calendar()?;
    let skipped = state.skipped.iter().map(|times| times.first_ms..=times.last_ms);
    let overdue = state.until_ms.saturating_add(1)..=now_ms;
    let times = skipped.chain([overdue]).flat_map(|range| {
        let first = calendar.next(range.start().saturating_sub(1).max(blocked_ms));
        std::iter::successors(first, |ms| calendar.next(*ms)).take_while(move |ms| ms <= range.end())
    });
    let mut times = times.take(MAX_COUNTED_MISSES);
    let since_ms = times.next()?;
    let run = open.into_iter().min_by_key(|run| run.uid())?;
    Some(BlockingRun { run, since_ms, missed: 1 + times.count() })
}

/// Whether the job may have ended although the ledger does not say so yet.
fn may_have_ended(view: &View, job: &DesiredJob) -> bool {
    !view.all_reported()
        || job.indexes().next().is_some()
            && job.indexes().all(|index| view.completing.contains(&job.task(index)))
}

/// Whether a job that was stopped, or failed by the placer, may still have a container.
fn is_stopping(view: &View, job: &DesiredJob) -> bool {
    let keys = || job.task(0)..=job.task(u32::MAX);
    (job.record.stopped || job.record.failure.is_some())
        && view.nodes.values().filter(|node| node.status != NodeStatus::Gone).any(|node| {
            node.status == NodeStatus::NotReported
                || node.offers.range(keys()).next().is_some()
                || node.tasks.range(keys()).any(|(_, copy)| copy.state.holds_resources())
        })
}
