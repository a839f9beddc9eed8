//! Peak predictors from the literature, for comparison: those of the EuroSys'21 paper "Take it to the limit". Each uses a
//! task's last [`WINDOW_SAMPLES`] samples; a task with fewer samples counts at its limit.

use std::collections::BTreeMap;

use estimate::{Amounts, CPU, MEMORY};

/// Samples per task: 2 h of five-minute samples.
const WINDOW_SAMPLES: usize = 24;
/// The percentile of a task's samples that `rc-like` takes.
const PERCENTILE: f64 = 0.99;
/// Standard deviations above the mean that `n-sigma` takes.
const SIGMAS: f64 = 5.0;
/// The share of the limits that `borg-default` predicts.
const BORG_SHARE: f64 = 0.9;

/// The predicted peaks of one node and resource.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Baselines {
    pub limit: f64,
    pub borg_default: f64,
    pub rc_like: f64,
    pub n_sigma: f64,
    /// The maximum of `rc_like` and `n_sigma`.
    pub max: f64,
}

/// A ring of a task's last samples. Once it is full, the oldest is at `next`.
#[derive(Debug, Clone, Default)]
struct Ring {
    samples: [[f32; WINDOW_SAMPLES]; 2],
    next: usize,
    full: bool,
}

impl Ring {
    fn push(&mut self, usage: Amounts) {
        for resource in [CPU, MEMORY] {
            self.samples[resource][self.next] = usage[resource] as f32;
        }
        self.next = (self.next + 1) % WINDOW_SAMPLES;
        self.full |= self.next == 0;
    }
}

/// The last samples of a node's tasks.
#[derive(Debug, Clone, Default)]
pub(crate) struct UsageWindows {
    rings: BTreeMap<u32, Ring>,
}

impl UsageWindows {
    /// Adds a sample of a task.
    pub(super) fn observe(&mut self, task: u32, usage: Amounts) {
        self.rings.entry(task).or_default().push(usage);
    }

    /// Predicts the peak of these tasks, given with their limits, from the samples so far.
    pub(super) fn predict(&self, resource: usize, tasks: impl Iterator<Item = (u32, f64)>) -> Baselines {
        let mut limit = 0.0;
        let mut cold = 0.0;
        let mut percentiles = 0.0;
        let mut sums = [0.0; WINDOW_SAMPLES];
        for (task, of) in tasks {
            limit += of;
            let Some(ring) = self.rings.get(&task).filter(|ring| ring.full) else {
                cold += of;
                continue;
            };
            let samples = &ring.samples[resource];
            percentiles += percentile(samples);
            for (age, sum) in sums.iter_mut().enumerate() {
                *sum += f64::from(samples[(ring.next + age) % WINDOW_SAMPLES]);
            }
        }
        let rc_like = limit.min(cold + percentiles);
        let n_sigma = limit.min(cold + mean_and_sigmas(&sums));
        Baselines { limit, borg_default: BORG_SHARE * limit, rc_like, n_sigma, max: rc_like.max(n_sigma) }
    }
}

/// The percentile, linearly interpolated between the two nearest samples.
fn percentile(samples: &[f32; WINDOW_SAMPLES]) -> f64 {
    let mut sorted = *samples;
    sorted.sort_unstable_by(f32::total_cmp);
    let place = PERCENTILE * (WINDOW_SAMPLES - 1) as f64;
    let below = place.floor() as usize;
    let [low, high] = [below, (below + 1).min(WINDOW_SAMPLES - 1)].map(|at| f64::from(sorted[at]));
    low + (high - low) * (place - below as f64)
}

fn mean_and_sigmas(sums: &[f64; WINDOW_SAMPLES]) -> f64 {
    let mean = sums.iter().sum::<f64>() / WINDOW_SAMPLES as f64;
    let variance = sums.iter().map(|sum| (sum - mean).powi(2)).sum::<f64>() / WINDOW_SAMPLES as f64;
    mean + SIGMAS * variance.sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_counts_at_its_limit_until_its_window_is_full() {
        let mut windows = UsageWindows::default();
        for n in 0..WINDOW_SAMPLES as u32 {
            let cold = windows.predict(CPU, [(0, 1000.0)].into_iter());
            assert_eq!(
                (cold.limit, cold.borg_default, cold.max),
                (1000.0, 900.0, 1000.0),
                "after {n} samples"
            );
            windows.observe(0, [f64::from(n), 100.0]);
        }
        let warm = windows.predict(CPU, [(0, 1000.0)].into_iter());
        // 0 to 23: the percentile is at place 22.77; the deviation of n whole numbers is sqrt((n² - 1) / 12).
        assert!((warm.rc_like - 22.77).abs() < 1e-9, "{warm:?}");
        assert!((warm.n_sigma - (11.5 + 5.0 * (575.0_f64 / 12.0).sqrt())).abs() < 1e-9, "{warm:?}");
        assert_eq!(warm.max, warm.n_sigma);
        let beside_a_cold_one = windows.predict(MEMORY, [(0, 1000.0), (1, 50.0)].into_iter());
        assert_eq!((beside_a_cold_one.rc_like, beside_a_cold_one.n_sigma), (150.0, 150.0));
    }

    #[test]
    fn nothing_predicts_more_than_the_limits() {
        let mut windows = UsageWindows::default();
        for n in 0..2 * WINDOW_SAMPLES {
            windows.observe(7, [if n % 2 == 0 { 0.0 } else { 100.0 }; 2]);
        }
        assert_eq!(windows.predict(CPU, [(7, 100.0)].into_iter()).n_sigma, 100.0);
    }
}
