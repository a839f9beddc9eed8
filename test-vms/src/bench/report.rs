//! Samples of durations, and the printing of results and goals.

use std::time::Duration;

/// The samples of one program.
#[derive(Debug, Default)]
pub(crate) struct Series {
    name: String,
    samples: Vec<Duration>,
}

impl Series {
    pub(crate) fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), samples: Vec::new() }
    }

    /// A peer's known result, for machines on which the peer cannot be measured.
    pub(crate) fn known_result(name: &str, figure: Duration) -> Self {
        Self { name: format!("{name} (known result)"), samples: vec![figure] }
    }

    pub(crate) fn push(&mut self, sample: Duration) {
        self.samples.push(sample);
    }

    /// The median; zero without samples.
    pub(crate) fn median(&self) -> Duration {
        self.quantile(0.5)
    }

    /// The longest sample; zero without samples.
    pub(crate) fn worst(&self) -> Duration {
        self.quantile(1.0)
    }

    /// Zero without samples.
    pub(crate) fn quantile(&self, share: f64) -> Duration {
        let mut sorted = self.samples.clone();
        sorted.sort_unstable();
        at_share(&sorted, share).unwrap_or_default()
    }
}

/// Prints covey's series, which is the first, with its goal, and the peers' series with the ratio of the medians.
/// Returns whether the goal is met.
pub(crate) fn show(series: &[Series], goal: Duration) -> bool {
    let Some(covey) = series.first() else { return false };
    let met = !covey.samples.is_empty() && covey.median() <= goal;
    println!("  {:28} {:>10} {:>10} {:>10} {:>10}   covey/peer", "", "median", "p10", "p90", "worst");
    for one in series {
        let ratio = if std::ptr::eq(one, covey) {
            format!("goal ≤ {} ms: {}", goal.as_millis(), verdict(met))
        } else {
            format!("{:.2}", covey.median().as_secs_f64() / one.median().as_secs_f64())
        };
        let [median, p10, p90, worst] = [0.5, 0.1, 0.9, 1.0].map(|share| millis(one.quantile(share)));
        println!("  {:28} {median:>10} {p10:>10} {p90:>10} {worst:>10}   {ratio}", one.name);
    }
    met
}

/// Like [`show`], with a second goal for covey's worst sample.
pub(crate) fn show_with_worst(series: &[Series], [median, worst]: [Duration; 2]) -> bool {
    let longest = series.first().map_or(Duration::MAX, Series::worst);
    show(series, median)
        & show_at_most("the worst", longest.as_secs_f64() * 1e3, worst.as_secs_f64() * 1e3, "ms")
}

/// Prints covey's series, which is the first, and the peers' series. Returns whether covey's median is at most `goal`
/// times that of the first peer; false without a peer.
pub(crate) fn show_ratio(series: &[Series], goal: f64) -> bool {
    let Some(covey) = series.first() else { return false };
    let mut met = false;
    for (place, one) in series.iter().enumerate() {
        let ratio = covey.median().as_secs_f64() / one.median().as_secs_f64();
        let comparison = match place {
            0 => String::new(),
            1 => {
                met = ratio <= goal;
                format!("{ratio:.2}   goal ≤ {goal} ×: {}", verdict(met))
            }
            _ => format!("{ratio:.2}"),
        };
        let [p10, p90] = [0.1, 0.9].map(|share| millis(one.quantile(share)));
        println!("  {:28} {:>10} {p10:>10} {p90:>10}   {comparison}", one.name, millis(one.median()));
    }
    met
}

/// A duration in milliseconds with one decimal.
pub(crate) fn millis(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1e3)
}

/// Prints a value with its upper limit; returns whether it is met.
pub(crate) fn show_at_most(what: &str, value: f64, goal: f64, unit: &str) -> bool {
    let met = value <= goal;
    let places = if goal < 1.0 { 3 } else { 1 };
    println!("  {what:28} {value:>7.places$} {unit}   goal ≤ {goal} {unit}: {}", verdict(met));
    met
}

/// Prints a value with its lower limit; returns whether it is met.
pub(crate) fn show_at_least(what: &str, value: f64, goal: f64, unit: &str) -> bool {
    let met = value >= goal;
    println!("  {what:28} {value:>7.1} {unit}   goal ≥ {goal} {unit}: {}", verdict(met));
    met
}

/// Prints whether a condition holds, and returns it.
pub(crate) fn show_check(what: &str, holds: bool, detail: &str) -> bool {
    println!("  {what:44} {}   {detail}", if holds { "yes" } else { "NO" });
    holds
}

/// Prints the number of things that should not be, and the first one; returns whether there is none.
pub(crate) fn show_none(what: &str, found: &[impl ToString]) -> bool {
    let detail = format!("{} {}", found.len(), found.first().map(ToString::to_string).unwrap_or_default());
    show_check(what, found.is_empty(), &detail)
}

pub(crate) fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "MISSED" }
}

/// The quantile of sorted values.
pub(crate) fn at_share<T: Copy>(sorted: &[T], share: f64) -> Option<T> {
    sorted.get((share * sorted.len().saturating_sub(1) as f64).round() as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_one() {
        let mut series = Series::new("x");
        assert_eq!(series.median(), Duration::ZERO);
        for millis in [9, 1, 5, 7, 3] {
            series.push(Duration::from_millis(millis));
        }
        assert_eq!(series.median(), Duration::from_millis(5));
        assert_eq!(series.quantile(0.9), Duration::from_millis(9));
    }
}
