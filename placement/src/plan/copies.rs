//! Looks up copies and open offers by job name and index, of which only one copy may run at a time
//! (PROTOCOL one-copy), and then by task key.

use model::{
    ids::{NodeId, TaskKey, Uid},
    task::{Report, State},
};

use super::{
    PlannedStop,
    directory::{Directory, Locations},
};
use crate::{
    intent::{DesiredJob, Intent},
    view::{NodeStatus, NodeView, OpenOffer, View},
};

/// The inputs of a plan.
#[derive(Clone, Copy)]
pub(crate) struct Cell<'a> {
    pub(super) intent: &'a Intent,
    pub(super) view: &'a View,
    pub(super) directory: &'a Directory,
}

/// All copies and open offers of a task key.
#[derive(Debug, Default)]
pub(super) struct KeyCopies<'a> {
    pub(super) copies: Vec<Copy<'a>>,
    pub(super) offers: Vec<Offered<'a>>,
}

/// A copy, as its node last reported it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Copy<'a> {
    pub(super) id: NodeId,
    pub(super) node: &'a NodeView,
    pub(super) report: &'a Report,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Offered<'a> {
    pub(super) id: NodeId,
    pub(super) node: &'a NodeView,
    pub(super) offer: &'a OpenOffer,
}

impl Copy<'_> {
    pub(super) fn is_connected(&self) -> bool {
        self.node.status == NodeStatus::Live
    }

    /// Whether the copy was sent a stop or is being preempted. Neither is ever withdrawn
    /// (PROTOCOL final-stop).
    pub(super) fn is_stopping(&self) -> bool {
        self.node.is_leaving(self.report)
    }

    /// Whether the copy must leave a node that is being emptied. A task in an alloc never moves by itself
    /// (PROTOCOL alloc-moves-whole).
    pub(super) fn is_drained(&self) -> bool {
        self.node.is_being_emptied() && self.report.alloc.is_none()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.report.state.is_final()
    }

    /// An unconditional stop of this copy.
    pub(super) fn planned_stop(&self, reason: String) -> PlannedStop {
        let Report { key, generation, .. } = *self.report;
        PlannedStop { node: self.id, key, generation, reason, if_down: false }
    }

    /// Whether the copy is running and healthy. Without health checks, it must have run for the job's
    /// `settle` time.
    pub(super) fn is_settled(&self, checked: bool) -> bool {
        self.is_healthy(checked) && self.report.settling_ms.is_none()
    }

    /// Whether the node reports the copy as ready.
    pub(super) fn serves(&self) -> bool {
        self.is_healthy(false) && self.report.ready
    }

    /// Whether the copy is running and healthy, although it may not have settled yet.
    pub(super) fn is_healthy(&self, checked: bool) -> bool {
        // A sleeping task has no results, but it is not down: it takes connections.
        let is_healthy = self.report.healthy.unwrap_or(!checked || self.report.sleep.is_some());
        self.report.state == State::Running && !self.is_stopping() && is_healthy
    }
}

impl<'a> Cell<'a> {
    /// Whether every node has reported or is gone, like `View::all_reported`.
    pub(super) fn all_reported(self) -> bool {
        self.directory.not_reported.is_empty()
    }

    /// Whether no copy of the job can be on a node that has not reported yet (PROTOCOL wait-for-reports).
    pub(super) fn knows_copies(self, wanted: &DesiredJob) -> bool {
        self.all_reported() || !self.view.older_jobs.contains(&wanted.key.base())
    }

    /// Returns all copies and offers of an index, including those of older jobs with the same name. Nodes
    /// that are gone are ignored.
    pub(super) fn copies(self, locations: &Locations, index: u32) -> Vec<(TaskKey, KeyCopies<'a>)> {
        let mut all: Vec<(TaskKey, KeyCopies<'a>)> = Vec::new();
        let from = locations.range((index, Uid::default(), NodeId(0))..);
        for (&(_, uid, id), _) in from.take_while(|((other, ..), _)| *other == index) {
            let key = TaskKey { uid, index };
            if all.last().is_none_or(|(last, _)| *last != key) {
                all.push((key, KeyCopies::default()));
            }
            let (Some(node), Some((_, here))) = (self.view.nodes.get(&id), all.last_mut()) else { continue };
            here.copies.extend(node.tasks.get(&key).map(|report| Copy { id, node, report }));
            here.offers.extend(node.offers.get(&key).map(|offer| Offered { id, node, offer }));
        }
        all
    }

    /// The copy of a task with the highest generation.
    pub(super) fn newest(self, locations: &Locations, key: TaskKey) -> Option<Copy<'a>> {
        let here = locations.range((key.index, key.uid, NodeId(0))..=(key.index, key.uid, NodeId(u64::MAX)));
        let copy = |id: NodeId| {
            let node = self.view.nodes.get(&id)?;
            Some(Copy { id, node, report: node.tasks.get(&key)? })
        };
        here.filter_map(|((.., id), _)| copy(*id)).max_by_key(|copy| copy.report.generation)
    }
}
