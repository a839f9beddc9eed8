//! Pending tasks, stored as index ranges so that a million tasks with the same obstacles cost no more than
//! one.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use model::{
    ids::{TaskKey, Uid},
    obstacle::{Infeasible, Obstacle},
    util::shared_map::SharedMap,
};

/// Why a task has not been placed.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    /// Whether the task may be running on a node that has not reported yet (PROTOCOL wait-for-reports). It is
    /// then shown as `unknown` instead of `pending`.
    pub unknown: bool,
    /// Shared by all tasks with the same obstacles.
    pub obstacles: Arc<Vec<Obstacle>>,
}

impl Pending {
    /// Whether the task waits only because its job's `parallelism` is reached, which is what its owner asked for.
    pub fn is_held_back(&self) -> bool {
        self.obstacles.iter().any(|obstacle| matches!(obstacle.reason, Infeasible::Parallelism { .. }))
    }

    pub(super) fn because(obstacle: Obstacle) -> Pending {
        Pending { unknown: false, obstacles: Arc::new(Vec::from([obstacle])) }
    }
}

/// A map from tasks to the reasons why they wait.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct PendingTasks {
    /// Keyed by the first task of each range. The value holds the range's exclusive end.
    ranges: BTreeMap<TaskKey, (u32, Pending)>,
    unknown: Option<Unknown>,
}

/// Further tasks, which all wait for the same reports. The planner shares their sorted ranges between plans.
#[derive(Debug, Clone, PartialEq)]
struct Unknown {
    ranges: SharedMap<Uid, Vec<Range<u32>>>,
    why: Pending,
}

impl PendingTasks {
    /// Marks a range of indexes as pending. It must not overlap an existing range.
    pub(super) fn insert(&mut self, uid: Uid, indexes: Range<u32>, pending: Pending) {
        self.ranges.insert(TaskKey { uid, index: indexes.start }, (indexes.end, pending));
    }

    /// Marks these ranges as pending for one reason. There must be at least one, and none may overlap another range.
    pub(super) fn set_unknown(&mut self, ranges: SharedMap<Uid, Vec<Range<u32>>>, why: Pending) {
        self.unknown = Some(Unknown { ranges, why });
    }

    fn unknown_of(&self, uid: Uid) -> Option<(&[Range<u32>], &Pending)> {
        let Unknown { ranges, why } = self.unknown.as_ref()?;
        Some((ranges.get(&uid)?.as_slice(), why))
    }

    /// Returns why a task is pending, or `None` if it is not.
    pub fn get(&self, key: &TaskKey) -> Option<&Pending> {
        self.range_with(key).map(|(_, pending)| pending)
    }

    /// Returns the exclusive end of the range that contains the task, and why that range is pending.
    pub(super) fn range_with(&self, key: &TaskKey) -> Option<(u32, &Pending)> {
        if let Some((ranges, why)) = self.unknown_of(key.uid)
            && let Some(indexes) = ranges.get(ranges.partition_point(|indexes| indexes.end <= key.index))
            && indexes.contains(&key.index)
        {
            return Some((indexes.end, why));
        }
        let (first, (end, pending)) = self.ranges.range(..=key).next_back()?;
        (first.uid == key.uid && key.index < *end).then_some((*end, pending))
    }

    pub fn contains_key(&self, key: &TaskKey) -> bool {
        self.get(key).is_some()
    }

    /// Whether the task is pending for another reason than its job's `parallelism`.
    pub fn lacks_place(&self, key: &TaskKey) -> bool {
        self.get(key).is_some_and(|pending| !pending.is_held_back())
    }

    /// The number of tasks that are pending for another reason than their job's `parallelism`.
    pub fn lacking_place(&self) -> usize {
        let ranges = self.ranges().filter(|(.., pending)| !pending.is_held_back());
        ranges.map(|(_, indexes, _)| indexes.len()).sum()
    }

    /// The number of tasks.
    pub fn len(&self) -> usize {
        self.ranges().map(|(_, indexes, _)| indexes.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.unknown.is_none()
    }

    /// Iterates over ranges of indexes that belong to one job and share their obstacles.
    pub fn ranges(&self) -> impl Iterator<Item = (Uid, Range<u32>, &Pending)> {
        let known = self.ranges.iter().map(|(first, (end, pending))| (first.uid, first.index..*end, pending));
        let unknown = self.unknown.iter().flat_map(|Unknown { ranges, why }| {
            ranges
                .iter()
                .flat_map(move |(uid, all)| all.iter().map(move |indexes| (*uid, indexes.clone(), why)))
        });
        merge(known, unknown, |(uid, indexes, _)| (*uid, indexes.start))
    }

    /// Iterates over the pending ranges of one job.
    pub fn ranges_of(&self, uid: Uid) -> impl Iterator<Item = (Range<u32>, &Pending)> {
        let ranges = self.ranges.range(TaskKey { uid, index: 0 }..=TaskKey { uid, index: u32::MAX });
        let known = ranges.map(|(first, (end, pending))| (first.index..*end, pending));
        let unknown = self.unknown_of(uid).into_iter();
        let unknown = unknown.flat_map(|(all, why)| all.iter().map(move |indexes| (indexes.clone(), why)));
        merge(known, unknown, |(indexes, _)| indexes.start)
    }

    /// Iterates over every pending task individually.
    pub fn keys(&self) -> impl Iterator<Item = TaskKey> {
        self.ranges().flat_map(|(uid, indexes, _)| indexes.map(move |index| TaskKey { uid, index }))
    }
}

/// Merges two iterators that are sorted by `key`.
fn merge<T, K: Ord>(
    left: impl Iterator<Item = T>,
    right: impl Iterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> impl Iterator<Item = T> {
    let mut left = left.peekable();
    let mut right = right.peekable();
    std::iter::from_fn(move || {
        let bound = right.peek().map(&key);
        left.next_if(|item| bound.is_none_or(|bound| key(item) <= bound)).or_else(|| right.next())
    })
}
