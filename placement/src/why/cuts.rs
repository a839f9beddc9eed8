//! Finds the cheapest reduction of a task's requests with which enough tasks fit.

use std::collections::BTreeSet;

use model::{
    obstacle::{format_amount, resource_name},
    resources::{CPU, DISK, MEMORY, Resources},
    sizing::{Automatic, INITIAL_REQUEST, RequestRange},
};
use serde_json::{Value, json};

/// The number of steps in which a reduction's cost rises. Each step is 5 % of the request.
const STEPS: u64 = 20;
/// Maximum number of step combinations to try. Two resources have 441.
const MAX_COMBINATIONS: usize = 2_000;

/// A reduced request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cut {
    resource: String,
    amount: u64,
    was: u64,
    setting: Setting,
}

/// What a cut changes in the job file. An automatic resource stays automatic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Setting {
    Number,
    Min,
    Max,
    MinAndMax,
}

impl Setting {
    fn new(resource: &str, range: Option<RequestRange>, was: u64, amount: u64) -> Setting {
        match range.map(|range| range.min.unwrap_or(0)) {
            None => Setting::Number,
            Some(min) if min <= amount => Setting::Max,
            // Only `min` holds the request up, so the limit can stay.
            Some(min) if min >= was && amount >= INITIAL_REQUEST.get(resource) => Setting::Min,
            Some(_) => Setting::MinAndMax,
        }
    }
}

impl Cut {
    pub(super) fn cost(&self) -> u32 {
        cost(((self.was - self.amount).saturating_mul(STEPS)).div_ceil(self.was.max(1)))
    }

    /// The key in `[task]`.
    pub(super) fn key(&self) -> String {
        match self.resource.as_str() {
            CPU | MEMORY | DISK => resource_name(&self.resource).to_string(),
            other => format!("resources.{other}"),
        }
    }

    /// What follows [`Self::key`] in each key that gets the new value.
    pub(super) fn key_suffixes(&self) -> &'static [&'static str] {
        match self.setting {
            Setting::Number => &[""],
            Setting::Min => &[".min"],
            Setting::Max => &[".max"],
            Setting::MinAndMax => &[".min", ".max"],
        }
    }

    /// The words that precede [`Self::text`].
    pub(super) fn effect(&self) -> &'static str {
        match self.setting {
            Setting::Number => "each task may use",
            Setting::Min => "each task requests at least",
            Setting::Max | Setting::MinAndMax => "each task may request and use at most",
        }
    }

    /// The new value, as in a job file.
    pub(super) fn value(&self) -> Value {
        match self.resource.as_str() {
            CPU | MEMORY | DISK => json!(exact_amount(&self.resource, self.amount)),
            _ => json!(self.amount),
        }
    }

    pub(super) fn text(&self) -> String {
        let new = exact_amount(&self.resource, self.amount);
        let old = exact_amount(&self.resource, self.was);
        format!("{new} of {} instead of {old}", resource_name(&self.resource))
    }
}

fn cost(steps: u64) -> u32 {
    if steps == 0 { 0 } else { 10 + 2 * steps as u32 }
}

/// Suggested amounts are multiples of this.
pub(super) fn unit(resource: &str) -> u64 {
    if matches!(resource, MEMORY | DISK) { 1 << 20 } else { 1 }
}

/// An amount as in a job file, exact to the MiB.
pub fn exact_amount(resource: &str, amount: u64) -> String {
    match resource {
        MEMORY | DISK if amount > 0 && amount.is_multiple_of(1 << 30) => format!("{}GiB", amount >> 30),
        MEMORY | DISK if amount >= 1 << 20 => format!("{}MiB", amount >> 20),
        _ => format_amount(resource, amount),
    }
}

/// Finds the cheapest reductions of `request` that satisfy `fits`, which receives the amounts in the order of
/// `request`. Memory and disk stay above `used`. Returns an empty list if no reduction is needed, and `None` if
/// none helps.
pub(super) fn cuts(
    request: &Resources,
    automatic: Automatic,
    used: &Resources,
    fits: impl Fn(&[u64]) -> bool,
) -> Option<Vec<Cut>> {
    let (names, was): (Vec<&str>, Vec<u64>) =
        request.0.iter().map(|(name, was)| (name.as_str(), *was)).unzip();
    if fits(&was) {
        return Some(Vec::new());
    }
    let all = || 0..names.len();
    // The lowest amount that can be reached within this many steps.
    let amount = |at: usize, steps: u64| {
        let least = match names[at] {
            CPU => 1,
            MEMORY | DISK => used.get(names[at]).saturating_add(1),
            _ => 0,
        };
        let kept = was[at].saturating_mul(STEPS - steps).div_ceil(STEPS);
        kept.max(least).min(was[at]).next_multiple_of(unit(names[at])).min(was[at])
    };
    let amounts = |steps: &[u64]| -> Vec<u64> { all().map(|at| amount(at, steps[at])).collect() };
    // A lower bound for each resource: the steps that it needs when all others are at their minimum.
    let needed = |at: usize| {
        let alone =
            |steps: u64| all().map(|other| if other == at { steps } else { STEPS }).collect::<Vec<_>>();
        (0..=STEPS).find(|steps| fits(&amounts(&alone(*steps))))
    };
    let mut queue = BTreeSet::from([(0, all().map(needed).collect::<Option<Vec<u64>>>()?)]);
    let mut new = (0..MAX_COMBINATIONS).find_map(|_| {
        let (_, steps) = queue.pop_first()?;
        for at in all().filter(|at| steps[*at] < STEPS) {
            let mut more = steps.clone();
            more[at] += 1;
            queue.insert((more.iter().copied().map(cost).sum::<u32>(), more));
        }
        Some(amounts(&steps)).filter(|amounts| fits(amounts))
    })?;
    let mut cuts = Vec::new();
    for at in all() {
        if new[at] < was[at] {
            let unit = unit(names[at]);
            let units = super::largest(new[at] / unit..=was[at] / unit, |units| {
                new[at] = units * unit;
                fits(&new)
            });
            new[at] = units * unit;
            let setting = Setting::new(names[at], automatic.get(names[at]), was[at], new[at]);
            cuts.push(Cut { resource: names[at].into(), amount: new[at], was: was[at], setting });
        }
    }
    Some(cuts)
}
