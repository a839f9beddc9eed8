//! The backoff of a loop that repeats an operation until it succeeds.

use std::{fmt::Display, time::Duration};

use crate::journal::Journal;

/// The pause is the time waited so far divided by this number, so a backoff prolongs an outage only by that fraction.
const PAUSE_DIVISOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// Shorter failures are usual while a placer is elected or a node restarts.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// Computes growing pauses, and reports an operation that keeps failing to `covey doctor` and `covey why`. A success, or dropping
/// the value, withdraws the report.
pub struct Retry {
    journal: Journal,
    what: String,
    first_pause: Duration,
    /// The sum of the pauses since the last success.
    waited: Duration,
}

impl Retry {
    /// `what` starts the report, as in "cannot save the new binary".
    pub fn new(journal: &Journal, what: impl Into<String>, first_pause: Duration) -> Retry {
        Retry { journal: journal.clone(), what: what.into(), first_pause, waited: Duration::ZERO }
    }

    /// Records a failed attempt, and returns the pause before the next one.
    #[must_use]
    pub fn failed(&mut self, why: impl Display) -> Duration {
        if self.waited.is_zero() {
            tracing::warn!("{}: {why}; retrying", self.what);
        } else if self.waited >= STUCK_AFTER {
            self.journal.report_stuck(&self.what, why);
        }
        let pause = (self.waited / PAUSE_DIVISOR).min(MAX_PAUSE).max(self.first_pause);
        self.waited += pause;
        pause
    }

    /// Records that the operation has succeeded, or is no longer needed.
    pub fn reset(&mut self) {
        if std::mem::take(&mut self.waited) >= STUCK_AFTER {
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
    async fn a_lasting_failure_backs_off_and_becomes_one_event_and_one_problem() {
        let temp = tempfile::tempdir().unwrap();
        let (history, last) = History::open(temp.path(), NodeId(1), "n1", Box::new(|| i64::MAX)).unwrap();
        let journal = Journal::new("n1", last.seq, history);
        let first = Duration::from_millis(200);
        let mut retry = Retry::new(&journal, "cannot write", first);
        assert_eq!(retry.failed("full"), first);
        assert!(journal.warnings().is_empty());

        let pauses: Vec<Duration> = (0..100).map(|_| retry.failed("full")).collect();
        assert!(pauses.is_sorted());
        assert_eq!(pauses.last(), Some(&MAX_PAUSE));
        assert!(matches!(&journal.warnings()[..], [only] if only.stuck && only.text == "cannot write: full"));
        assert_eq!(journal.read(EventsCall::default(), None).await.0.len(), 1);

        drop(retry);
        assert!(journal.warnings().is_empty());
    }
}
