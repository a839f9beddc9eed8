//! The tasks that wait, by ranges of indexes: a million that wait for the same cost as much as one.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use core::ops::Range;

use crate::{
    ids::{TaskKey, Uid},
    obstacle::Obstacle,
};

/// Why a task is on no node.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    /// It may be running on a node that has not reported yet (PROTOCOL 11). Shown as `unknown` instead of `pending`.
    pub unknown: bool,
    /// Shared by all tasks with the same obstacles.
    pub obstacles: Arc<Vec<Obstacle>>,
}

impl Pending {
    pub(super) fn because(obstacle: Obstacle) -> Pending {
        Pending { unknown: false, obstacles: Arc::new(Vec::from([obstacle])) }
    }
}

/// A map from tasks to the reasons why they wait.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PendingTasks {
    /// By the first task of each range, with the index after its last.
    ranges: BTreeMap<TaskKey, (u32, Pending)>,
}

impl PendingTasks {
    /// The range must not overlap an earlier one.
    pub(super) fn insert(&mut self, uid: Uid, indexes: Range<u32>, pending: Pending) {
        self.ranges.insert(TaskKey { uid, index: indexes.start }, (indexes.end, pending));
    }

    pub fn get(&self, key: &TaskKey) -> Option<&Pending> {
        self.range_with(key).map(|(_, pending)| pending)
    }

    /// The same, with the index after the last of the task's range.
    pub(super) fn range_with(&self, key: &TaskKey) -> Option<(u32, &Pending)> {
        let (first, (end, pending)) = self.ranges.range(..=key).next_back()?;
        (first.uid == key.uid && key.index < *end).then_some((*end, pending))
    }

    pub fn contains_key(&self, key: &TaskKey) -> bool {
        self.get(key).is_some()
    }

    /// The number of tasks.
    pub fn len(&self) -> usize {
        self.ranges().map(|(_, indexes, _)| indexes.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Indexes of one job that wait for the same.
    pub fn ranges(&self) -> impl Iterator<Item = (Uid, Range<u32>, &Pending)> {
        self.ranges.iter().map(|(first, (end, pending))| (first.uid, first.index..*end, pending))
    }

    /// The same for one job.
    pub fn ranges_of(&self, uid: Uid) -> impl Iterator<Item = (Range<u32>, &Pending)> {
        let ranges = self.ranges.range(TaskKey { uid, index: 0 }..=TaskKey { uid, index: u32::MAX });
        ranges.map(|(first, (end, pending))| (first.index..*end, pending))
    }

    pub fn keys(&self) -> impl Iterator<Item = TaskKey> {
        self.ranges().flat_map(|(uid, indexes, _)| indexes.map(move |index| TaskKey { uid, index }))
    }
}
