//! The order in which waiting tasks choose their nodes (PROTOCOL fair-share).

use std::{cmp::Reverse, ops::Range};

use model::{
    ids::Uid,
    job::{Band, Kind},
};

use crate::plan::{
    constraints::{dependencies, mirrors},
    settle::JobProgress,
};

/// Identifies the tasks that compete with each other as equals. The lower queue chooses first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queue {
    pub(super) priority: Reverse<u32>,
    /// Replaced tasks go before new ones so that they get their place back, as do tasks of system jobs, which
    /// have no choice of node.
    pub(super) is_new: bool,
}

/// A range of equivalent indexes of one job that need to be placed.
#[derive(Clone)]
pub(super) struct Waiting {
    pub(super) queue: Queue,
    pub(super) band: Band,
    /// The position of the owner's first job in the list of open jobs.
    pub(super) owner: usize,
    /// The uid of a batch job, which tells its age. Other jobs go before their owner's batch jobs.
    pub(super) batch: Option<Uid>,
    /// The job's position in the list of open jobs.
    pub(super) at: usize,
    pub(super) indexes: Range<u32>,
    /// The range stands for all missing indexes of the job, which are placed together.
    pub(super) is_gang: bool,
    /// The last copy has ended, and its node still has the record.
    pub(super) has_ended: bool,
    /// A job in its `depends_on` has no node yet, and gets its room first.
    follows_dependency: bool,
}

impl Waiting {
    /// The ranges that get no node if the first index gets none.
    pub(super) fn ranges(&self, now: &JobProgress<'_>) -> Vec<Range<u32>> {
        if self.is_gang { now.missing.clone() } else { std::iter::once(self.indexes.clone()).collect() }
    }
}

/// Returns everything that needs to be placed, sorted by queue, owner, job and index.
pub(super) fn all_waiting(jobs: &[JobProgress<'_>]) -> Vec<Waiting> {
    let mut all = Vec::new();
    let mut owner = 0;
    for (at, now) in jobs.iter().enumerate() {
        if now.wanted.key.owner != jobs[owner].wanted.key.owner {
            owner = at;
        }
        let is_gang = now.wanted.job.as_ref().is_ok_and(|job| job.gang);
        let missing = now.missing.iter().take(if is_gang { 1 } else { usize::MAX });
        let ended = now.ended.iter().map(|index| (*index..index + 1, true));
        for (indexes, has_ended) in missing.map(|indexes| (indexes.clone(), false)).chain(ended) {
            let Ok(job) = now.wanted.job_of(indexes.start) else { continue };
            if job.alloc.is_some() {
                continue;
            }
            let is_new = !has_ended && !now.cell.view.moving.contains_key(&now.wanted.task(indexes.start));
            let is_new = is_new && now.wanted.node_of(indexes.start).is_none();
            // A task that follows its mirrored volumes has no choice either, and the brake must not delay a failover.
            let is_new = is_new && mirrors::home(now.cell, now.wanted.task(indexes.start)).is_none();
            // Otherwise a gang could skip the queue again and again, just by failing.
            let is_new = is_new || is_gang;
            let follows_dependency =
                dependencies::unplaced(now.cell, now.wanted, indexes.start).next().is_some();
            all.push(Waiting {
                queue: Queue { priority: Reverse(job.priority), is_new },
                band: job.band,
                owner,
                batch: (job.kind == Kind::Batch).then(|| now.wanted.uid()),
                at,
                indexes,
                is_gang: is_gang && !has_ended,
                has_ended,
                follows_dependency,
            });
        }
    }
    all.sort_by_key(|waiting| (waiting.queue, waiting.owner, waiting.batch, waiting.follows_dependency));
    all
}
