//! Finds the tasks that are filling the disk, and predicts when slower growth will fill it (PROTOCOL local-eviction). This
//! module uses no I/O and no clock.
//!
//! A task is judged by how its files have grown, compared with the space that the disk has lost meanwhile. Its size and
//! its writes say little, because a large task may be static, and a database rewrites its files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use wire::diagnosis::DiskForecast;

use super::disk_pressure::DiskSpace;
use crate::event::{Filler, RunId};

const MINUTE_MS: u64 = 60_000;
/// The growth of this period shows a task's current pace.
const RECENT_MS: u64 = 10_000;
/// A fast writer is stopped this long before it would reach the last half of the reserve. Stopping it earlier would hit
/// bulk loads that fit.
const LEAD_MS: u64 = 3_000;
/// Growth is only extrapolated if it has lasted this long, so that one large allocation is not mistaken for a pace.
const MIN_STEADY_MS: u64 = 2_000;
/// Tasks are to blame if their growth is at least the lost space divided by this value.
const BLAME_DIVISOR: u64 = 5;
/// A task has stopped growing if its growth is less than the lost space divided by this value.
const BYSTANDER_DIVISOR: u64 = 20;
/// A forecast needs three consecutive periods of one of these lengths, in minutes, in all of which the disk lost space.
const FORECAST_PERIODS: [usize; 2] = [1, 10];
const MAX_MINUTES: usize = 30;
/// A forecast reaches at most this many periods ahead.
const MAX_PERIODS_AHEAD: u64 = 180;

/// One measurement of a task's files. All sizes are in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskSize {
    /// `OWNER/JOB/INDEX`.
    pub name: String,
    pub is_prod: bool,
    /// The monotonic time at which its container started.
    pub started_ms: u64,
    /// Its writable layer was empty at that time.
    pub has_fresh_layer: bool,
    /// Other tasks or programs may write to its volumes.
    pub shares_volumes: bool,
    /// Its writable layer and its log.
    pub layer: u64,
    /// Its writable volumes and host paths.
    pub volumes: u64,
    /// What its processes have written, plus the size of the files that they have open in volumes.
    pub written: u64,
}

/// The change of a task's size, in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Growth {
    all: i64,
    layer: i64,
}

/// What happened on the disk during some time.
#[derive(Debug, Clone, Default)]
struct Period {
    end_ms: u64,
    free_before: u64,
    /// The most space that was lost between two checks.
    largest_step: u64,
    growth: BTreeMap<RunId, Growth>,
}

#[derive(Debug)]
struct Measured {
    size: TaskSize,
    /// The disk's free space at the time of the measurement.
    free: u64,
    is_stopped: bool,
}

/// Follows the growth of a node's tasks.
#[derive(Debug, Default)]
pub struct DiskGrowth {
    tasks: BTreeMap<RunId, Measured>,
    free: Option<u64>,
    /// One period for each check in the last `RECENT_MS`.
    recent: VecDeque<Period>,
    /// The time since the disk last had its whole reserve.
    shortage: Period,
    /// The last one is still incomplete.
    minutes: VecDeque<Period>,
    trend: Option<Trend>,
}

/// A steady loss of space.
#[derive(Debug)]
struct Trend {
    period_ms: u64,
    /// The bytes that the disk loses in each period.
    lost: u64,
    grower: Option<RunId>,
}

impl TaskSize {
    /// If it is not certain who changed the volumes, only as much counts as the task can have written.
    fn growth_since(&self, before: &TaskSize, is_certain: bool) -> Growth {
        let change = |now: u64, then: u64| now.checked_signed_diff(then).unwrap_or(0);
        let layer = change(self.layer, before.layer);
        let possible = if is_certain { i64::MAX } else { change(self.written, before.written).max(0) };
        Growth { all: layer + change(self.volumes, before.volumes).min(possible), layer }
    }

    /// The growth before the first measurement. It is only known for a task that has just started.
    fn first_growth(&self, at_ms: u64) -> Growth {
        if at_ms >= self.started_ms + RECENT_MS {
            return Growth::default();
        }
        let layer = if self.has_fresh_layer { 0 } else { self.layer.saturating_sub(self.written) };
        self.growth_since(&TaskSize { layer, ..TaskSize::default() }, false)
    }
}

impl Growth {
    fn bytes(&self) -> u64 {
        self.all.try_into().unwrap_or(0)
    }

    fn is_in_volumes(&self) -> bool {
        self.layer < self.all / 2
    }
}

impl Period {
    fn add(&mut self, later: &Period) {
        self.largest_step = self.largest_step.max(later.largest_step);
        for (run, growth) in &later.growth {
            let sum = self.growth.entry(*run).or_default();
            sum.all += growth.all;
            sum.layer += growth.layer;
        }
    }

    /// Joins consecutive periods. The loss of space counts from the moment at which most was free.
    fn joined<'a>(periods: impl Iterator<Item = &'a Period>) -> Period {
        let mut sum = Period::default();
        for period in periods {
            sum.free_before = sum.free_before.max(period.free_before);
            sum.add(period);
        }
        sum
    }

    fn growth_of(&self, run: RunId) -> Growth {
        self.growth.get(&run).copied().unwrap_or_default()
    }

    /// How much of the lost space the run has taken, or 0 if it is not among the main causes.
    fn taken_by(&self, run: RunId, free: u64) -> u64 {
        let lost = self.free_before.saturating_sub(free);
        let own = self.growth_of(run).bytes();
        let most = self.growth.values().map(Growth::bytes).max().unwrap_or(0);
        let of_all: u64 = self.growth.values().map(Growth::bytes).sum();
        if of_all >= lost / BLAME_DIVISOR && own >= most / 2 { own.min(lost) } else { 0 }
    }
}

impl DiskGrowth {
    /// Evaluates a check of the disk, and returns the tasks that must stop. `sizes` has the measurements that have finished
    /// since the last check, and `disk` must have been read after them.
    pub fn decide(
        &mut self,
        at_ms: u64,
        disk: DiskSpace,
        running: &BTreeSet<RunId>,
        sizes: BTreeMap<RunId, TaskSize>,
    ) -> Vec<Filler> {
        let measured: Vec<RunId> = sizes.keys().copied().collect();
        let free_before = self.free.replace(disk.free).unwrap_or(disk.free);
        let largest_step = free_before.saturating_sub(disk.free);
        let mut period = Period { end_ms: at_ms, free_before, largest_step, growth: BTreeMap::new() };
        for (run, size) in sizes {
            let growth = self.note_size(at_ms, disk, run, size);
            period.growth.extend((growth.all != 0).then_some((run, growth)));
        }
        self.tasks.retain(|run, _| running.contains(run));
        if free_before >= disk.min_free() || self.recent.is_empty() {
            self.shortage = Period { free_before, ..Period::default() };
        }
        self.shortage.add(&period);
        self.shortage.growth.retain(|run, _| running.contains(run));
        self.note_minute(&period);
        self.recent.push_back(period);
        self.recent.retain(|period| at_ms < period.end_ms + RECENT_MS);

        let recent = Period::joined(self.recent.iter());
        let fillers: Vec<Filler> =
            measured.into_iter().filter_map(|run| self.judge(at_ms, disk, run, &recent)).collect();
        for filler in &fillers {
            self.tasks.entry(filler.run).and_modify(|task| task.is_stopped = true);
        }
        fillers
    }

    /// When the disk will be full, if it keeps losing space. The time is in whole minutes, and at least one.
    pub fn forecast(&self) -> Option<DiskForecast> {
        let trend = self.trend.as_ref()?;
        let free = self.free.filter(|free| free / trend.lost < MAX_PERIODS_AHEAD)?;
        let grower = match trend.grower {
            // The trend ends with its cause.
            Some(run) => Some(self.tasks.get(&run).filter(|task| !task.is_stopped)?.size.name.clone()),
            None => None,
        };
        let minutes = free.saturating_mul(trend.period_ms / MINUTE_MS) / trend.lost;
        Some(DiskForecast { left_ms: minutes.max(1) * MINUTE_MS, grower })
    }

    /// Stores a measurement, and returns the growth since the previous one.
    fn note_size(&mut self, at_ms: u64, disk: DiskSpace, run: RunId, size: TaskSize) -> Growth {
        let last = self.tasks.remove(&run);
        let growth = match &last {
            Some(last) => size.growth_since(&last.size, !size.shares_volumes),
            None => size.first_growth(at_ms),
        };
        // A task is not to blame for its earlier growth if something else has taken much space since then.
        let lost = last.as_ref().map_or(0, |last| last.free.saturating_sub(disk.free));
        if lost >= disk.min_free() / 4 && growth.bytes() < lost / BYSTANDER_DIVISOR {
            for period in &mut self.recent {
                period.growth.remove(&run);
            }
        }
        let is_stopped = last.is_some_and(|last| last.is_stopped);
        self.tasks.insert(run, Measured { size, free: disk.free, is_stopped });
        growth
    }

    fn judge(&self, at_ms: u64, disk: DiskSpace, run: RunId, recent: &Period) -> Option<Filler> {
        let task = self.tasks.get(&run).filter(|task| !task.is_stopped)?;
        // The first half of the reserve gives the node time to delete unused files and to evict batch tasks gracefully.
        let danger = disk.min_free() / 2 + self.steady_rate(at_ms, run).saturating_mul(LEAD_MS) / 1000;
        let per_minute = recent.growth_of(run).bytes().saturating_mul(MINUTE_MS / RECENT_MS);
        let is_fast_enough = per_minute > if task.size.is_prod { disk.free } else { 0 };
        if disk.free >= danger || !is_fast_enough {
            return None;
        }
        let much = disk.min_free() / 4;
        // Stopping a production task that grows slowly in its volumes would free nothing, and gain little time.
        let is_ordinary =
            task.size.is_prod && per_minute < much && self.shortage.growth_of(run).is_in_volumes();
        let mut periods = [recent].into_iter().chain((!is_ordinary).then_some(&self.shortage));
        let period = periods.find(|period| period.taken_by(run, disk.free) >= much)?;
        Some(Filler {
            run,
            free_bytes: disk.free,
            room_bytes: disk.free.max(disk.min_free()) + disk.min_free(),
            is_in_volumes: period.growth_of(run).is_in_volumes(),
        })
    }

    /// The run's growth in bytes per second, or 0 unless it has grown several times and is still growing.
    fn steady_rate(&self, at_ms: u64, run: RunId) -> u64 {
        let growing: Vec<&Period> =
            self.recent.iter().filter(|period| period.growth_of(run).all > 0).collect();
        // It is not known when the growth of the first period began.
        let [first, .., before_last, last] = growing[..] else { return 0 };
        if last.end_ms < at_ms || at_ms < first.end_ms + MIN_STEADY_MS {
            return 0;
        }
        let rate_since = |start: &Period| {
            let later = self.recent.iter().filter(|period| period.end_ms > start.end_ms);
            Period::joined(later).growth_of(run).bytes().saturating_mul(1000) / (at_ms - start.end_ms).max(1)
        };
        rate_since(first).min(rate_since(before_last))
    }

    fn note_minute(&mut self, period: &Period) {
        match self.minutes.back_mut() {
            Some(minute) if period.end_ms < minute.end_ms => minute.add(period),
            _ => {
                let free = period.free_before;
                self.trend = FORECAST_PERIODS.into_iter().find_map(|length| self.predict(length, free));
                if self.minutes.len() == MAX_MINUTES {
                    self.minutes.pop_front();
                }
                self.minutes.push_back(Period { end_ms: period.end_ms + MINUTE_MS, ..period.clone() });
            }
        }
    }

    /// Extrapolates the smallest loss of the last three periods of `length` minutes, so that a single download is ignored.
    fn predict(&self, length: usize, free: u64) -> Option<Trend> {
        let minutes = self.minutes.range(self.minutes.len().checked_sub(3 * length)?..);
        let levels: Vec<u64> =
            minutes.clone().step_by(length).map(|minute| minute.free_before).chain([free]).collect();
        let lost = levels.windows(2).map(|pair| pair[0].saturating_sub(pair[1])).min()?;
        if free.checked_div(lost)? >= MAX_PERIODS_AHEAD {
            return None;
        }
        // The grower must explain the steady loss, and need not explain what was lost once.
        let all = Period::joined(minutes.clone());
        let grown = self.tasks.keys().map(|run| (all.growth_of(*run).bytes(), *run));
        let grower = grown.max().filter(|(bytes, _)| *bytes > 3 * lost / BLAME_DIVISOR);
        // Creating or enlarging a volume takes its space in one step, which says nothing about the future.
        let steps: Vec<u64> = minutes.map(|minute| minute.largest_step).collect();
        let gradual = levels.windows(2).zip(steps.chunks(length)).map(|(pair, steps)| {
            pair[0].saturating_sub(pair[1]).saturating_sub(steps.iter().copied().max().unwrap_or(0))
        });
        if grower.is_none() && gradual.min()? < lost / 4 {
            return None;
        }
        Some(Trend { period_ms: length as u64 * MINUTE_MS, lost, grower: grower.map(|(_, run)| run) })
    }
}

#[cfg(test)]
mod tests;
