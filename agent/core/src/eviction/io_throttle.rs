//! Slows the disk I/O of batch and free tasks while production waits for the disk.
//!
//! A database that flushes waits for the disk even when it is alone, so the wait does not tell how much a neighbour
//! harms it. The controller therefore cuts the neighbours down to a part of the disk that is too small to matter, and
//! gives the disk back step by step once nobody waits. It has no clock: the caller takes a step every [`STEP_MS`].

use std::collections::BTreeSet;

use model::job::{Band, container::Io};

use crate::event::RunId;

/// The time between two steps, in milliseconds.
pub const STEP_MS: u64 = 500;
/// A task is waiting for the disk if it spends this part of its time on that, in thousandths.
pub const MIN_WAIT_PERMILLE: u64 = 50;
/// A task that reads and writes this many bytes per second uses the disk, even if it never waits for it.
const MIN_BUSY_BYTES: u64 = 1 << 20;

/// Shares of the disk's highest rate, in thousandths.
const MIN_SHARE: u64 = 30;
const FULL_SHARE: u64 = 1000;
/// The slowed tasks always get this much together, and each gets at least `MIN_TASK_RATE`.
const MIN_TOTAL_RATE: DiskRate = DiskRate { bytes: 4 << 20, operations: 25 };
const MIN_TASK_RATE: DiskRate = DiskRate { bytes: 512 << 10, operations: 5 };

/// Reads and writes per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskRate {
    pub bytes: u64,
    pub operations: u64,
}

impl DiskRate {
    fn at_least(self, other: DiskRate) -> DiskRate {
        DiskRate { bytes: self.bytes.max(other.bytes), operations: self.operations.max(other.operations) }
    }

    fn scaled(self, times: u64, divisor: u64) -> DiskRate {
        DiskRate { bytes: self.bytes * times / divisor, operations: self.operations * times / divisor }
    }
}

/// A container that runs, and is not being stopped.
#[derive(Debug, Clone, PartialEq)]
pub struct IoTask {
    pub run: RunId,
    pub band: Band,
    /// `OWNER/JOB/INDEX`.
    pub name: String,
    /// Changes with an update in place, which writes the job's limits again.
    pub version: u64,
    /// The limits in its job.
    pub limit: Io,
}

/// What a task has done since the last step.
#[derive(Debug, Clone, PartialEq)]
pub struct Activity {
    pub task: IoTask,
    /// The part of the time in which it waited for I/O, in thousandths.
    pub wait_permille: u64,
    /// Bytes per second, including writes that are still in the page cache.
    pub bytes: u64,
}

impl Activity {
    fn waits(&self) -> bool {
        self.wait_permille >= MIN_WAIT_PERMILLE
    }

    fn is_busy_batch(&self) -> bool {
        !self.task.band.is_prod() && (self.waits() || self.bytes >= MIN_BUSY_BYTES)
    }
}

/// The state of the controller.
#[derive(Debug, Default)]
pub struct IoThrottle {
    /// The highest rates at which the disk was seen to work.
    peak: DiskRate,
    slowdown: Option<Slowdown>,
}

/// The tasks that are slowed at present.
#[derive(Debug, Clone, PartialEq)]
pub struct Slowdown {
    /// The name of the production task for which they give way.
    pub beneficiary: String,
    runs: BTreeSet<RunId>,
    share: u64,
    /// What each of them may use.
    rate: DiskRate,
}

impl Slowdown {
    /// Returns the limits for a task, which never exceed its own, or `None` if the task is not slowed.
    pub fn limit(&self, task: &IoTask) -> Option<Io> {
        let lower = |own: Option<u64>, rate: u64| Some(own.map_or(rate, |own| own.min(rate)));
        self.runs.contains(&task.run).then(|| Io {
            bandwidth: lower(task.limit.bandwidth, self.rate.bytes),
            iops: lower(task.limit.iops, self.rate.operations),
        })
    }
}

impl IoThrottle {
    pub fn slowdown(&self) -> Option<&Slowdown> {
        self.slowdown.as_ref()
    }

    /// Takes one step. `disk` is what the whole disk has done since the last one.
    pub fn step(&mut self, disk: DiskRate, tasks: &[Activity]) {
        self.peak = self.peak.at_least(disk);
        let busy: Vec<RunId> = tasks.iter().filter(|it| it.is_busy_batch()).map(|it| it.task.run).collect();
        let waiting: Vec<&Activity> =
            tasks.iter().filter(|it| it.task.band.is_prod() && it.waits()).collect();
        let worst = waiting.iter().max_by_key(|it| it.wait_permille).filter(|_| !busy.is_empty());

        if let Some(worst) = worst {
            let slowdown = self.slowdown.get_or_insert_with(|| Slowdown {
                beneficiary: String::new(),
                runs: BTreeSet::new(),
                share: FULL_SHARE,
                rate: DiskRate::default(),
            });
            // The name stays for as long as it is true, because each change is reported to the placer.
            if !waiting.iter().any(|it| it.task.name == slowdown.beneficiary) {
                slowdown.beneficiary.clone_from(&worst.task.name);
            }
            slowdown.runs.extend(&busy);
            slowdown.share = (slowdown.share / 4).max(MIN_SHARE);
        } else if let Some(slowdown) = &mut self.slowdown {
            slowdown.share += slowdown.share / 4;
        }

        let Some(slowdown) = &mut self.slowdown else { return };
        slowdown.runs.retain(|run| tasks.iter().any(|it| it.task.run == *run));
        let total = self.peak.scaled(slowdown.share, FULL_SHARE).at_least(MIN_TOTAL_RATE);
        slowdown.rate = total.scaled(1, busy.len().max(1) as u64).at_least(MIN_TASK_RATE);
        if slowdown.share >= FULL_SHARE || slowdown.runs.is_empty() {
            self.slowdown = None;
        }
    }
}

#[cfg(test)]
mod tests;
