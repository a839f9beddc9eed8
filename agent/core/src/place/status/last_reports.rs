//! Remembers the newest report of each task, so that it remains available after the copy is gone.
//!
//! A report is cloned only when it leaves its node's view. Cloning every report would account for a third of
//! the placer's memory, and a third of the time that a new placer needs to read the reports.

use std::{collections::BTreeMap, ops::RangeInclusive};

use model::{
    ids::{Generation, NodeId, TaskKey},
    task::Report,
};
use placement::view::{NodeView, View};
use wire::AgentReport;

use crate::place::session::delta_of;

#[derive(Debug, Default)]
pub(crate) struct LastReports(BTreeMap<TaskKey, Last>);

#[derive(Debug)]
struct Last {
    node: NodeId,
    generation: Generation,
    /// The saved report, or `None` while it is still in the node's view.
    report: Option<Box<Report>>,
}

impl LastReports {
    pub(crate) fn get<'a>(&'a self, key: TaskKey, view: &'a View) -> Option<(NodeId, &'a Report)> {
        let Last { node, report, .. } = self.0.get(&key)?;
        Some((*node, report.as_deref().or_else(|| view.nodes.get(node)?.tasks.get(&key))?))
    }

    /// Records that the view of `node` has this report, unless a newer generation is known. Returns true if
    /// the task was not tracked before.
    pub(crate) fn note(&mut self, node: NodeId, report: &Report) -> bool {
        let before = self.0.len();
        let generation = report.generation;
        let last = self.0.entry(report.key).or_insert(Last { node, generation, report: None });
        if last.generation <= generation {
            *last = Last { node, generation, report: None };
        }
        self.0.len() > before
    }

    /// Must be called before a task is removed from the view of a node, or replaced by another generation.
    pub(crate) fn save(&mut self, id: NodeId, node: &NodeView, key: TaskKey) {
        if let Some(last) = self.0.get_mut(&key).filter(|last| last.node == id && last.report.is_none()) {
            last.report = node.tasks.get(&key).cloned().map(Box::new);
        }
    }

    /// Saves the reports of all of a node's tasks. Must be called before its view is cleared or removed.
    pub(crate) fn save_all(&mut self, id: NodeId, node: &NodeView) {
        node.tasks.keys().for_each(|key| self.save(id, node, *key));
    }

    /// Must be called before `report` is applied to `node`.
    pub(crate) fn save_before(&mut self, id: NodeId, node: &NodeView, report: &AgentReport) {
        if let AgentReport::Full { .. } = report {
            return self.save_all(id, node);
        }
        let Some(delta) = delta_of(report) else { return };
        let replaces =
            |new: &&Report| node.tasks.get(&new.key).is_some_and(|old| old.generation != new.generation);
        let replaced = delta.tasks.iter().filter(replaces).map(|new| &new.key);
        delta.gone.iter().chain(replaced).for_each(|key| self.save(id, node, *key));
    }

    /// Removes the tasks in `keys` for which `counts` returns false.
    pub(crate) fn retain_in(&mut self, keys: RangeInclusive<TaskKey>, counts: impl Fn(&TaskKey) -> bool) {
        self.0.extract_if(keys, |key, _| !counts(key)).for_each(drop);
    }
}
