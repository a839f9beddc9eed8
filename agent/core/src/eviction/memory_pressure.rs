//! How much memory is kept free for production, and when a task must be evicted ([`super::victims`] chooses which). No I/O, no
//! clock: measurements in, decisions out.
//!
//! Some memory (`headroom`) is always kept free, more while production grows. Preemptible tasks have a common limit that leaves
//! the headroom free. When production uses the headroom, or tasks wait for memory at that limit, tasks are evicted.
//! Where the kernel kills at that limit (cgroup v1), the limit is only a backstop beyond the point of eviction.

use model::{obstacle::format_amount, resources::MEMORY};

use super::victims::Shortage;

/// The minimum headroom is the capacity divided by `HEADROOM_DIVISOR`, with a floor of `MIN_HEADROOM`. On
/// small machines, that floor is capped at the capacity divided by `MAX_HEADROOM_DIVISOR`.
const HEADROOM_DIVISOR: u64 = 50;
const MIN_HEADROOM: u64 = 64 << 20;
const MAX_HEADROOM_DIVISOR: u64 = 10;
/// The headroom also covers what production would allocate in this time at its current growth rate.
const GROWTH_AHEAD_MS: u64 = 500;
/// How long the peak growth rate is remembered.
const GROWTH_MEMORY_MS: u64 = 2_000;
/// The largest headroom is remembered for one to two periods of this length.
const HEADROOM_PERIOD_MS: u64 = 5_000;
/// A task may wait this long at the common limit: the kernel may still find pages to reclaim.
const MAX_LIMIT_WAIT_MS: u64 = 60;
/// The share of time that production may stall on memory before a task is evicted, and the interval over which it is measured.
const MAX_STALL_PERCENT: u64 = 20;
const STALL_INTERVAL_MS: u64 = 500;
/// If memory would be exhausted sooner than this, tasks are evicted without their grace period.
const URGENT_MS: u64 = 2_000;
/// An empty cgroup may still account for this much.
const EMPTY_CGROUP_BYTES: u64 = 1 << 20;
/// Intervals of the checks: with ample memory, with enough, under pressure, and without preemptible tasks.
const AMPLE_INTERVAL_MS: u64 = 250;
const NORMAL_INTERVAL_MS: u64 = 100;
const PRESSURE_INTERVAL_MS: u64 = 25;
const IDLE_INTERVAL_MS: u64 = 500;
/// The check interval when a PSI trigger reports memory stalls immediately. It applies if there are no
/// preemptible tasks, or if more than `1 / TRIGGER_AVAILABLE_DIVISOR` of the capacity is available, which is
/// too much to use up in one interval.
const TRIGGER_INTERVAL_MS: u64 = 1_000;
const TRIGGER_AVAILABLE_DIVISOR: u64 = 3;
/// Where nothing throttles a growing task, the next check comes before this rate (2 GiB/s) would reach the headroom.
const FASTEST_BYTES_PER_MS: u64 = 2 << 20;
/// How far a hard common limit may exceed a configured capacity, which gives the evictor time to act first.
const BACKSTOP_SLACK: u64 = 128 << 20;
/// Production is expected to grow up to its requests, or by the capacity divided by this number. Automatic limits are so high
/// that each short burst would otherwise evict all preemptible tasks.
const UNREQUESTED_GROWTH_DIVISOR: u64 = 8;
/// The time allowed for noticing a leak and killing it.
const KILL_AHEAD_MS: u64 = 150;

/// One reading of the node's memory, in bytes. Page cache that the kernel can drop at once counts as available.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemorySample {
    /// The memory that can be allocated without reclaiming from a task, considering the machine and every
    /// ancestor cgroup with a limit.
    pub available: u64,
    /// Like `available`, but regardless of the configured capacity, which the kernel does not enforce.
    pub physically_available: u64,
    /// Like `available`, but after the kernel has reclaimed all page cache.
    pub available_after_reclaim: u64,
    /// The memory used by the monitoring and production bands.
    pub prod: u64,
    /// The memory used by the batch and free bands.
    pub preemptible: u64,
    /// The memory used by the free band alone.
    pub free_band: u64,
    /// A batch or free task waits for memory at the bands' common limit.
    pub limit_reached: bool,
    /// For how long production has stalled on memory since the start, in microseconds; 0 without PSI.
    pub stalled_us: u64,
}

/// The inputs of the memory policy that rarely change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeMemory {
    /// Memory that the node may use, in bytes.
    pub capacity: u64,
    /// Sum of production's limits.
    pub prod_limits: u64,
    /// Sum of production's requests. It is below the limits if tasks have automatic memory.
    pub prod_requests: u64,
    /// Whether there are batch or free tasks. Their bands can account for memory even if there are none.
    pub has_preemptible: bool,
    /// The kernel kills at the common limit instead of throttling.
    pub has_hard_limit: bool,
    /// The kernel wakes the evictor when a task waits for memory (PSI trigger).
    pub has_trigger: bool,
}

impl NodeMemory {
    /// How much production may still grow in the near future, if it uses `prod` bytes now.
    fn growth_left(&self, prod: u64) -> u64 {
        let expected =
            self.prod_requests.saturating_sub(prod).max(self.capacity / UNREQUESTED_GROWTH_DIVISOR);
        expected.min(self.prod_limits.saturating_sub(prod))
    }

    fn can_exceed_requests(&self) -> bool {
        self.prod_limits > self.prod_requests
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq)]
pub struct MemoryDecision {
    /// Memory limits of batch and free together, and of free alone.
    pub limits: (u64, u64),
    pub shortage: Option<Shortage>,
    /// Memory runs out even without the preemptible tasks, so a production task above its request must be killed.
    pub is_exhausted: bool,
    /// The bytes that an evicted task could use without being evicted again.
    pub spare: u64,
    /// Time until the next check.
    pub next_check_ms: u64,
}

/// The state between checks.
#[derive(Debug, Default)]
pub struct MemoryPressurePolicy {
    before: Option<(u64, MemorySample)>,
    /// Production's fastest recent growth in bytes per second, and its time.
    pace: (u64, u64),
    /// Since when tasks have been waiting at the common limit.
    waiting_since: Option<u64>,
    stall: (u64, u64),
    stalls: bool,
    recent_headroom: RecentHeadroom,
}

/// The largest headroom of the last seconds. Production often grows in bursts, and a pause between two of them must not
/// look like room for an evicted task.
#[derive(Debug, Default)]
struct RecentHeadroom {
    period_start_ms: u64,
    current: u64,
    previous: u64,
}

impl RecentHeadroom {
    /// Records a headroom, and returns the largest recent one.
    fn record(&mut self, at_ms: u64, headroom: u64) -> u64 {
        if at_ms >= self.period_start_ms + HEADROOM_PERIOD_MS {
            self.period_start_ms = at_ms;
            self.previous = std::mem::take(&mut self.current);
        }
        self.current = self.current.max(headroom);
        self.current.max(self.previous)
    }
}

/// The headroom while production does not grow.
pub(crate) fn min_headroom(capacity: u64) -> u64 {
    (capacity / HEADROOM_DIVISOR).max(MIN_HEADROOM.min(capacity / MAX_HEADROOM_DIVISOR))
}

/// How much preemptible tasks may grow before the kernel kills one of them. That must happen before the machine runs out of
/// memory, because the kernel could then choose a production task.
fn room_below_backstop(memory: &MemorySample, node: &NodeMemory) -> u64 {
    let base = min_headroom(node.capacity);
    // While an eviction is far off, the limit keeps the page cache of these tasks out of the headroom.
    let kept = if memory.physically_available > 4 * base { base } else { base / 4 };
    let room = memory.physically_available.saturating_sub(kept).max(base / 4);
    room.min(memory.available.saturating_add(BACKSTOP_SLACK))
}

impl MemoryPressurePolicy {
    /// Memory that is kept free now.
    pub fn headroom(&self, memory: &MemorySample, node: &NodeMemory) -> u64 {
        let base = min_headroom(node.capacity);
        // Production cannot grow beyond its limits.
        let more = node.growth_left(memory.prod);
        base + (self.pace.0.saturating_mul(GROWTH_AHEAD_MS) / 1000).min(more)
    }

    /// Evaluates a sample taken at the monotonic time `at_ms`. Returns the new band limits and any shortage.
    pub fn decide(&mut self, at_ms: u64, memory: &MemorySample, node: &NodeMemory) -> MemoryDecision {
        let (was_ms, was) = self.before.replace((at_ms, *memory)).unwrap_or((at_ms, *memory));
        let passed = at_ms.saturating_sub(was_ms).max(1);
        let per_second = |bytes: u64| bytes.saturating_mul(1000) / passed;
        let grows = per_second(memory.prod.saturating_sub(was.prod));
        if grows >= self.pace.0 || at_ms > self.pace.1 + GROWTH_MEMORY_MS {
            self.pace = (grows, at_ms);
        }
        let shrinks = per_second(was.available.saturating_sub(memory.available));
        self.track_stalls(at_ms, memory);

        let headroom = self.headroom(memory, node);
        let room = memory.available.saturating_sub(headroom);
        let both = memory.preemptible.saturating_add(room);
        // Free tasks reach their limit before they take memory from batch tasks.
        let between = (headroom / 4).min(16 << 20);
        let batch = memory.preemptible.saturating_sub(memory.free_band);
        let limits = if node.has_hard_limit {
            let room = room_below_backstop(memory, node);
            (memory.preemptible + room, memory.free_band + room - between.min(room / 4))
        } else {
            (both, both.saturating_sub(batch + between).max(memory.free_band))
        };

        // Scales the headroom by `quarters / 4`. No margin is needed beyond production's limits, which it
        // cannot exceed.
        let with_margin = |quarters: u64| {
            let more = node.growth_left(memory.prod);
            (headroom / 4 * quarters).min(more.saturating_add(min_headroom(node.capacity) / 4 * quarters))
        };
        // A production task at its own limit stalls too, but an eviction would not help it.
        let stalls = self.stalls && memory.available < with_margin(8);
        // Page cache reaches the common limit too, but the kernel reclaims it.
        let waits = memory.available < 2 * headroom
            && self.waiting_since.is_some_and(|since| at_ms >= since + MAX_LIMIT_WAIT_MS);
        let low = memory.available < headroom / 4 * 3;
        // Nothing would hold these tasks back from the hard limit during a grace period.
        let overruns = node.has_hard_limit
            && was.available >= headroom / 4 * 3
            && memory.preemptible.saturating_sub(was.preemptible) > memory.prod.saturating_sub(was.prod);
        let is_exhausted = self.is_exhausted(memory, node);
        let shortage = (memory.preemptible >= EMPTY_CGROUP_BYTES && (low || waits || stalls || is_exhausted)).then(|| {
            // The margin keeps the next check from evicting again.
            let wanted = with_margin(if stalls { 8 } else { 5 });
            let exhausted_ms = memory.available.saturating_mul(1000).checked_div(shrinks).unwrap_or(u64::MAX);
            Shortage {
                resource: MEMORY,
                needed_bytes: wanted.saturating_sub(memory.available).max(1),
                urgent: waits || overruns || is_exhausted || stalls || exhausted_ms < URGENT_MS || memory.available < headroom / 3,
                reason: match low || stalls {
                    true => {
                        let free = format_amount(MEMORY, memory.available);
                        let kept = format_amount(MEMORY, headroom);
                        format!("{free} of memory free, {kept} are kept for production")
                    }
                    false => {
                        let left = format_amount(MEMORY, both);
                        format!("batch and free tasks need more than the {left} of memory that are available to them")
                    }
                },
            }
        });
        let close = shortage.is_some() || memory.available < 2 * headroom;
        let ample = memory.available > node.capacity / TRIGGER_AVAILABLE_DIVISOR;
        let pause_ms = match memory.preemptible {
            0..EMPTY_CGROUP_BYTES if node.has_trigger => TRIGGER_INTERVAL_MS,
            0..EMPTY_CGROUP_BYTES => IDLE_INTERVAL_MS,
            _ if close => PRESSURE_INTERVAL_MS,
            _ if ample && node.has_trigger => TRIGGER_INTERVAL_MS,
            _ if memory.available > 4 * headroom => AMPLE_INTERVAL_MS,
            _ => NORMAL_INTERVAL_MS,
        };
        let is_unthrottled = node.can_exceed_requests() || node.has_hard_limit && node.has_preemptible;
        let next_check_ms = match is_unthrottled {
            true => pause_ms.min(room / FASTEST_BYTES_PER_MS).max(PRESSURE_INTERVAL_MS),
            false => pause_ms,
        };
        let spare = memory.available.saturating_sub(self.recent_headroom.record(at_ms, headroom));
        MemoryDecision { limits, shortage, is_exhausted, spare, next_check_ms }
    }

    /// Whether memory is about to run out, even if all page cache is reclaimed and all preemptible tasks are evicted.
    fn is_exhausted(&self, memory: &MemorySample, node: &NodeMemory) -> bool {
        let base = min_headroom(node.capacity);
        let growth =
            (self.pace.0.saturating_mul(KILL_AHEAD_MS) / 1000).min(base).min(node.growth_left(memory.prod));
        let evictable = if node.has_preemptible { memory.preemptible } else { 0 };
        node.can_exceed_requests() && memory.available_after_reclaim + evictable < base / 2 + growth
    }

    /// Tracks how long tasks have been waiting at the common limit, and whether production is stalling.
    fn track_stalls(&mut self, at_ms: u64, memory: &MemorySample) {
        self.waiting_since = memory.limit_reached.then(|| self.waiting_since.unwrap_or(at_ms));
        let (from_ms, before) = self.stall;
        if at_ms >= from_ms + STALL_INTERVAL_MS {
            let share = memory.stalled_us.saturating_sub(before) / 10 / (at_ms - from_ms);
            // One sample is not enough.
            self.stalls = before > 0 && share >= MAX_STALL_PERCENT;
            self.stall = (at_ms, memory.stalled_us.max(1));
        }
    }
}

#[cfg(test)]
mod tests;
