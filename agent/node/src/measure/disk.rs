//! Measures the disk usage of runs by walking the files that they have written. Walks are infrequent, and
//! happen only if the files can have changed.
//!
//! A run that has used no CPU since the last walk has written nothing. For other runs, the pause before the
//! next walk is proportional to the duration of the last one, so that all walks together use a small share of
//! a core. The pause is longer for runs without a disk limit.
//!
//! A run is measured early if the file system has lost more free space than the run is still allowed to
//! write.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Instant,
};

use agent_core::event::RunId;
use oci::cgroup::Placement;

use crate::runner::Containers;

/// The minimum pause after a walk for a run with a disk limit, in milliseconds.
const MIN_LIMITED_INTERVAL_MS: u64 = 1_000;
const MIN_UNLIMITED_INTERVAL_MS: u64 = 30_000;
/// The pause as a multiple of the walk's duration, for a run with a disk limit. `URGENT_PAUSE_FACTOR` applies
/// if the limit may have been exceeded.
const LIMITED_PAUSE_FACTOR: u64 = 20;
const URGENT_PAUSE_FACTOR: u64 = 3;
const UNLIMITED_PAUSE_FACTOR: u64 = 100;

#[derive(Default)]
pub(super) struct Disks {
    runs: BTreeMap<RunId, Look>,
    /// Free space of the file system now, in bytes.
    free: u64,
}

/// The last walk of a run.
struct Look {
    used: u64,
    /// Total CPU time of the run before the walk, if the host reports it.
    cpu_us: Option<u64>,
    /// Free space of the file system before the walk, in bytes.
    free: u64,
    /// When the next walk is due, in monotonic milliseconds. `soonest_ms` is the earliest time for an urgent
    /// walk.
    next_ms: u64,
    soonest_ms: u64,
}

impl Disks {
    /// Starts a round for these runs, and forgets all others.
    pub(super) fn begin(&mut self, bundles: &Path, runs: impl Iterator<Item = RunId>) {
        let there: BTreeSet<RunId> = runs.collect();
        self.runs.retain(|run, _| there.contains(run));
        self.free = oci_image::disk::free(bundles).unwrap_or(0);
    }

    /// Returns a run's disk usage in bytes, and walks its files again if that is due. `most` is the run's
    /// disk limit.
    pub(super) fn used(
        &mut self,
        containers: &Containers,
        run: RunId,
        cgroup: &Placement,
        most: Option<u64>,
        cpu_us: Option<u64>,
        now_ms: u64,
    ) -> u64 {
        if let Some(last) = self.runs.get(&run)
            && !last.is_due(most, cpu_us, now_ms, self.free)
        {
            return last.used;
        }
        let bundle = containers.bundle(run);
        let anonymous = &containers.storage.anonymous;
        let began = Instant::now();
        let used = oci_image::disk::used(&[&bundle.upper(), &bundle.log(), &anonymous.copy_dir(run)])
            + oci_image::disk::used_by_deleted(&cgroup.processes());
        let took = began.elapsed().as_millis() as u64;
        let pause = match most {
            Some(_) => MIN_LIMITED_INTERVAL_MS.max(took * LIMITED_PAUSE_FACTOR),
            None => MIN_UNLIMITED_INTERVAL_MS.max(took * UNLIMITED_PAUSE_FACTOR),
        };
        let free = self.free;
        let next_ms = now_ms + pause;
        let soonest_ms = now_ms + took * URGENT_PAUSE_FACTOR;
        self.runs.insert(run, Look { used, cpu_us, free, next_ms, soonest_ms });
        used
    }
}

impl Look {
    fn is_due(&self, most: Option<u64>, cpu_us: Option<u64>, now_ms: u64, free: u64) -> bool {
        if cpu_us.is_some() && cpu_us == self.cpu_us {
            return false;
        }
        let lost = self.free.saturating_sub(free);
        let urgent = most.is_some_and(|most| self.used.saturating_add(lost) > most);
        now_ms >= self.next_ms || (urgent && now_ms >= self.soonest_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_is_due_where_something_can_have_changed() {
        let look = Look { used: 50, cpu_us: Some(7), free: 1_000, next_ms: 500, soonest_ms: 300 };
        // The run has used no CPU.
        assert!(!look.is_due(Some(60), Some(7), 9_999, 0));
        // It has used CPU, and the walk is due, or its limit may be exceeded.
        assert!(!look.is_due(Some(60), Some(8), 499, 990));
        assert!(look.is_due(Some(60), Some(8), 500, 990));
        assert!(look.is_due(Some(60), Some(8), 499, 989));
        assert!(!look.is_due(Some(60), Some(8), 299, 989));
        assert!(!look.is_due(None, Some(8), 499, 0));
        // It is not known whether it has used CPU.
        assert!(look.is_due(None, None, 500, 0));
    }
}
