//! A node's usage history, in bounded memory: the usage profile of each job, and counts of why tasks ended.
//!
//! The caller passes the time, as wall-clock Unix milliseconds, because the history outlives the agent. When
//! the wall clock jumps, all stored times are shifted with it.

mod exit_counts;

use std::collections::BTreeMap;

use estimate::{HALF_LIFE_MS, JobProfile, MEMORY_WINDOW_MS};
use model::{
    ids::JobKey,
    resources::{CPU, MEMORY, Resources},
    task::Cause,
    time::Now,
};
use wire::observe::usage::EndedRuns;

use self::exit_counts::ExitCounts;
use crate::event::RunId;

pub use self::exit_counts::RunExit;
pub(crate) use self::exit_counts::sum_ended;

/// The longest time that one measurement stands for.
const MAX_SAMPLE_MS: u64 = 60_000;
/// The wall clock was set if it differs by more than this from the monotonic clock's advance.
const MIN_CLOCK_STEP_MS: u64 = 60_000;
/// Maximum number of jobs in the history; the least recently seen are dropped.
const MAX_JOBS: usize = 1_000;
/// A job is dropped this long after its last task: its weights are then next to nothing.
const JOB_EXPIRY_MS: u64 = 8 * HALF_LIFE_MS;
/// An OOM kill at the limit is recorded as a peak of the limit times this factor, as in the Vertical Pod
/// Autoscaler.
const OOM_PEAK_FACTOR: f64 = 1.2;

/// The history of one node.
#[derive(Debug, Clone, Default)]
pub struct History {
    jobs: BTreeMap<JobKey, JobProfile>,
    /// The current window of each running task.
    runs: BTreeMap<RunId, Window>,
    endings: ExitCounts,
    looked: Option<Now>,
}

/// The peak memory of a run since `from_ms`.
#[derive(Debug, Clone, Copy)]
struct Window {
    from_ms: u64,
    seen_ms: u64,
    peak: u64,
    /// Time of the last report of its CPU throttling.
    pressure_seen_ms: u64,
}

impl Window {
    fn shift(&mut self, by_ms: i64) {
        for ms in [&mut self.from_ms, &mut self.seen_ms, &mut self.pressure_seen_ms] {
            *ms = ms.saturating_add_signed(by_ms);
        }
    }
}

impl History {
    /// Continues the stored history. Runs that ended while no agent ran are already counted in `self`.
    pub fn restore(&mut self, kept: History) {
        self.jobs = kept.jobs;
        self.endings.merge(kept.endings);
    }

    /// Must be called before each event. Detects that the wall clock was set, and shifts all times accordingly.
    pub(crate) fn follow_clocks(&mut self, now: Now) {
        let Some(last) = self.looked.replace(now) else { return };
        let since = |then: u64, now: u64| now.cast_signed().wrapping_sub(then.cast_signed());
        let set_ms = since(last.wall_ms, now.wall_ms).wrapping_sub(since(last.mono_ms, now.mono_ms));
        if set_ms.unsigned_abs() < MIN_CLOCK_STEP_MS {
            return;
        }
        self.jobs.values_mut().for_each(|job| job.shift(set_ms));
        self.runs.values_mut().for_each(|window| window.shift(set_ms));
        self.endings.shift(set_ms);
    }

    /// Records the current usage of a run.
    pub(crate) fn record_usage(&mut self, run: RunId, job: &JobKey, usage: &Resources, now_ms: u64) {
        let memory = usage.get(MEMORY);
        if !self.runs.contains_key(&run) {
            self.tidy(now_ms);
        }
        if !self.jobs.contains_key(job) {
            self.make_room();
            self.jobs.insert(job.clone(), JobProfile::default());
        }
        let new = Window { from_ms: now_ms, seen_ms: now_ms, peak: memory, pressure_seen_ms: now_ms };
        let window = self.runs.entry(run).or_insert(new);
        let Some(history) = self.jobs.get_mut(job) else { return };
        let passed_ms = now_ms.saturating_sub(window.seen_ms).min(MAX_SAMPLE_MS);
        history.record_observed(now_ms, MAX_SAMPLE_MS);
        // CPU is missing if it could not be measured.
        if passed_ms > 0 && usage.0.contains_key(CPU) {
            history.cpu.add(usage.get(CPU) as f64, passed_ms as f64 / 1000.0, now_ms);
        }
        window.seen_ms = now_ms;
        window.peak = window.peak.max(memory);
        // A clock that was set back starts a new window.
        if now_ms < window.from_ms || now_ms - window.from_ms >= MEMORY_WINDOW_MS {
            if window.peak > 0 {
                history.memory.add(window.peak as f64, 1.0, now_ms);
            }
            *window = Window { from_ms: now_ms, peak: memory, ..*window };
        }
    }

    /// Records that a run was throttled at its CPU limit for this share of the time since the last call, in thousandths.
    pub(crate) fn record_throttling(&mut self, run: RunId, job: &JobKey, permille: u64, now_ms: u64) {
        let (Some(window), Some(history)) = (self.runs.get_mut(&run), self.jobs.get_mut(job)) else { return };
        let passed_ms = now_ms.saturating_sub(window.pressure_seen_ms).min(MAX_SAMPLE_MS);
        window.pressure_seen_ms = now_ms;
        // With several processors the share can be above 1000.
        history.record_throttled(passed_ms as f64 / 1000.0 * permille.min(1000) as f64 / 1000.0, now_ms);
    }

    /// Records the end of a run.
    pub(crate) fn record_exit(
        &mut self,
        run: RunId,
        job: &JobKey,
        ending: RunExit,
        limit: &Resources,
        now_ms: u64,
    ) {
        self.endings.add(ending, now_ms);
        let window = self.runs.remove(&run);
        let Some(history) = self.jobs.get_mut(job) else { return };
        let most = limit.get(MEMORY);
        if ending.cause == Cause::OomLimit && most > 0 {
            history.memory.add(most as f64 * OOM_PEAK_FACTOR, 1.0, now_ms);
            history.record_oom_kill(now_ms);
        } else if let Some(window) =
            window.filter(|window| window.peak > 0 && ending.cause != Cause::OomLimit)
        {
            // The window is incomplete, so weight it by the fraction that has elapsed.
            let lived_ms = now_ms.saturating_sub(window.from_ms).min(MEMORY_WINDOW_MS);
            history.memory.add(window.peak as f64, lived_ms as f64 / MEMORY_WINDOW_MS as f64, now_ms);
        }
    }

    /// How many runs were ended in the last hour and day, by band and cause. Runs that exited by themselves do not count.
    pub fn exit_counts(&self, now_ms: u64) -> Vec<EndedRuns> {
        self.endings.counts(now_ms)
    }

    /// Returns the usage profile of each job.
    pub fn jobs(&self) -> &BTreeMap<JobKey, JobProfile> {
        &self.jobs
    }

    /// Returns a job's profile including the current memory peaks of `runs`, which are normally added only
    /// when their windows end.
    pub(crate) fn profile_now(
        &self,
        job: &JobKey,
        runs: impl Iterator<Item = RunId>,
        now_ms: u64,
    ) -> Option<JobProfile> {
        let mut profile = self.jobs.get(job)?.clone();
        for window in runs.filter_map(|run| self.runs.get(&run)).filter(|window| window.peak > 0) {
            profile.memory.add(window.peak as f64, 1.0, now_ms);
        }
        Some(profile)
    }

    /// Drops expired jobs and runs.
    fn tidy(&mut self, now_ms: u64) {
        self.jobs.retain(|_, job| now_ms.saturating_sub(job.last_seen_ms()) < JOB_EXPIRY_MS);
        self.runs.retain(|_, window| now_ms.saturating_sub(window.seen_ms) < MEMORY_WINDOW_MS);
    }

    fn make_room(&mut self) {
        if self.jobs.len() < MAX_JOBS {
            return;
        }
        let oldest = self.jobs.iter().min_by_key(|(_, job)| job.last_seen_ms()).map(|(job, _)| job.clone());
        oldest.map(|job| self.jobs.remove(&job));
    }
}

// The stored form of the history: one JSON record per job, keyed by name, and one for the exit counts.

impl History {
    /// Reads the stored records. One that cannot be read is left out, with a warning.
    pub fn from_records(
        records: Vec<(String, Vec<u8>)>,
        endings: Option<Vec<u8>>,
        warnings: &mut Vec<String>,
    ) -> History {
        let mut jobs = BTreeMap::new();
        for (name, bytes) in records {
            let Some((owner, job)) = name.split_once('/') else { continue };
            match serde_json::from_slice(&bytes) {
                Ok(history) => drop(jobs.insert(JobKey { owner: owner.into(), name: job.into() }, history)),
                Err(why) => {
                    warnings
                        .push(format!("the usage profile of job {name} cannot be read and is reset: {why}"));
                }
            }
        }
        let endings = endings.map(|bytes| serde_json::from_slice(&bytes)).transpose().unwrap_or_else(|why| {
            warnings.push(format!("the record of why tasks ended cannot be read and is reset: {why}"));
            None
        });
        History { jobs, endings: endings.unwrap_or_default(), ..History::default() }
    }

    /// Serializes the history into one record per job and one for the exit counts.
    pub fn to_records(&self) -> (BTreeMap<String, Vec<u8>>, Vec<u8>) {
        let one = |(job, history): (&JobKey, &JobProfile)| {
            let bytes = serde_json::to_vec(history).ok()?;
            Some((job.to_string(), bytes))
        };
        let jobs = self.jobs.iter().filter_map(one).collect();
        (jobs, serde_json::to_vec(&self.endings).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::{
        ids::{Generation, TaskKey, Uid},
        job::Band,
    };

    use super::*;

    const START: u64 = 1_700_000_000_000;
    const MIB: u64 = 1 << 20;

    fn run(index: u32) -> RunId {
        let key = TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index };
        RunId { key, generation: Generation { cell: 1, activation: 1, seq: 0 }, run: 0 }
    }

    fn job(name: &str) -> JobKey {
        JobKey { owner: "ann".into(), name: name.into() }
    }

    /// Records the usage of a task every two seconds.
    fn watch(history: &mut History, from_s: u64, to_s: u64, usage: impl Fn(u64) -> Resources) {
        for s in (from_s..to_s).step_by(2) {
            history.record_usage(run(0), &job("web"), &usage(s), START + s * 1000);
        }
    }

    #[test]
    fn cpu_counts_by_time_and_memory_by_the_peaks_of_windows() {
        let mut history = History::default();
        // CPU usage is high for a tenth of the time, and memory peaks once in the hour.
        watch(&mut history, 0, 3600, |s| {
            let cpu = if s % 100 < 10 { 500 } else { 50 };
            Resources::new(cpu, if s == 1700 { 80 * MIB } else { 60 * MIB })
        });
        let web = &history.jobs()[&job("web")];
        assert_eq!(web.observed_ms(), 3_598_000);
        let share = web.cpu.share_above(100.0);
        assert!((share - 0.1).abs() < 0.01, "{share}");
        // Five windows have ended, one of which had the peak.
        let peaks = web.memory.share_above(70.0 * MIB as f64);
        assert!((peaks - 0.2).abs() < 0.01, "{peaks}");
    }

    #[test]
    fn throttled_time_is_recorded() {
        let mut history = History::default();
        for s in (0..1000).step_by(2) {
            history.record_usage(run(0), &job("web"), &Resources::new(50, 60 * MIB), START + s * 1000);
            if s % 10 == 0 {
                history.record_throttling(run(0), &job("web"), 200, START + s * 1000);
            }
        }
        let share = history.jobs()[&job("web")].throttled_share(START + 1_000_000);
        assert!((share - 0.2).abs() < 0.01, "{share}");
    }

    #[test]
    fn a_kill_at_the_limit_counts_as_a_peak_above_it() {
        let mut history = History::default();
        watch(&mut history, 0, 120, |_| Resources::new(10, 60 * MIB));
        let limit = Resources::new(100, 64 * MIB);
        let ending = RunExit { band: Band::Batch, cause: Cause::OomLimit, notified: None };
        history.record_exit(run(0), &job("web"), ending, &limit, START + 120_000);
        let web = &history.jobs()[&job("web")];
        assert_eq!(web.memory.share_above(64.0 * MIB as f64), 1.0);
        assert!(web.kills(START + 121_000) > 0.9 && web.kills(START + 121_000 + HALF_LIFE_MS) < 0.51);
        assert_eq!(history.exit_counts(START + 121_000).len(), 1);
    }

    #[test]
    fn a_jump_of_the_clock_does_no_harm() {
        let mut history = History::default();
        let usage = |_| Resources::new(50, 60 * MIB);
        watch(&mut history, 0, 600, usage);
        let years = 20 * 365 * 86_400;
        watch(&mut history, years, years + 10, usage);
        watch(&mut history, 0, 7200, |_| Resources::new(200, 90 * MIB));
        let web = &history.jobs()[&job("web")];
        // Later samples still count: they are not mistaken for samples that are twenty years old.
        assert!(web.cpu.share_above(100.0) > 0.8, "{}", web.cpu.share_above(100.0));
        assert!(web.observed_ms() < 7_200_000 + 600_000 + 3 * MAX_SAMPLE_MS);
    }

    #[test]
    fn a_wall_clock_that_is_set_changes_nothing() {
        let limit = Resources::new(100, 64 * MIB);
        let reclaimed = RunExit { band: Band::Free, cause: Cause::Reclaimed, notified: None };
        // Minutes by the kernel, and how far the wall clock is off from then on.
        let day = 86_400_000_i64;
        let seen = |set: [i64; 3]| {
            let mut history = History::default();
            let mut at = |minute: u64, set: i64| {
                let mono_ms = minute * 60_000;
                let wall_ms = (START + mono_ms).saturating_add_signed(set);
                history.follow_clocks(Now { mono_ms, wall_ms });
                let name = if minute < 20 { "early" } else { "web" };
                history.record_usage(
                    run(minute as u32 / 20),
                    &job(name),
                    &Resources::new(50 + minute, MIB << (minute / 20)),
                    wall_ms,
                );
                if minute == 10 {
                    history.record_throttling(run(0), &job(name), 500, wall_ms);
                    history.record_exit(run(7), &job(name), reclaimed, &limit, wall_ms);
                }
                wall_ms
            };
            let off = |minute: u64| set[usize::from(minute >= 30) + usize::from(minute >= 45)];
            let now_ms = (0..60).map(|minute| at(minute, off(minute))).last().unwrap();
            let jobs = history.jobs().values().map(|job| {
                let cpu = (job.cpu.total(now_ms), job.cpu.share_above(70.0));
                let memory = (job.memory.total(now_ms), job.memory.share_above(2.0 * MIB as f64));
                let rounded = |n: f64| (n * 1e6).round();
                let age_ms = now_ms - job.last_seen_ms();
                (
                    [cpu.0, cpu.1, memory.0, memory.1, job.throttled_share(now_ms)].map(rounded),
                    age_ms,
                    job.observed_ms(),
                )
            });
            (jobs.collect::<Vec<_>>(), history.exit_counts(now_ms))
        };
        let usual = seen([0, 0, 0]);
        assert_eq!((usual.0.len(), usual.1.len()), (2, 1));
        assert_eq!(seen([0, 3650 * day, 0]), usual, "ten years ahead and back");
        assert_eq!(seen([0, -30 * day, -30 * day]), usual, "back");
        // A machine without a hardware clock that gets the time from the network.
        assert_eq!(seen([3_600_000 - START.cast_signed(), 0, 0]), usual, "from 1970");
    }

    #[test]
    fn a_profile_has_the_peaks_of_windows_that_are_not_complete() {
        let mut history = History::default();
        history.record_usage(run(0), &job("web"), &Resources::new(100, 155 * MIB), START);
        assert_eq!(history.jobs()[&job("web")].memory.max_amount(), 0.0);
        let now = history.profile_now(&job("web"), [run(0)].into_iter(), START).unwrap();
        assert!(now.memory.max_amount() >= 155.0 * MIB as f64);
    }

    #[test]
    fn memory_is_bounded_and_the_stored_form_is_read_back() {
        let mut history = History::default();
        let usage = |s: u64| Resources::new(1 << (s % 20), MIB << (s % 14));
        for n in 0..MAX_JOBS as u64 + 50 {
            history.record_usage(run(0), &job(&format!("j{n:04}")), &usage(n), START + n);
        }
        assert_eq!((history.jobs().len(), history.jobs().contains_key(&job("j0049"))), (MAX_JOBS, false));
        // From a thousandth of a core to a thousand cores: every bucket is used.
        let of = job("j1000");
        let begin = START + 10_000;
        for s in 0..200 {
            for at in [0, 1000, MEMORY_WINDOW_MS] {
                history.record_usage(run(1), &of, &usage(s), begin + s * 2 * MEMORY_WINDOW_MS + at);
            }
        }
        let one = &history.jobs()[&of];
        let text = serde_json::to_string(one).unwrap();
        let back: JobProfile = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&back).unwrap(), text);
        assert!(text.len() < 1000, "{} bytes: {text}", text.len());
        for limit in [10.0, 1000.0, 1e5] {
            assert!((one.cpu.share_above(limit) - back.cpu.share_above(limit)).abs() < 0.001);
        }
        history.tidy(START + 100 * JOB_EXPIRY_MS);
        assert!(history.jobs().is_empty());
    }
}
