//! Sets of a job's indexes.

use std::ops::Range;

use model::job::{Job, Kind};

use super::{DesiredJob, Verdict};

impl DesiredJob {
    /// The indexes that should run. For batch jobs: those that have not completed.
    pub fn indexes(&self) -> impl Iterator<Item = u32> {
        (0..self.wanted_count()).filter(|i| self.verdict(*i) == Verdict::Wanted)
    }

    /// Returns the indexes that should run, except `others`, as ranges. The cost does not depend on the job's
    /// count.
    pub fn indexes_without(&self, others: impl Iterator<Item = u32>) -> Vec<Range<u32>> {
        let count = self.wanted_count();
        let unwanted = self.record.finished.keys().chain(&self.record.stopped_indexes).copied();
        let nodes = &self.record.nodes;
        let unwanted = unwanted.chain((0..nodes.list.len() as u32).filter(|index| nodes.is_inactive(*index)));
        let mut ends: Vec<u32> =
            others.chain(unwanted).filter(|index| *index < count).chain([count]).collect();
        ends.sort();
        let mut start = 0;
        let gaps = ends.into_iter().map(|end| std::mem::replace(&mut start, end + 1)..end);
        gaps.filter(|gap| !gap.is_empty()).collect()
    }

    /// Returns the indexes in a range whose template, version or node may differ from the rest.
    pub(crate) fn exceptions(&self, indexes: &Range<u32>) -> impl Iterator<Item = u32> {
        let overridden =
            self.versions().flat_map(|job| job.overrides.range(indexes.clone()).map(|(index, _)| index));
        let released =
            self.record.open_update().into_iter().flat_map(|update| update.released.range(indexes.clone()));
        let pinned = indexes.start..indexes.end.min(self.record.nodes.list.len() as u32);
        overridden.chain(released).copied().chain(pinned)
    }

    /// The job in each version that tasks may have now.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &Job> {
        self.settled.iter().map(|settled| &settled.job).chain([&self.job]).flatten().map(|job| &**job)
    }

    fn wanted_count(&self) -> u32 {
        let count = |job: &Job| if job.kind == Kind::System { self.record.count() } else { job.count };
        self.job.as_deref().ok().filter(|_| !self.record.stopped).map_or(0, count)
    }
}
