//! Compares a value with and without other tasks on a noisy machine. Each round has three windows: twice alone and once
//! beside the other tasks. The result is the median of the ratios within each round; the ratios of the two windows
//! alone show the noise.

use crate::report::{at_share, verdict};

/// The windows of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Window {
    Alone,
    AloneAgain,
    Beside,
}

use Window::{Alone, AloneAgain, Beside};

/// The order of the windows, which changes from round to round.
pub(crate) fn window_order(round: usize) -> [Window; 3] {
    [[Alone, AloneAgain, Beside], [Beside, Alone, AloneAgain], [Alone, Beside, AloneAgain]][round % 3]
}

/// One value for each window, round by round.
#[derive(Debug, Default)]
pub(crate) struct PairedSamples {
    rounds: Vec<[f64; 3]>,
}

impl PairedSamples {
    pub(crate) fn begin_round(&mut self) {
        self.rounds.push([0.0; 3]);
    }

    pub(crate) fn record(&mut self, window: Window, value: f64) {
        if let Some(round) = self.rounds.last_mut() {
            round[window as usize] = value;
        }
    }

    /// The sorted ratios of one window to another.
    fn ratios(&self, of: Window, to: Window) -> Vec<f64> {
        let mut all: Vec<f64> =
            self.rounds.iter().map(|round| round[of as usize] / round[to as usize]).collect();
        all.sort_by(f64::total_cmp);
        all
    }

    fn values(&self, of: Window) -> Vec<f64> {
        let mut all: Vec<f64> = self.rounds.iter().map(|round| round[of as usize]).collect();
        all.sort_by(f64::total_cmp);
        all
    }

    /// For values that should not grow. Returns whether the median ratio is at most `goal`, or at most the noise (the
    /// 90th percentile of the ratios without other tasks).
    pub(crate) fn show_at_most(&self, what: &str, goal: f64, unit: &str) -> bool {
        let (beside, alone) = (self.ratios(Beside, Alone), self.ratios(AloneAgain, Alone));
        let goal = goal.max(quantile(&alone, 0.9));
        let met = quantile(&beside, 0.5) <= goal;
        self.show(what, unit, &format!("goal ≤ {goal:.2}: {}", verdict(met)));
        met
    }

    /// For values that should not shrink. Returns whether the median ratio is at least `goal` times the median ratio
    /// without other tasks.
    pub(crate) fn show_at_least(&self, what: &str, goal: f64, unit: &str) -> bool {
        let (beside, alone) = (self.ratios(Beside, Alone), self.ratios(AloneAgain, Alone));
        let goal = goal * quantile(&alone, 0.5).min(1.0);
        let met = quantile(&beside, 0.5) >= goal;
        self.show(what, unit, &format!("goal ≥ {goal:.2}: {}", verdict(met)));
        met
    }

    /// Prints values without a goal.
    pub(crate) fn show(&self, what: &str, unit: &str, verdict: &str) {
        let (beside, alone) = (self.ratios(Beside, Alone), self.ratios(AloneAgain, Alone));
        println!(
            "  {what:28} {:>9.2} {unit} alone, {:>9.2} {unit} beside   beside/alone {:.2} ({:.2} to {:.2})   alone/alone {:.2}, p90 {:.2}   {verdict}",
            quantile(&self.values(Alone), 0.5),
            quantile(&self.values(Beside), 0.5),
            quantile(&beside, 0.5),
            quantile(&beside, 0.1),
            quantile(&beside, 0.9),
            quantile(&alone, 0.5),
            quantile(&alone, 0.9),
        );
    }
}

/// Pearson's correlation coefficient of the pairs.
pub(crate) fn correlation(pairs: &[[f64; 2]]) -> f64 {
    let number = pairs.len() as f64;
    let mean = |of: usize| pairs.iter().map(|both| both[of]).sum::<f64>() / number;
    let means = [mean(0), mean(1)];
    let sum = |a: usize, b: usize| -> f64 {
        pairs.iter().map(|both| (both[a] - means[a]) * (both[b] - means[b])).sum()
    };
    sum(0, 1) / (sum(0, 0) * sum(1, 1)).sqrt()
}

/// The quantile of sorted values.
pub(crate) fn quantile(sorted: &[f64], share: f64) -> f64 {
    at_share(sorted, share).unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_within_a_round() {
        let mut pairs = PairedSamples::default();
        for (alone, again, beside) in [(1.0, 1.1, 3.0), (10.0, 10.0, 20.0), (2.0, 2.0, 2.2)] {
            pairs.begin_round();
            pairs.record(Alone, alone);
            pairs.record(AloneAgain, again);
            pairs.record(Beside, beside);
        }
        assert_eq!(quantile(&pairs.ratios(Beside, Alone), 0.5), 2.0);
        assert!(pairs.show_at_most("x", 2.0, "ms") && !pairs.show_at_most("x", 1.9, "ms"));
        assert!(pairs.show_at_least("x", 2.0, "a second") && !pairs.show_at_least("x", 2.1, "a second"));
    }

    #[test]
    fn correlation_is_computed() {
        assert!((correlation(&[[1.0, 3.0], [2.0, 2.0], [3.0, 1.0]]) + 1.0).abs() < 1e-9);
        assert!(correlation(&[[1.0, 1.0], [2.0, 2.0], [1.0, 2.0], [2.0, 1.0]]).abs() < 1e-9);
    }

    #[test]
    fn without_samples_no_goal_is_met() {
        assert!(
            !PairedSamples::default().show_at_most("x", 9.0, "ms")
                && !PairedSamples::default().show_at_least("x", 0.0, "")
        );
    }
}
