//! The current count of a service whose document has a range (PROTOCOL current-count).
//!
//! The count is stored beside the document. The placer can therefore change it without a new version or revision, and
//! a submission does not reset it.

use std::ops::RangeInclusive;

use model::{
    ids::{JobKey, Uid},
    job::scaling::ScaleReason,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Answer, JobRecord, Ledger, context::Context};

/// A new count for an autoscaled service, as the placer proposes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Autoscale {
    pub uid: Uid,
    /// The count on which the decision was based. If the job has another count by now, the proposal has no effect.
    pub from: u32,
    pub count: u32,
    pub reason: ScaleReason,
}

/// The count of a service with a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CurrentCount {
    pub count: u32,
    /// Whether `covey scale` has fixed the count. It may then be outside the range.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// Set if the placer has chosen this count since the job was last submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<CountChange>,
}

/// When and why the placer changed a count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CountChange {
    pub from: u32,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    pub reason: ScaleReason,
}

impl JobRecord {
    /// Returns the counts that autoscaling may choose, or `None` if the count is a number. The range is never empty. It
    /// starts at 1 or more, because a sleeping task keeps its index.
    pub fn count_range(&self) -> Option<RangeInclusive<u32>> {
        self.stored().count_range()
    }

    /// Whether the job has a range, but `covey scale` has fixed its count.
    pub fn is_pinned(&self) -> bool {
        self.current_count.is_some_and(|current| current.pinned)
    }

    /// Carries `before`, the job's previous count, over to a new document as far as its range allows.
    pub(crate) fn keep_count(&mut self, before: u32) {
        self.current_count = self.count_range().map(|range| {
            let count = before.clamp(*range.start(), *range.end());
            // The last change is dropped, because the new document may measure the load in another unit.
            let pinned = self.current_count.filter(|current| current.pinned);
            pinned.unwrap_or(CurrentCount { count, pinned: false, change: None })
        });
        self.forget_indexes_beyond_count();
    }
}

impl Ledger {
    /// Returns the count that the job would get if the placer proposed `wanted` now. The placer proposes nothing if that
    /// is the current count.
    pub fn allowed_count(&self, key: &JobKey, wanted: u32) -> u32 {
        let Some(record) = self.jobs.get(key) else { return 0 };
        let count = record.count();
        let Some(range) = record.count_range() else { return count };
        let wanted = wanted.clamp(*range.start(), *range.end());
        if self.freeze.is_some()
            || record.is_ended()
            || record.is_pinned()
            || self.keeps_data_per_task(record)
        {
            return count;
        }
        if wanted < count && record.open_update().is_some() {
            return count;
        }
        self.affordable_count(key, wanted)
    }

    /// Returns the highest count up to `wanted` that fits into the owner's quota and bounds. A quota that is exceeded or
    /// has expired takes no task away.
    pub fn affordable_count(&self, key: &JobKey, wanted: u32) -> u32 {
        let Some(record) = self.jobs.get(key).filter(|record| wanted > record.count()) else { return wanted };
        let spare_tasks = self.bounds_of(&key.owner).tasks.saturating_sub(self.share_of(&key.owner).tasks);
        let mut low = record.count();
        let mut high = wanted.min(low.saturating_add(u32::try_from(spare_tasks).unwrap_or(u32::MAX)));
        if !self.quotas.contains_key(&key.owner) {
            return high;
        }
        let before = self.demand(&key.owner);
        let mut of_others = before.clone();
        for (band, demand) in record.demand(self.roster.len()) {
            of_others.entry(band).or_default().sub(&demand);
        }
        // Overrides make tasks differ in size, so a division would not do.
        let mut grown = JobRecord::clone(record);
        while low < high {
            let count = low + (high - low).div_ceil(2);
            grown.current_count = Some(CurrentCount { count, pinned: false, change: None });
            let mut after = of_others.clone();
            for (band, demand) in grown.demand(self.roster.len()) {
                after.entry(band).or_default().add(&demand);
            }
            match self.check_quota(&key.owner, &before, &after, None) {
                Ok(()) => low = count,
                Err(_) => high = count - 1,
            }
        }
        low
    }

    /// Applies the placer's proposals, each as far as [`Self::allowed_count`] permits.
    pub(crate) fn autoscale(&mut self, at: &Context<'_>, jobs: &[Autoscale]) -> Answer {
        let mut changed = false;
        for &Autoscale { uid, from, count, reason } in jobs {
            let Some(key) = self.update_index().by_uid.get(&uid).cloned() else { continue };
            let count = self.allowed_count(&key, count);
            if count == from || self.jobs.get(&key).is_none_or(|record| record.count() != from) {
                continue;
            }
            let Some(record) = self.job_mut(&key) else { continue };
            let change = CountChange { from, at_ms: at.ms, reason };
            record.current_count = Some(CurrentCount { count, pinned: false, change: Some(change) });
            record.forget_indexes_beyond_count();
            changed = true;
        }
        Answer::done(changed)
    }
}
