//! Counts, per band and over the last day, why runs ended and how many stopped runs got their grace period.

use std::collections::BTreeMap;

use model::{job::Band, task::Cause};
use serde::{Deserialize, Serialize};
use wire::observe::usage::EndedRuns;

/// Exits within a slot of this length are counted together.
const SLOT_MS: u64 = 300_000;
const SLOTS_PER_HOUR: u64 = 12;
const SLOTS_PER_DAY: u64 = 24 * SLOTS_PER_HOUR;

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunExit {
    pub band: Band,
    pub cause: Cause,
    /// Set if it was stopped with SIGTERM: whether it ended by itself, or had its whole grace period before SIGKILL.
    pub notified: Option<bool>,
}

/// Counts, sorted by slot, band and cause. Only those of the last day are kept, so their number is bounded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExitCounts(Vec<Count>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Count {
    slot: u64,
    band: Band,
    cause: Cause,
    all: u32,
    #[serde(default)]
    told: u32,
    #[serde(default)]
    notified: u32,
}

impl ExitCounts {
    pub(super) fn add(&mut self, ending: RunExit, now_ms: u64) {
        let RunExit { band, cause, notified } = ending;
        if cause == Cause::Exited {
            return;
        }
        let slot = now_ms / SLOT_MS;
        // After a clock was set back, slots may be in the future: they are dropped too.
        self.0.retain(|count| count.slot + SLOTS_PER_DAY > slot && count.slot <= slot);
        let told = u32::from(notified.is_some());
        let notified = u32::from(notified == Some(true));
        self.add_count(Count { slot, band, cause, all: 1, told, notified });
    }

    fn add_count(&mut self, new: Count) {
        let key = |count: &Count| (count.slot, count.band, count.cause);
        match self.0.binary_search_by_key(&key(&new), key) {
            Ok(position) => {
                let sum = &mut self.0[position];
                sum.all = sum.all.saturating_add(new.all);
                sum.told = sum.told.saturating_add(new.told);
                sum.notified = sum.notified.saturating_add(new.notified);
            }
            Err(position) => self.0.insert(position, new),
        }
    }

    /// Shifts all times after the wall clock was set.
    pub(super) fn shift(&mut self, by_ms: i64) {
        for count in &mut self.0 {
            count.slot = count.slot.saturating_add_signed(by_ms / SLOT_MS.cast_signed());
        }
    }

    pub(super) fn merge(&mut self, other: ExitCounts) {
        for count in other.0 {
            self.add_count(count);
        }
    }

    pub(super) fn counts(&self, now_ms: u64) -> Vec<EndedRuns> {
        let slot = now_ms / SLOT_MS;
        let of_a_day = self.0.iter().filter(|count| count.slot + SLOTS_PER_DAY > slot && count.slot <= slot);
        sum_ended(of_a_day.map(|&Count { slot: at, band, cause, all, told, notified }| {
            let hour = if at + SLOTS_PER_HOUR > slot { all } else { 0 };
            EndedRuns { band, cause, hour, day: all, told, notified }
        }))
    }
}

/// Aggregates the counts by band and cause.
pub(crate) fn sum_ended(all: impl Iterator<Item = EndedRuns>) -> Vec<EndedRuns> {
    let mut sums: BTreeMap<_, EndedRuns> = BTreeMap::new();
    for ended in all {
        let none = EndedRuns { hour: 0, day: 0, told: 0, notified: 0, ..ended };
        let sum = sums.entry((ended.band, ended.cause)).or_insert(none);
        sum.hour = sum.hour.saturating_add(ended.hour);
        sum.day = sum.day.saturating_add(ended.day);
        sum.told = sum.told.saturating_add(ended.told);
        sum.notified = sum.notified.saturating_add(ended.notified);
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const START: u64 = 1_000_000 * SLOT_MS;
    const MINUTE: u64 = 60_000;

    fn ending(band: Band, cause: Cause, notified: Option<bool>) -> RunExit {
        RunExit { band, cause, notified }
    }

    #[test]
    fn the_last_hour_and_the_last_day_are_counted() {
        let mut endings = ExitCounts::default();
        let reclaimed = ending(Band::Free, Cause::Reclaimed, None);
        endings.add(reclaimed, START);
        endings.add(reclaimed, START + 30 * MINUTE);
        endings.add(ending(Band::Batch, Cause::OomLimit, None), START + 30 * MINUTE);
        endings.add(ending(Band::Batch, Cause::Exited, None), START);
        let at = |minute: u64| -> Vec<(Band, Cause, u32, u32)> {
            let counts = endings.counts(START + minute * MINUTE);
            counts.iter().map(|e| (e.band, e.cause, e.hour, e.day)).collect()
        };
        let free = (Band::Free, Cause::Reclaimed);
        let batch = (Band::Batch, Cause::OomLimit);
        assert_eq!(at(31), [(free.0, free.1, 2, 2), (batch.0, batch.1, 1, 1)]);
        assert_eq!(at(65), [(free.0, free.1, 1, 2), (batch.0, batch.1, 1, 1)]);
        assert_eq!(at(24 * 60 + 10), [(free.0, free.1, 0, 1), (batch.0, batch.1, 0, 1)]);
        assert_eq!(at(25 * 60), []);
        // A day later, all earlier counts have expired.
        endings.add(ending(Band::Free, Cause::OomHost, None), START + 25 * 60 * MINUTE);
        assert_eq!(endings.0.len(), 1);
    }

    #[test]
    fn stored_counts_are_added_to_new_ones() {
        let mut before = ExitCounts::default();
        let stopped = |notified| ending(Band::Batch, Cause::Stopped, notified);
        before.add(stopped(Some(true)), START);
        before.add(stopped(Some(false)), START);
        let text = serde_json::to_string(&before).unwrap();
        assert_eq!(
            text,
            r#"[{"slot":1000000,"band":"batch","cause":"stopped","all":2,"told":2,"notified":1}]"#
        );
        let mut now = ExitCounts::default();
        now.add(stopped(Some(true)), START + MINUTE);
        now.add(stopped(None), START + 10 * MINUTE);
        now.merge(serde_json::from_str(&text).unwrap());
        let sums: Vec<_> =
            now.counts(START + 10 * MINUTE).iter().map(|e| (e.day, e.told, e.notified)).collect();
        assert_eq!(sums, [(4, 3, 2)]);
    }
}
