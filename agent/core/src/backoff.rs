//! The pauses between the attempts of an operation that keeps failing. All times are monotonic milliseconds.

/// The pause is the duration of the failure divided by this number, so a backoff prolongs an outage only by that fraction.
const PAUSE_DIVISOR: u64 = 4;
const MAX_PAUSE_MS: u64 = 15_000;
const MAX_URGENT_PAUSE_MS: u64 = 2_000;
/// Shorter failures are usual while a placer is elected or a node restarts.
const STUCK_AFTER_MS: u64 = 30_000;

/// Computes pauses from the duration of a failure, so that additional attempts do not make them longer.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first_pause_ms: u64,
    max_pause_ms: u64,
    /// How long the pause stays at its first value.
    steady_ms: u64,
    failing_since_ms: Option<u64>,
}

impl Backoff {
    pub fn new(first_pause_ms: u64) -> Backoff {
        Backoff { first_pause_ms, max_pause_ms: MAX_PAUSE_MS, steady_ms: 0, failing_since_ms: None }
    }

    /// For an operation that a fail-over waits for. The pause grows only once the operation is stuck, and stays short.
    pub fn urgent(first_pause_ms: u64) -> Backoff {
        Backoff {
            max_pause_ms: MAX_URGENT_PAUSE_MS,
            steady_ms: STUCK_AFTER_MS,
            ..Backoff::new(first_pause_ms)
        }
    }

    /// Sets the longest pause.
    #[must_use]
    pub fn up_to(self, max_pause_ms: u64) -> Backoff {
        Backoff { max_pause_ms, ..self }
    }

    /// Records a failed attempt, and returns the pause before the next one.
    pub fn failed(&mut self, now_ms: u64) -> u64 {
        let since_ms = *self.failing_since_ms.get_or_insert(now_ms);
        let growing_ms = now_ms.saturating_sub(since_ms + self.steady_ms);
        (growing_ms / PAUSE_DIVISOR).min(self.max_pause_ms).max(self.first_pause_ms)
    }

    /// Records that the operation has succeeded, or is no longer needed.
    pub fn reset(&mut self) {
        self.failing_since_ms = None;
    }

    pub fn is_failing(&self) -> bool {
        self.failing_since_ms.is_some()
    }

    /// Whether the failure has lasted long enough to be reported as a problem.
    pub fn is_stuck(&self, now_ms: u64) -> bool {
        self.failing_since_ms.is_some_and(|since_ms| now_ms >= since_ms + STUCK_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_urgent_operation_keeps_its_pace_until_it_is_stuck() {
        let mut backoff = Backoff::urgent(200);
        let pauses = [0, 29_000, 34_000, 90_000].map(|now_ms| backoff.failed(now_ms));
        assert_eq!(pauses, [200, 200, 1_000, MAX_URGENT_PAUSE_MS]);
        assert!(backoff.is_stuck(90_000));
        backoff.reset();
        assert_eq!(backoff.failed(91_000), 200);
        assert!(!backoff.is_stuck(91_000));
    }
}
