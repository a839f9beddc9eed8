//! Sets of a job's indexes.

use alloc::vec::Vec;
use core::ops::Range;

use super::{DesiredJob, Verdict};

impl DesiredJob {
    /// The indexes that should run. For batch jobs: those that have not completed.
    pub fn indexes(&self) -> impl Iterator<Item = u32> {
        (0..self.wanted_count()).filter(|i| self.verdict(*i) == Verdict::Wanted)
    }

    /// The same as ranges, and without some. Its cost does not depend on the job's count.
    pub fn indexes_without(&self, others: impl Iterator<Item = u32>) -> Vec<Range<u32>> {
        let count = self.wanted_count();
        let unwanted = self.record.finished.keys().chain(&self.record.stopped_indexes).copied();
        let mut ends: Vec<u32> =
            others.chain(unwanted).filter(|index| *index < count).chain([count]).collect();
        ends.sort();
        let mut start = 0;
        let gaps = ends.into_iter().map(|end| core::mem::replace(&mut start, end + 1)..end);
        gaps.filter(|gap| !gap.is_empty()).collect()
    }

    /// Those of some indexes whose template or version may differ from that of the others.
    pub(crate) fn exceptions(&self, indexes: &Range<u32>) -> impl Iterator<Item = u32> {
        let jobs = self.settled.iter().map(|settled| &settled.job).chain([&self.job]).flatten();
        let overridden = jobs.flat_map(|job| job.overrides.range(indexes.clone()).map(|(index, _)| index));
        let released =
            self.record.open_update().into_iter().flat_map(|update| update.released.range(indexes.clone()));
        overridden.chain(released).copied()
    }

    fn wanted_count(&self) -> u32 {
        self.job.as_ref().ok().filter(|_| !self.record.stopped).map_or(0, |job| job.count)
    }
}
