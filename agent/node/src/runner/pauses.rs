//! Tracks the runs that backups have frozen. Their health checks cannot succeed during the pause, and nothing
//! else may thaw them.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use agent_core::event::RunId;
use host::sync::locked;

/// For how long the end of a pause is remembered.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// When each run's last pause ended, or `None` while the run is frozen.
#[derive(Default)]
pub struct Pauses(Mutex<BTreeMap<RunId, Option<Instant>>>);

impl Pauses {
    pub fn begin(&self, runs: impl Iterator<Item = RunId>) {
        locked(&self.0).extend(runs.map(|run| (run, None)));
    }

    pub fn end(&self, runs: impl Iterator<Item = RunId>) {
        let mut all = locked(&self.0);
        all.retain(|_, ended| ended.is_none_or(|ended| ended.elapsed() < MAX_AGE));
        all.extend(runs.map(|run| (run, Some(Instant::now()))));
    }

    pub(crate) fn is_any_frozen(&self) -> bool {
        locked(&self.0).values().any(Option::is_none)
    }

    /// Whether the run was frozen at any point during the last `time`.
    pub(crate) fn was_frozen_within(&self, run: RunId, time: Duration) -> bool {
        locked(&self.0).get(&run).is_some_and(|ended| ended.is_none_or(|ended| ended.elapsed() < time))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_check_is_excused_only_if_it_overlaps_a_pause_of_its_run() {
        let [run, other] = ["1.7.0-1.2.3-0", "1.7.1-1.2.4-0"].map(|run| run.parse::<RunId>().unwrap());
        let pauses = Pauses::default();
        let no_time = Duration::ZERO;
        pauses.begin([run].into_iter());
        assert!(pauses.is_any_frozen() && pauses.was_frozen_within(run, no_time));
        pauses.end([run].into_iter());
        assert!(!pauses.is_any_frozen() && !pauses.was_frozen_within(run, no_time));
        assert!(pauses.was_frozen_within(run, MAX_AGE) && !pauses.was_frozen_within(other, MAX_AGE));
    }
}
