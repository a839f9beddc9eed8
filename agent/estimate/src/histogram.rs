//! A histogram with exponential buckets whose weights halve each day, as in Google's VPA recommender
//! (<https://github.com/kubernetes/autoscaler>, `vertical-pod-autoscaler`).

use serde::{Deserialize, Serialize};

/// The half-life of a measurement's weight.
pub const HALF_LIFE_MS: u64 = 86_400_000;
/// Number of consecutive buckets that are kept. Smaller amounts count in the lowest one, since the large amounts matter.
const MAX_BUCKETS: usize = 58;
/// Weights are relative to a reference time. After this many half-lives it is moved, so that they do not overflow.
const REBASE_HALF_LIVES: f64 = 20.0;

/// The bucket boundaries: each is the previous one times `ratio`.
#[derive(Debug, Clone, Copy)]
struct Scale {
    /// The upper end of the first bucket.
    first: f64,
    ratio: f64,
}

/// Thousandths of a core, with an error of at most 10 %, over a range of 1:250.
const CPU: Scale = Scale { first: 1.0, ratio: 1.1 };
/// Bytes, with an error of at most 5 %, over a range of 1:17.
const MEMORY: Scale = Scale { first: 1048576.0, ratio: 1.05 };

impl Scale {
    fn bucket(self, amount: f64) -> u16 {
        if amount <= self.first {
            return 0;
        }
        ((amount / self.first).ln() / self.ratio.ln() - 1e-9).ceil() as u16
    }

    /// The largest amount in a bucket.
    fn end(self, bucket: u16) -> f64 {
        self.first * self.ratio.powi(i32::from(bucket))
    }
}

/// A histogram of CPU or memory usage. They have different buckets.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "StoredHistogram", into = "StoredHistogram")]
pub struct Histogram<const IS_MEMORY: bool> {
    /// The reference time of the weights.
    at_ms: u64,
    /// The first bucket that is held.
    lowest: u16,
    weights: Vec<f32>,
}

impl<const IS_MEMORY: bool> Histogram<IS_MEMORY> {
    const SCALE: Scale = if IS_MEMORY { MEMORY } else { CPU };

    /// Adds a weighted measurement taken at the wall-clock time `now_ms`.
    pub fn add(&mut self, amount: f64, weight: f64, now_ms: u64) {
        if self.weights.is_empty() || now_ms + HALF_LIFE_MS < self.at_ms {
            // The clock was set back: the old weights count as new.
            self.at_ms = now_ms;
        }
        let age = (now_ms as f64 - self.at_ms as f64) / HALF_LIFE_MS as f64;
        if age > REBASE_HALF_LIVES {
            self.rebase(now_ms);
            return self.add(amount, weight, now_ms);
        }
        self.put(Self::SCALE.bucket(amount), (weight * age.exp2()) as f32);
    }

    fn put(&mut self, bucket: u16, weight: f32) {
        if self.weights.is_empty() {
            self.lowest = bucket;
        }
        if bucket < self.lowest {
            let more = usize::from(self.lowest - bucket).min(MAX_BUCKETS - self.weights.len());
            self.lowest -= more as u16;
            self.weights.splice(0..0, vec![0.0; more]);
        }
        let mut at = usize::from(bucket.saturating_sub(self.lowest));
        if at >= MAX_BUCKETS {
            // Merge the lowest buckets into one.
            let over = (at + 1 - MAX_BUCKETS).min(self.weights.len());
            let merged: f32 = self.weights.drain(..over).sum();
            self.lowest = bucket + 1 - MAX_BUCKETS as u16;
            at = MAX_BUCKETS - 1;
            match self.weights.first_mut() {
                Some(first) => *first += merged,
                None => self.weights.push(merged),
            }
        }
        if at >= self.weights.len() {
            self.weights.reserve_exact(at + 1 - self.weights.len());
            self.weights.resize(at + 1, 0.0);
        }
        self.weights[at] += weight;
    }

    /// Shifts the reference time after the wall clock was set.
    pub(super) fn shift(&mut self, by_ms: i64) {
        self.at_ms = self.at_ms.saturating_add_signed(by_ms);
    }

    /// Moves the reference time.
    fn rebase(&mut self, at_ms: u64) {
        let age = (at_ms as f64 - self.at_ms as f64) / HALF_LIFE_MS as f64;
        let factor = (-age).exp2() as f32;
        self.weights.iter_mut().for_each(|weight| *weight *= factor);
        self.at_ms = at_ms;
    }

    /// Adds the other's weights.
    pub(super) fn merge(&mut self, other: &Self) {
        let mut other = other.clone();
        if other.weights.is_empty() {
            return;
        }
        if self.weights.is_empty() {
            *self = other;
            return;
        }
        let newest = self.at_ms.max(other.at_ms);
        self.rebase(newest);
        other.rebase(newest);
        for (n, weight) in other.weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0) {
            self.put(other.lowest + n as u16, *weight);
        }
    }

    /// Sum of the weights, as of now.
    pub fn total(&self, now_ms: u64) -> f64 {
        let age = (now_ms as f64 - self.at_ms as f64) / HALF_LIFE_MS as f64;
        self.sum() * (-age).exp2()
    }

    fn sum(&self) -> f64 {
        self.weights.iter().map(|weight| f64::from(*weight)).sum()
    }

    /// The share of the weight above an amount. Within a bucket the amounts are assumed to be spread evenly.
    pub fn share_above(&self, amount: f64) -> f64 {
        let sum = self.sum();
        if sum <= 0.0 {
            return 0.0;
        }
        let above = self.buckets().map(|(from, to, weight)| {
            if amount <= from { weight } else { weight * (to - amount).max(0.0) / (to - from) }
        });
        (above.sum::<f64>() / sum).clamp(0.0, 1.0)
    }

    /// Returns the smallest amount that was exceeded for at most `share` of the time, accurate to 0.1% of the
    /// maximum.
    pub fn exceeded_for(&self, share: f64) -> f64 {
        let most = self.max_amount();
        let mut low = 0.0;
        let mut high = most;
        while high - low > (most / 1000.0).max(0.5) {
            let middle = (low + high) / 2.0;
            if self.share_above(middle) <= share { high = middle } else { low = middle }
        }
        high
    }

    /// The largest amount, rounded up to the end of its bucket; 0 if there is none.
    pub fn max_amount(&self) -> f64 {
        self.buckets().filter(|(.., weight)| *weight > 0.0).map(|(_, to, _)| to).last().unwrap_or(0.0)
    }

    /// Returns the weighted mean, or 0 if the histogram is empty.
    pub fn mean(&self) -> f64 {
        let sum = self.sum();
        let total: f64 = self.buckets().map(|(from, to, weight)| (from + to) / 2.0 * weight).sum();
        if sum > 0.0 { total / sum } else { 0.0 }
    }

    /// The standard deviation of the amounts' logarithms.
    pub fn spread(&self) -> f64 {
        let sum = self.sum().max(f64::MIN_POSITIVE);
        let logs = || self.buckets().map(|(_, to, weight)| (to.max(1.0).ln(), weight / sum));
        let mean: f64 = logs().map(|(log, weight)| log * weight).sum();
        logs().map(|(log, weight)| (log - mean).powi(2) * weight).sum::<f64>().sqrt()
    }

    /// Yields the lower bound, upper bound and weight of each bucket.
    fn buckets(&self) -> impl Iterator<Item = (f64, f64, f64)> {
        self.weights.iter().enumerate().map(move |(n, weight)| {
            let bucket = self.lowest + n as u16;
            let from = if bucket == 0 { 0.0 } else { Self::SCALE.end(bucket - 1) };
            (from, Self::SCALE.end(bucket), f64::from(*weight))
        })
    }
}

/// The form on disk and on the wire: weights relative to the largest, which is `most`.
#[derive(Serialize, Deserialize)]
struct StoredHistogram {
    at_ms: u64,
    lowest: u16,
    most: f32,
    weights: Vec<u16>,
}

/// The largest weight is written as this number.
const STORED_MAX: f32 = 50_000.0;

impl<const IS_MEMORY: bool> From<Histogram<IS_MEMORY>> for StoredHistogram {
    fn from(held: Histogram<IS_MEMORY>) -> StoredHistogram {
        let most = held.weights.iter().copied().fold(0.0, f32::max);
        let part = |weight: &f32| if most > 0.0 { (weight / most * STORED_MAX).round() as u16 } else { 0 };
        let weights = held.weights.iter().map(part).collect();
        StoredHistogram { at_ms: held.at_ms, lowest: held.lowest, most, weights }
    }
}

impl<const IS_MEMORY: bool> From<StoredHistogram> for Histogram<IS_MEMORY> {
    fn from(kept: StoredHistogram) -> Self {
        let most = if kept.most.is_finite() { kept.most.max(0.0) } else { 0.0 };
        let weights =
            kept.weights.iter().take(MAX_BUCKETS).map(|part| f32::from(*part) / STORED_MAX * most).collect();
        Histogram { at_ms: kept.at_ms, lowest: kept.lowest.min(2_000), weights }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    fn of(amounts: &[(f64, f64)]) -> Histogram<false> {
        let mut held = Histogram::default();
        amounts.iter().for_each(|(amount, weight)| held.add(*amount, *weight, NOW));
        held
    }

    #[test]
    fn shares_are_exact_within_a_bucket() {
        let held = of(&[(10.0, 90.0), (1000.0, 10.0)]);
        assert!((held.share_above(500.0) - 0.1).abs() < 1e-6);
        assert_eq!((held.share_above(5.0), held.share_above(1200.0)), (1.0, 0.0));
        assert!(held.max_amount() >= 1000.0 && held.max_amount() < 1100.0);
        assert!(of(&[(0.0, 1.0)]).max_amount() == 1.0 && of(&[]).max_amount() == 0.0);
    }

    #[test]
    fn weights_halve_each_day() {
        let mut held = of(&[(10.0, 100.0)]);
        held.add(1000.0, 100.0, NOW + HALF_LIFE_MS);
        assert!((held.share_above(500.0) - 2.0 / 3.0).abs() < 1e-6);
        assert!((held.total(NOW + HALF_LIFE_MS) - 150.0).abs() < 1e-3);
        // However long it goes on, nothing overflows.
        for day in 2..100 {
            held.add(10.0, 100.0, NOW + day * HALF_LIFE_MS);
        }
        assert!((held.total(NOW + 99 * HALF_LIFE_MS) - 200.0).abs() < 0.1);
    }

    #[test]
    fn the_large_amounts_are_kept_apart_and_the_small_ones_become_one() {
        let up = of(&[(1.0, 5.0), (20.0, 3.0), (1e6, 1.0), (1e5, 1.0)]);
        let down = of(&[(1e6, 1.0), (1e5, 1.0), (20.0, 3.0), (1.0, 5.0)]);
        for held in [up, down] {
            assert_eq!(held.weights.len(), MAX_BUCKETS);
            assert!((held.share_above(5e5) - 0.1).abs() < 1e-6, "{held:?}");
            assert!((held.share_above(5e4) - 0.2).abs() < 1e-6, "{held:?}");
            assert!((held.total(NOW) - 10.0).abs() < 1e-4);
        }
    }

    #[test]
    fn two_together_are_as_one_that_saw_both() {
        let mut one = of(&[(10.0, 1.0), (700.0, 2.0)]);
        let mut other = Histogram::default();
        other.add(300.0, 6.0, NOW + HALF_LIFE_MS);
        one.merge(&other);
        let mut both = of(&[(10.0, 1.0), (700.0, 2.0)]);
        both.add(300.0, 6.0, NOW + HALF_LIFE_MS);
        for amount in [5.0, 200.0, 500.0] {
            assert!((one.share_above(amount) - both.share_above(amount)).abs() < 1e-5);
        }
        one.merge(&Histogram::default());
        let mut none = Histogram::default();
        none.merge(&one);
        assert_eq!(none.weights, one.weights);
    }
}
