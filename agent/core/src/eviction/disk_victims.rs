//! Chooses the tasks to evict when disk space runs out (PROTOCOL local-eviction). This module uses no I/O and
//! no clock.
//!
//! An eviction frees only a task's writable layer and its log. If volumes or other programs fill the disk,
//! stopping tasks does not help, and leaves their owners with no way to clean up. Tasks are therefore evicted
//! only if that ends the shortage, starting with those that are writing. `disk_growth` finds the tasks
//! that must stop even if that frees nothing.

use std::{cmp::Reverse, collections::BTreeMap};

use model::{obstacle::format_amount, resources::DISK};

use super::{
    disk_pressure::DiskSpace,
    victims::{Candidate, Shortage},
};
use crate::event::{Eviction, RunId};

/// An older measurement does not show who is writing now.
const MAX_MEASUREMENT_AGE_MS: u64 = 10_000;
/// A task counts as a writer if its growth is at least the loss of free space divided by this value.
const WRITER_SHARE_DIVISOR: u64 = 4;
/// While something else fills the disk, evicting other tasks must gain at least this much time.
const MIN_GAINED_MS: u64 = 10_000;
/// After this time, an evicted task whose files still exist no longer holds up further evictions.
const RELEASE_TIMEOUT_MS: u64 = 60_000;

/// The disk and its tasks at one moment.
#[derive(Debug, Clone)]
pub struct DiskUsage {
    /// The monotonic time of the measurement.
    pub at_ms: u64,
    pub disk: DiskSpace,
    /// The batch and free tasks. `used` is what an eviction would free.
    pub tasks: Vec<Candidate>,
}

#[derive(Debug)]
struct Evicted {
    bytes: u64,
    at_ms: u64,
}

/// Chooses the tasks, and remembers which are being evicted.
#[derive(Debug, Default)]
pub struct DiskVictims {
    previous: Option<DiskUsage>,
    evicted: BTreeMap<RunId, Evicted>,
}

impl DiskVictims {
    /// Forgets the evicted runs whose files are deleted. Returns whether there were any.
    pub fn forget_deleted(&mut self, has_files: impl Fn(RunId) -> bool) -> bool {
        let before = self.evicted.len();
        self.evicted.retain(|run, _| has_files(*run));
        self.evicted.len() < before
    }

    /// Whether an evicted run still has its files.
    pub fn is_evicting(&self) -> bool {
        !self.evicted.is_empty()
    }

    /// The tasks to evict now, each with its grace period. It takes two measurements to tell who is writing, so the first call of a
    /// shortage evicts none.
    pub fn select(&mut self, now: DiskUsage, shortage: &Shortage) -> Vec<Eviction> {
        let previous = self.previous.replace(now.clone());
        let Some(previous) = previous.filter(|it| now.at_ms <= it.at_ms + MAX_MEASUREMENT_AGE_MS) else {
            return Vec::new();
        };
        let lost = previous.disk.free.saturating_sub(now.disk.free);
        let used_before: BTreeMap<RunId, u64> =
            previous.tasks.iter().map(|task| (task.run, task.used)).collect();
        let growth = |task: &Candidate| {
            task.used.saturating_sub(used_before.get(&task.run).copied().unwrap_or(task.used))
        };
        let is_writer =
            |task: &Candidate| lost > 0 && growth(task).saturating_mul(WRITER_SHARE_DIVISOR) >= lost;

        let may_go = |task: &&Candidate| {
            !task.band.is_prod() && task.used > 0 && !self.evicted.contains_key(&task.run)
        };
        let mut order: Vec<&Candidate> = now.tasks.iter().filter(may_go).collect();
        order.sort_by_key(|task| (!is_writer(task), task.band, task.priority, Reverse(task.used), task.run));
        let writers: Vec<&Candidate> = order.iter().copied().filter(|task| is_writer(task)).collect();
        let pending = self.evicted.values().filter(|it| now.at_ms < it.at_ms + RELEASE_TIMEOUT_MS);
        let pending: u64 = pending.map(|it| it.bytes).sum();

        let chosen = if pending + total(&writers) >= shortage.needed_bytes {
            writers
        } else if pending == 0 && now.disk.is_short() {
            let chosen = fewest(shortage.needed_bytes, order, is_writer);
            let lost_to_others = lost.saturating_sub(writers.iter().map(|task| growth(task)).sum());
            let lost_soon =
                lost_to_others.saturating_mul(MIN_GAINED_MS) / (now.at_ms - previous.at_ms).max(1);
            if total(&chosen) >= shortage.needed_bytes.max(lost_soon) { chosen } else { Vec::new() }
        } else {
            Vec::new()
        };
        let evict = |task: &Candidate| {
            self.evicted.insert(task.run, Evicted { bytes: task.used, at_ms: now.at_ms });
            let reason = format!(
                "{}; it used {}, in band {}",
                shortage.reason,
                format_amount(DISK, task.used),
                task.band
            );
            Eviction { run: task.run, immediate: false, resource: DISK, used_bytes: task.used, reason }
        };
        chosen.into_iter().map(evict).collect()
    }
}

fn total(tasks: &[&Candidate]) -> u64 {
    tasks.iter().map(|task| task.used).sum()
}

/// The first tasks that together free `needed` bytes, without the bystanders that turn out to be unnecessary.
fn fewest(needed: u64, order: Vec<&Candidate>, is_writer: impl Fn(&Candidate) -> bool) -> Vec<&Candidate> {
    let mut chosen = Vec::new();
    let mut sum = 0;
    for task in order {
        if sum < needed {
            sum += task.used;
            chosen.push(task);
        }
    }
    chosen.reverse();
    chosen.retain(|task| {
        let is_needed = is_writer(task) || sum - task.used < needed;
        sum -= if is_needed { 0 } else { task.used };
        is_needed
    });
    chosen.reverse();
    chosen
}

#[cfg(test)]
mod tests {
    use model::{
        ids::{Generation, TaskKey, Uid},
        job::Band::{self, Batch, Free, Production},
    };

    use super::*;
    use crate::eviction::disk_pressure::DiskPressure;

    const MIB: u64 = 1 << 20;

    /// A disk of 4,000 MiB, of which 200 are kept free. A shortage ends at 250.
    #[derive(Default)]
    struct Node {
        pressure: DiskPressure,
        victims: DiskVictims,
        at_ms: u64,
    }

    impl Node {
        /// The next check, 200 ms later. All sizes are in MiB. Returns the positions of the evicted tasks.
        fn check(&mut self, free: u64, tasks: &[(Band, u64)]) -> Vec<u32> {
            self.at_ms += 200;
            let candidate = |(index, (band, used)): (u32, &(Band, u64))| {
                let key = TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index };
                let run = RunId { key, generation: Generation::default(), run: 0 };
                Candidate {
                    run,
                    band: *band,
                    priority: band.min_priority(),
                    used: used * MIB,
                    reserved: 0,
                    above_request: 0,
                    since_ms: 0,
                }
            };
            let disk = DiskSpace { free: free * MIB, size: 4000 * MIB };
            let Some(shortage) = self.pressure.decide(self.at_ms, disk).shortage else { return Vec::new() };
            let usage =
                DiskUsage { at_ms: self.at_ms, disk, tasks: (0..).zip(tasks).map(candidate).collect() };
            let evictions = self.victims.select(usage, &shortage);
            assert!(evictions.iter().all(|eviction| !eviction.immediate));
            evictions.iter().map(|eviction| eviction.run.key.index).collect()
        }
    }

    #[test]
    fn nobody_is_evicted_if_that_does_not_free_enough() {
        let mut node = Node::default();
        for free in [900, 600, 300, 190, 100, 0, 0, 0] {
            assert_eq!(node.check(free, &[(Batch, 3), (Free, 40), (Production, 900)]), [0; 0], "{free}");
        }
    }

    #[test]
    fn the_writer_is_evicted_before_a_task_of_a_lower_band() {
        let mut node = Node::default();
        assert_eq!(node.check(190, &[(Free, 500), (Batch, 100)]), [0; 0]);
        assert_eq!(node.check(180, &[(Free, 500), (Batch, 110)]), [1]);
        // It goes on writing during its grace period.
        assert_eq!(node.check(0, &[(Free, 500), (Batch, 290)]), [0; 0]);
        assert_eq!(node.check(0, &[(Free, 500), (Batch, 290)]), [0; 0]);
    }

    #[test]
    fn only_the_writer_is_evicted_before_the_disk_is_short() {
        let mut node = Node::default();
        node.check(1300, &[(Free, 500), (Batch, 0)]);
        node.check(1000, &[(Free, 501), (Batch, 300)]);
        assert_eq!(node.check(700, &[(Free, 502), (Batch, 600)]), [1]);
    }

    #[test]
    fn nobody_is_evicted_for_space_that_a_volume_would_take_at_once() {
        let mut node = Node::default();
        node.check(190, &[(Batch, 100)]);
        assert_eq!(node.check(180, &[(Batch, 100)]), [0; 0]);
        assert_eq!(node.check(180, &[(Batch, 100)]), [0], "nothing writes any more");
    }

    #[test]
    fn without_a_writer_the_lowest_band_goes_first_but_not_in_vain() {
        let tasks = [(Free, 20), (Free, 70), (Batch, 500)];
        for (free, evicted) in [(190, vec![1]), (170, vec![1, 0]), (100, vec![2])] {
            let mut node = Node::default();
            node.check(free, &tasks);
            assert_eq!(node.check(free, &tasks), evicted);
        }
    }
}
