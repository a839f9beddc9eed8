//! A time for each of some nodes, ordered so that finding the earliest does not scan them all.

use std::collections::{BTreeMap, BTreeSet};

use model::ids::NodeId;

/// At most one monotonic time for each node.
#[derive(Debug, Default)]
pub(super) struct NodeTimes {
    by_node: BTreeMap<NodeId, u64>,
    by_time: BTreeSet<(u64, NodeId)>,
}

impl NodeTimes {
    /// Sets or clears a node's time, and returns the previous one.
    pub(super) fn set(&mut self, id: NodeId, at_ms: Option<u64>) -> Option<u64> {
        let before = self.by_node.remove(&id);
        if let Some(before) = before {
            self.by_time.remove(&(before, id));
        }
        if let Some(at_ms) = at_ms {
            self.by_node.insert(id, at_ms);
            self.by_time.insert((at_ms, id));
        }
        before
    }

    pub(super) fn earliest(&self) -> Option<u64> {
        self.by_time.first().map(|(at_ms, _)| *at_ms)
    }

    /// Removes and returns the nodes whose time is `until_ms` or earlier.
    pub(super) fn take_until(&mut self, until_ms: u64) -> Vec<NodeId> {
        let due = self.by_time.iter().take_while(|(at_ms, _)| *at_ms <= until_ms);
        let due: Vec<NodeId> = due.map(|(_, id)| *id).collect();
        for id in &due {
            self.set(*id, None);
        }
        due
    }
}
