//! The backoff of a loop that repeats an operation until it succeeds.

use std::{fmt::Display, time::Duration};

use agent_core::backoff::Backoff;
use host::clock;

use crate::journal::Journal;

/// Computes growing pauses, and reports an operation that keeps failing to `covey cell doctor` and `covey why`. A success, or dropping
/// the value, withdraws the report.
pub struct Retry {
    journal: Journal,
    what: String,
    backoff: Backoff,
    /// Short failures are normal, and cause no warning in the log.
    is_quiet: bool,
    is_reported: bool,
    /// The monotonic time at which the last pause ends.
    resume_ms: u64,
}

impl Retry {
    /// `what` starts the report, as in "cannot save the new binary".
    pub fn new(journal: &Journal, what: impl Into<String>, first_pause: Duration) -> Retry {
        let backoff = Backoff::new(first_pause.as_millis() as u64);
        Retry {
            journal: journal.clone(),
            what: what.into(),
            backoff,
            is_quiet: false,
            is_reported: false,
            resume_ms: 0,
        }
    }

    /// For an operation that fails during a fail-over or a partition, and must resume promptly. See [`Backoff::urgent`].
    pub fn urgent(journal: &Journal, what: impl Into<String>, first_pause: Duration) -> Retry {
        let mut retry = Retry::new(journal, what, first_pause);
        retry.backoff = Backoff::urgent(first_pause.as_millis() as u64);
        retry.is_quiet = true;
        retry
    }

    /// Sets the longest pause.
    #[must_use]
    pub fn up_to(mut self, max_pause: Duration) -> Retry {
        self.backoff = self.backoff.up_to(max_pause.as_millis() as u64);
        self
    }

    /// Records a failed attempt, and returns the pause before the next one.
    #[must_use]
    pub fn failed(&mut self, why: impl Display) -> Duration {
        self.failed_at(clock::now().mono_ms, why)
    }

    fn failed_at(&mut self, now_ms: u64, why: impl Display) -> Duration {
        if self.backoff.is_stuck(now_ms) {
            self.is_reported = true;
            self.journal.report_stuck(&self.what, why);
        } else if self.is_quiet || self.is_failing() {
            tracing::debug!("{}: {why}; retrying", self.what);
        } else {
            tracing::warn!("{}: {why}; retrying", self.what);
        }
        let pause_ms = self.backoff.failed(now_ms);
        self.resume_ms = now_ms + pause_ms;
        Duration::from_millis(pause_ms)
    }

    /// Whether a caller that has its own timers should skip an attempt, because the operation is stuck and its
    /// last pause has not ended. `now_ms` is the monotonic time.
    pub fn should_skip(&self, now_ms: u64) -> bool {
        self.is_reported && now_ms < self.resume_ms
    }

    /// Whether an attempt has failed since the last reset.
    pub fn is_failing(&self) -> bool {
        self.backoff.is_failing()
    }

    /// Records that the operation has succeeded, or is no longer needed.
    pub fn reset(&mut self) {
        self.backoff.reset();
        if std::mem::take(&mut self.is_reported) {
            self.journal.withdraw(&self.what);
        }
    }
}

impl Drop for Retry {
    fn drop(&mut self) {
        self.reset();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api::EventsCall;
    use history::History;
    use model::ids::NodeId;

    use super::*;

    #[tokio::test]
    async fn attempts_are_skipped_only_during_the_pauses_of_a_stuck_operation() {
        let temp = tempfile::tempdir().unwrap();
        let (history, last_seq) = History::open(temp.path(), NodeId(1), "n1", Box::new(|| i64::MAX)).unwrap();
        let journal = Journal::new("n1", last_seq, history);
        let mut retry = Retry::urgent(&journal, "cannot commit", Duration::from_millis(200));
        for now_ms in [0, 29_000] {
            retry.failed_at(now_ms, "full");
            assert!(!retry.should_skip(now_ms));
        }
        retry.failed_at(60_000, "full");
        assert!(retry.should_skip(61_000));
        assert!(!retry.should_skip(62_000));
        retry.reset();
        assert!(!retry.should_skip(61_000));
    }

    #[tokio::test]
    async fn a_lasting_failure_backs_off_and_becomes_one_event_and_one_problem() {
        let temp = tempfile::tempdir().unwrap();
        let (history, last_seq) = History::open(temp.path(), NodeId(1), "n1", Box::new(|| i64::MAX)).unwrap();
        let journal = Journal::new("n1", last_seq, history);
        let first = Duration::from_millis(200);
        let mut retry = Retry::new(&journal, "cannot write", first);
        assert_eq!(retry.failed_at(0, "full"), first);
        assert!(journal.warnings().is_empty());

        let pauses: Vec<Duration> = (0..100).map(|second| retry.failed_at(second * 1_000, "full")).collect();
        assert!(pauses.is_sorted());
        assert_eq!(pauses.last(), Some(&Duration::from_secs(15)));
        assert!(matches!(&journal.warnings()[..], [only] if only.stuck && only.text == "cannot write: full"));
        assert_eq!(journal.read(EventsCall::default(), None).await.0.len(), 1);

        drop(retry);
        assert!(journal.warnings().is_empty());
    }
}
