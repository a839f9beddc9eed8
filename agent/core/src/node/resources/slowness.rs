//! Whether a node has become slow, judged by how long its latency-sensitive tasks wait. Pure.

use std::collections::BTreeMap;

use model::task::ResourcePressure;
use wire::diagnosis::SlowPart;

/// The slowdown factor, in tenths, at which a task counts as slow. It is set well below a threefold slowdown.
const SLOW_TENTHS: u64 = 25;
/// Waits below this share of the time do no harm, and cannot be measured well.
const MIN_WAIT_PERMILLE: u64 = 50;
/// A node is slow once a task's time spent slowed exceeds its time at normal speed by this much.
const SLOW_AFTER_MS: u64 = 300_000;
/// How long a node stays marked as slow after the last slow measurement. Once its tasks have moved away, its
/// speed cannot be measured.
const SLOW_FOR_MS: u64 = 1_800_000;
/// A task without a measurement for this long is idle or has ended.
const IDLE_AFTER_MS: u64 = 60_000;
/// The baseline I/O wait is a moving average over about this many samples (five minutes). It is used only
/// once that many have been taken.
const USUAL_SAMPLES: u64 = 30;

/// Detects slowness from the latency-sensitive runs on one node. `K` identifies a run.
#[derive(Debug)]
pub struct SlownessDetector<K> {
    runs: BTreeMap<K, Run>,
    /// The slow part, and the monotonic time in milliseconds at which that verdict expires.
    verdict: Option<(SlowPart, u64)>,
}

#[derive(Debug, Default)]
struct Run {
    measured_ms: u64,
    /// Increases while the run is slowed down, and decreases otherwise.
    slowed_ms: u64,
    /// The run's I/O baseline at normal speed: the mean share of time spent waiting (in millionths), and the
    /// mean bytes per second.
    usual_io: (u64, u64),
    io_samples: u64,
}

impl<K> Default for SlownessDetector<K> {
    fn default() -> Self {
        SlownessDetector { runs: BTreeMap::new(), verdict: None }
    }
}

impl<K: Ord> SlownessDetector<K> {
    /// Takes a measurement of a run that uses `cpu_milli` thousandths of a CPU. `now_ms` is monotonic.
    pub fn observe(&mut self, run: K, pressure: &ResourcePressure, cpu_milli: u64, now_ms: u64) {
        self.runs.retain(|_, run| now_ms < run.measured_ms + IDLE_AFTER_MS);
        let run = self.runs.entry(run).or_insert_with(|| Run { measured_ms: now_ms, ..Run::default() });
        let passed_ms = now_ms.saturating_sub(std::mem::replace(&mut run.measured_ms, now_ms));
        let disk = run.disk_is_slow(pressure).then_some(SlowPart::Disk);
        let Some(part) = cpu_is_slow(pressure, cpu_milli).then_some(SlowPart::Cpu).or(disk) else {
            run.slowed_ms = run.slowed_ms.saturating_sub(passed_ms);
            return;
        };
        run.slowed_ms = (run.slowed_ms + passed_ms).min(SLOW_AFTER_MS);
        if run.slowed_ms < SLOW_AFTER_MS {
            return;
        }
        // If most busy tasks run at normal speed, the cause lies with the slow tasks and not with the node.
        let slowed = self.runs.values().filter(|run| run.slowed_ms >= SLOW_AFTER_MS / 2).count();
        if slowed * 2 >= self.runs.len() {
            self.verdict = Some((part, now_ms + SLOW_FOR_MS));
        }
    }

    /// Returns which part of the node is slow, if any.
    pub fn slow_part(&self, now_ms: u64) -> Option<SlowPart> {
        self.verdict.filter(|(_, until_ms)| now_ms < *until_ms).map(|(part, _)| part)
    }
}

/// Whether a run does enough that a slow node would show in its waits.
pub fn is_busy(pressure: &ResourcePressure, cpu_milli: u64) -> bool {
    let waits = pressure.waits_for_cpu_permille.max(pressure.waits_for_io_permille).unwrap_or(0);
    waits.max(cpu_milli) * SLOW_TENTHS / 10 >= MIN_WAIT_PERMILLE
}

/// Returns whether a run waits too long for CPU. Production limits are not overcommitted, so on a healthy
/// node a task rarely waits except at its own limit.
fn cpu_is_slow(pressure: &ResourcePressure, cpu_milli: u64) -> bool {
    let all_waits = pressure.waits_for_cpu_permille.unwrap_or(0);
    let waits = all_waits.saturating_sub(pressure.throttled_permille.unwrap_or(0));
    // Cap the run time, because several threads can use more CPU time than wall time.
    let runs = cpu_milli.min(1000u64.saturating_sub(all_waits));
    waits >= MIN_WAIT_PERMILLE && (runs + waits) * 10 >= runs * SLOW_TENTHS
}

impl Run {
    /// Compares the run's I/O wait per byte with its own baseline, because tasks wait even for a healthy
    /// disk.
    fn disk_is_slow(&mut self, pressure: &ResourcePressure) -> bool {
        let bytes = pressure.io_bytes_per_second.filter(|bytes| *bytes > 0);
        let Some((permille, bytes)) = pressure.waits_for_io_permille.zip(bytes) else { return false };
        let waits = permille * 1000;
        let (usual_waits, usual_bytes) = self.usual_io;
        let longer = u128::from(waits) * u128::from(usual_bytes) * 10
            >= u128::from(usual_waits) * u128::from(bytes) * u128::from(SLOW_TENTHS);
        if self.io_samples == USUAL_SAMPLES && permille >= MIN_WAIT_PERMILLE && longer {
            return true;
        }
        self.io_samples = (self.io_samples + 1).min(USUAL_SAMPLES);
        let mean = |mean: u64, sample: u64| mean - mean / self.io_samples + sample / self.io_samples;
        self.usual_io = (mean(usual_waits, waits), mean(usual_bytes, bytes));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpu(waits: u64, throttled: u64) -> ResourcePressure {
        let waits_for_cpu_permille = Some(waits);
        let throttled_permille = Some(throttled);
        ResourcePressure { waits_for_cpu_permille, throttled_permille, ..ResourcePressure::default() }
    }

    fn disk(waits: u64, bytes: u64) -> ResourcePressure {
        let waits_for_io_permille = Some(waits);
        let io_bytes_per_second = Some(bytes);
        ResourcePressure { waits_for_io_permille, io_bytes_per_second, ..ResourcePressure::default() }
    }

    /// Measures tasks that use a tenth of a CPU for an hour. Returns the first minute in which the node is slow.
    fn first_slow(tasks: u64, pressure: impl Fn(u64, u64) -> ResourcePressure) -> Option<(u64, SlowPart)> {
        let mut detector = SlownessDetector::default();
        (0..3_600_000).step_by(10_000).find_map(|now_ms| {
            let minute = now_ms / 60_000;
            (0..tasks).for_each(|task| detector.observe(task, &pressure(task, minute), 100, now_ms));
            Some((minute, detector.slow_part(now_ms)?))
        })
    }

    #[test]
    fn a_cpu_that_is_three_times_slower_is_found_in_five_minutes() {
        assert_eq!(first_slow(2, |_, _| cpu(200, 0)), Some((5, SlowPart::Cpu)));
        assert_eq!(first_slow(2, |_, _| cpu(100, 0)), None, "twice is not enough");
        assert_eq!(first_slow(2, |_, _| cpu(800, 790)), None, "their own limits");
        assert_eq!(
            first_slow(2, |_, minute| cpu(if minute % 10 < 4 { 800 } else { 0 }, 0)),
            None,
            "it passes"
        );
        assert_eq!(first_slow(3, |task, _| cpu(if task == 0 { 800 } else { 0 }, 0)), None, "one of three");
    }

    #[test]
    fn a_disk_is_slow_only_in_comparison_with_the_past() {
        let changes = |before, after| first_slow(1, |_, minute| if minute < 10 { before } else { after });
        assert_eq!(changes(disk(100, 1 << 20), disk(300, 1 << 20)), Some((14, SlowPart::Disk)));
        assert_eq!(changes(disk(900, 3 << 20), disk(900, 1 << 20)), Some((14, SlowPart::Disk)));
        assert_eq!(changes(disk(100, 1 << 20), disk(300, 3 << 20)), None, "more work");
        assert_eq!(changes(disk(900, 1 << 20), disk(900, 1 << 20)), None, "it has always waited");
    }

    #[test]
    fn a_node_is_not_slow_half_an_hour_after_the_cause_has_ended() {
        let causes = [
            (SlowPart::Cpu, cpu(0, 0), cpu(500, 0)),
            (SlowPart::Disk, disk(100, 1 << 20), disk(300, 1 << 20)),
        ];
        for (part, normal, slowed) in causes {
            let mut detector = SlownessDetector::default();
            let mut now_ms = 0;
            for (minutes, pressure, verdict) in
                [(10, &normal, None), (10, &slowed, Some(part)), (31, &normal, None)]
            {
                for _ in 0..minutes * 6 {
                    now_ms += 10_000;
                    detector.observe(0, pressure, 100, now_ms);
                }
                assert_eq!(detector.slow_part(now_ms), verdict);
            }
        }
    }

    #[test]
    fn the_verdict_outlasts_the_tasks_by_half_an_hour() {
        let mut detector = SlownessDetector::default();
        (0..=300_000).step_by(10_000).for_each(|now_ms| detector.observe(0, &cpu(500, 0), 100, now_ms));
        assert_eq!([2_099_999, 2_100_000].map(|at| detector.slow_part(at)), [Some(SlowPart::Cpu), None]);
    }
}
