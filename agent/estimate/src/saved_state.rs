//! The estimator's state as it is saved over restarts of the agent and of the machine, and the estimator's clock.

use serde::{Deserialize, Serialize};

use super::estimator::EstimatorState;

/// The format that this agent writes.
const FORMAT_VERSION: u32 = 4;
/// The format of covey 2.0.0. It has the same peaks, and a mean and a variance for each series, which are skipped.
const OLDEST_FORMAT_VERSION: u32 = 3;
/// The clock's first value. Not 0, since profiles from other nodes may be older than this node.
const START_MS: u64 = 30 * 86_400_000;
/// The longest advance between two calls. Time without samples does not age the data.
const MAX_STEP_MS: u64 = 300_000;

/// The estimator's clock. It follows the monotonic clock, continues where the previous agent stopped, and excludes time in
/// which no agent ran or the machine was suspended. It is not affected when clocks are set or restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EstimatorClock {
    at_ms: u64,
    /// The monotonic clock at the last call.
    looked_ms: Option<u64>,
}

impl Default for EstimatorClock {
    fn default() -> Self {
        EstimatorClock { at_ms: START_MS, looked_ms: None }
    }
}

impl EstimatorClock {
    /// Advances with the monotonic clock, and returns the estimator's time.
    pub fn advance(&mut self, mono_ms: u64) -> u64 {
        let since_ms = self.looked_ms.map_or(0, |looked_ms| mono_ms.saturating_sub(looked_ms));
        self.looked_ms = Some(mono_ms);
        self.at_ms = self.at_ms.saturating_add(since_ms.min(MAX_STEP_MS));
        self.at_ms
    }
}

/// The saved state, as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedState {
    version: u32,
    at_ms: u64,
    /// The horizon to which the state's peaks belong.
    horizon_ms: u64,
    state: EstimatorState,
}

/// Why a saved state cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadStateError {
    #[error("another version of covey wrote it, in format {0} instead of {FORMAT_VERSION}")]
    OtherFormat(u32),
    #[error("it is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
}

impl SavedState {
    pub fn new(time: EstimatorClock, horizon_ms: u64, state: EstimatorState) -> Self {
        SavedState { version: FORMAT_VERSION, at_ms: time.at_ms, horizon_ms, state }
    }

    /// Parses a saved state.
    ///
    /// # Errors
    /// Fails if the data is corrupt or has an unknown format version.
    pub fn read(bytes: &[u8]) -> Result<Self, ReadStateError> {
        #[derive(Deserialize)]
        struct Form {
            version: u32,
        }
        match serde_json::from_slice::<Form>(bytes)?.version {
            OLDEST_FORMAT_VERSION..=FORMAT_VERSION => Ok(serde_json::from_slice(bytes)?),
            other => Err(ReadStateError::OtherFormat(other)),
        }
    }

    /// Returns the clock and state to resume from. The state is discarded if the horizon has changed.
    pub fn into_parts(self, horizon_ms: u64) -> (EstimatorClock, EstimatorState) {
        let time = EstimatorClock { at_ms: self.at_ms, looked_ms: None };
        let state = if self.horizon_ms == horizon_ms { self.state } else { EstimatorState::default() };
        (time, state)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn time_continues_when_clocks_jump() {
        let mut time = EstimatorClock::default();
        let began = time.advance(5_000_000);
        assert_eq!(time.advance(5_010_000), began + 10_000);
        // The machine slept for a week; then the clock stood still, or was behind.
        assert_eq!(time.advance(5_010_000 + 7 * 86_400_000), began + 10_000 + MAX_STEP_MS);
        assert_eq!(time.advance(3), began + 10_000 + MAX_STEP_MS);
        // After a reboot, the machine's clock starts over, but the saved time continues.
        let kept = SavedState::new(time, 7, EstimatorState::default());
        let (mut later, _) = kept.into_parts(7);
        assert_eq!(later.advance(100), time.at_ms);
        assert_eq!(later.advance(10_100), time.at_ms + 10_000);
    }

    #[test]
    fn damaged_states_and_those_of_other_versions_are_refused() {
        let kept = SavedState::new(EstimatorClock::default(), 7, EstimatorState::default());
        let text = serde_json::to_string(&kept).unwrap();
        assert_eq!(SavedState::read(text.as_bytes()).unwrap(), kept);
        for version in [OLDEST_FORMAT_VERSION - 1, FORMAT_VERSION + 1] {
            let other = format!(r#"{{"version": {version}, "state": "another"}}"#);
            let read = SavedState::read(other.as_bytes());
            assert!(matches!(read, Err(ReadStateError::OtherFormat(found)) if found == version));
        }
        for bad in ["", "{}", &text[..text.len() / 2]] {
            assert!(matches!(SavedState::read(bad.as_bytes()), Err(ReadStateError::Damaged(_))), "{bad}");
        }
    }
}
