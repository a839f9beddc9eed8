//! The reports of one node's tasks.

use std::{
    collections::{BTreeMap, btree_map},
    iter::Map,
    ops::{Index, RangeBounds},
};

use model::{ids::TaskKey, task::Report};

/// Unlike `impl Iterator`, this type is known to have no destructor, so its borrow ends with its last use.
type Unboxed<I, T> = Map<I, fn(<I as Iterator>::Item) -> T>;
type Pair<'a> = (&'a TaskKey, &'a Report);

/// An ordered map of reports, with the methods of `BTreeMap`. The reports are boxed because each takes a
/// kilobyte, and half of a B-tree's slots may be empty.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TaskReports(BTreeMap<TaskKey, Box<Report>>);

impl TaskReports {
    /// The number of reports.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no report.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the task has a report.
    pub fn contains_key(&self, key: &TaskKey) -> bool {
        self.0.contains_key(key)
    }

    /// Returns the task's report.
    pub fn get(&self, key: &TaskKey) -> Option<&Report> {
        self.0.get(key).map(|report| &**report)
    }

    /// Returns the task's report for modification.
    pub fn get_mut(&mut self, key: &TaskKey) -> Option<&mut Report> {
        self.0.get_mut(key).map(|report| &mut **report)
    }

    /// Stores a report, and returns the one that it replaces.
    pub fn insert(&mut self, key: TaskKey, report: Report) -> Option<Report> {
        // Reusing the box keeps the reports from scattering over the heap.
        if let Some(old) = self.get_mut(&key) {
            return Some(std::mem::replace(old, report));
        }
        self.0.insert(key, Box::new(report));
        None
    }

    /// Removes and returns the task's report.
    pub fn remove(&mut self, key: &TaskKey) -> Option<Report> {
        self.0.remove(key).map(|report| *report)
    }

    /// Removes all reports.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Iterates over the tasks.
    pub fn keys(&self) -> btree_map::Keys<'_, TaskKey, Box<Report>> {
        self.0.keys()
    }

    /// Iterates over the reports.
    #[inline]
    pub fn values(&self) -> Unboxed<btree_map::Values<'_, TaskKey, Box<Report>>, &'_ Report> {
        unboxed(self.0.values(), |report| &**report)
    }

    /// Iterates over the reports for modification.
    pub fn values_mut(&mut self) -> Unboxed<btree_map::ValuesMut<'_, TaskKey, Box<Report>>, &'_ mut Report> {
        unboxed(self.0.values_mut(), |report| &mut **report)
    }

    /// Iterates over the tasks with their reports.
    #[inline]
    pub fn iter(&self) -> Unboxed<btree_map::Iter<'_, TaskKey, Box<Report>>, Pair<'_>> {
        unboxed(self.0.iter(), |(key, report)| (key, &**report))
    }

    /// Iterates over a range of tasks with their reports.
    pub fn range(
        &self,
        keys: impl RangeBounds<TaskKey>,
    ) -> Unboxed<btree_map::Range<'_, TaskKey, Box<Report>>, Pair<'_>> {
        unboxed(self.0.range::<TaskKey, _>(keys), |(key, report)| (key, &**report))
    }
}

fn unboxed<I: Iterator, T>(items: I, unbox: fn(I::Item) -> T) -> Unboxed<I, T> {
    items.map(unbox)
}

impl Index<&TaskKey> for TaskReports {
    type Output = Report;

    fn index(&self, key: &TaskKey) -> &Report {
        &self.0[key]
    }
}

impl<'a> IntoIterator for &'a TaskReports {
    type Item = Pair<'a>;
    type IntoIter = Unboxed<btree_map::Iter<'a, TaskKey, Box<Report>>, Pair<'a>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl FromIterator<(TaskKey, Report)> for TaskReports {
    fn from_iter<I: IntoIterator<Item = (TaskKey, Report)>>(reports: I) -> Self {
        TaskReports(reports.into_iter().map(|(key, report)| (key, Box::new(report))).collect())
    }
}
