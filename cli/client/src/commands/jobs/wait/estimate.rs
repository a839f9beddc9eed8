//! Estimates how long a batch job will still take. Pure.

use std::time::Duration;

use api::documents::job::JobDetails;
use model::{job::Kind, task::State};

use crate::prose::rough_time;

/// A shorter observation says too little, and a shorter estimate is not worth showing.
const MIN_DURATION: Duration = Duration::from_secs(5);

/// The tasks of a batch job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) succeeded: u64,
    pub(super) total: u64,
    running: u64,
}

impl Tally {
    /// Returns `None` unless the job is a batch job with several tasks.
    pub(super) fn of(details: &JobDetails) -> Option<Tally> {
        let in_state = |state: State| details.tasks.iter().filter(|task| task.state.is(state)).count();
        (details.job.kind.is(Kind::Batch) && details.job.count > 1).then(|| Tally {
            succeeded: in_state(State::Succeeded).max(details.succeeded.unwrap_or(0)) as u64,
            total: u64::from(details.job.count),
            running: in_state(State::Running) as u64,
        })
    }
}

/// Extrapolates the rate of successes since the job was first seen running, so that time in the queue does not count.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    started: Option<Duration>,
    succeeded_before: u64,
    most_running: u64,
}

impl Estimate {
    /// Takes the tally at the time `now`, and returns a text such as `about 3 minutes left`.
    pub(super) fn update(&mut self, tally: Tally, now: Duration) -> Option<String> {
        if self.started.is_none() && tally.running > 0 {
            self.started = Some(now);
            self.succeeded_before = tally.succeeded;
        }
        self.most_running = self.most_running.max(tally.running);
        let observed = now.saturating_sub(self.started?);
        let succeeded = tally.succeeded.saturating_sub(self.succeeded_before);
        // Tasks that start together tend to end together, so the rate means little until the first wave has ended.
        if observed < MIN_DURATION || succeeded < self.most_running {
            return None;
        }
        let remaining = tally.total.saturating_sub(tally.succeeded);
        let seconds = observed.as_secs().saturating_mul(remaining).checked_div(succeeded)?;
        let (amount, unit) = rough_time(seconds);
        (seconds >= MIN_DURATION.as_secs()).then(|| format!("about {amount} {unit} left"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_ignores_the_queue_and_earlier_successes_and_waits_for_the_first_wave() {
        let mut estimate = Estimate::default();
        let mut at = |seconds, succeeded, running| {
            estimate.update(Tally { succeeded, total: 100, running }, Duration::from_secs(seconds))
        };
        assert_eq!(at(0, 50, 0), None);
        assert_eq!(at(600, 50, 10), None);
        assert_eq!(at(659, 51, 10), None);
        assert_eq!(at(660, 60, 10).as_deref(), Some("about 4 minutes left"));
        assert_eq!(at(900, 100, 0), None);
    }
}
