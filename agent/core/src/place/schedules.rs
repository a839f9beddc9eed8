//! Proposes the steps of schedules and deadlines (`placement::timed`), and describes schedules for users.

use api::documents::{
    job::JobState,
    schedule::{JobSchedule, ScheduledRun, SkippedTimes},
};
use ledger::{Command, Skipped, TimedStep};
use model::{ids::JobKey, job::timing::Overlap, time::Now};
use placement::{intent::DesiredJob, timed};

use super::{Active, PlacerAction, PlacerCore, timeouts::PROPOSAL_RETRY_INTERVAL_MS, timers::Timer};

/// The wall clock can jump, so it is checked at least this often while a deadline is pending.
pub(super) const CLOCK_CHECK_INTERVAL_MS: u64 = 10_000;

/// The timer state for schedules and deadlines. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    /// When to look for steps. Each change of the ledger sets it to 0.
    pub(super) wake_ms: Option<u64>,
    /// The last proposal, and when to repeat it.
    sent: Vec<TimedStep>,
    again_ms: u64,
}

impl Active {
    pub(super) fn propose_timed(&mut self, now: Now) {
        if !self.has_expired(Timer::Schedules, now) {
            return;
        }
        let timed::Due { steps, wake_ms } = timed::due(&self.intent, &self.view);
        if !steps.is_empty() && (steps != self.schedules.sent || self.schedules.again_ms <= now.mono_ms) {
            self.schedules.again_ms = now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS;
            self.out.push(PlacerAction::Propose(Command::StepTimed { steps: steps.clone() }));
        }
        let next =
            wake_ms.map(|ms| now.mono_ms + ms.saturating_sub(now.wall_ms).min(CLOCK_CHECK_INTERVAL_MS));
        let thaw = self.end_freeze(now);
        let schedules = &mut self.schedules;
        schedules.wake_ms =
            next.into_iter().chain(thaw).chain(steps.first().map(|_| schedules.again_ms)).min();
        schedules.sent = steps;
    }

    /// The state of a job with a schedule, and its reason.
    pub(super) fn schedule_state(&self, wanted: &DesiredJob) -> Option<(JobState, String)> {
        let schedule = wanted.schedule()?;
        let state = wanted.record.schedule.as_ref()?;
        let Some(calendar) = schedule.calendar() else {
            let why = format!("the placer does not know the time zone {}", schedule.timezone);
            return Some((JobState::Blocked, why));
        };
        let is_running = self.intent.runs(&wanted.key).any(|run| !run.record.is_ended());
        let usual = if is_running { JobState::Running } else { JobState::Waiting };
        Some(match wanted.next_run_ms {
            Some(_) if self.intent.freeze.is_some() => {
                (usual, "no runs start while the cell is frozen".into())
            }
            Some(ms) if is_running && ms < self.view.wall_ms && schedule.overlap == Overlap::Wait => {
                (usual, format!("the run for {} waits until the earlier run has ended", calendar.format(ms)))
            }
            Some(ms) => (usual, format!("next run at {}", calendar.format(ms))),
            None if state.paused => (JobState::Paused, "its schedule is paused".into()),
            None => (usual, "no runs start while its count is 0".into()),
        })
    }
}

impl PlacerCore {
    /// Describes a job's schedule and its runs. Returns `None` if there is no such scheduled job, or if this
    /// node is not the placer.
    pub fn schedule(&self, job: &JobKey) -> Option<JobSchedule> {
        let active = self.active.as_ref()?;
        let wanted = active.intent.jobs.get(job)?;
        let schedule = wanted.schedule()?;
        let state = wanted.record.schedule.as_ref()?;
        let calendar = schedule.calendar()?;
        let item = |job: &DesiredJob| {
            let record = &job.record;
            let run = job.record.run.as_ref()?;
            let tasks = if record.is_ended() { Vec::new() } else { active.task_rows(Some(&job.key)) };
            let row = active.job_row(job, &tasks);
            Some(ScheduledRun {
                job: job.key.name.clone(),
                number: run.number,
                time: run.time.local.clone(),
                manual: run.manual,
                version: record.version.number,
                state: row.state,
                reason: row.reason,
                delay_ms: record.created_ms.saturating_sub(run.time.ms),
                duration_ms: record
                    .is_ended()
                    .then(|| record.changed_ms.saturating_sub(record.timed_since_ms())),
            })
        };
        let mut runs: Vec<ScheduledRun> = active.intent.runs(job).filter_map(item).collect();
        runs.sort_by_key(|run| run.number);
        let skipped = |times: &Skipped| SkippedTimes {
            first: calendar.format(times.first_ms),
            last: calendar.format(times.last_ms),
            reason: times.reason.to_string(),
        };
        Some(JobSchedule {
            cron: schedule.text.clone(),
            timezone: schedule.timezone.clone(),
            paused: state.paused,
            next: wanted.next_run_ms.map(|ms| calendar.format(ms)),
            runs,
            skipped: state.skipped.iter().map(skipped).collect(),
        })
    }
}
