//! The nodes of a system job. The placer keeps the list up to date (`plan::system`). To everything else the job is a service whose
//! indexes are the positions in that list.

use std::collections::{BTreeMap, BTreeSet};

use model::ids::{JobKey, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JobRecord, Ledger, Update};

/// Bounds the list that a new job inherits. Volumes with a higher index cannot be those of a system job, since no cell is that large.
const MAX_INHERITED_INDEXES: u32 = 20_000;

/// What a system job does on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeUse {
    /// A task runs on the node.
    Active,
    /// An existing task on the node is left as it is, but is not counted.
    Suspended,
    /// No task runs on the node.
    #[default]
    Unused,
}

/// The nodes on which a system job runs or has run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SystemNodes {
    /// The node for each task index. A node keeps its index, and therefore its volumes, for as long as it is
    /// a member.
    pub list: Vec<(NodeId, NodeUse)>,
    /// The sequence number of the last step that changed the list.
    pub seq: u32,
}

impl SystemNodes {
    pub(crate) fn is_default(&self) -> bool {
        self.seq == 0 && self.list.is_empty()
    }

    /// The number of active nodes.
    pub fn active(&self) -> u32 {
        self.list.iter().filter(|(_, used)| *used == NodeUse::Active).count() as u32
    }

    /// Whether the index belongs to a node that is not active.
    pub fn is_inactive(&self, index: u32) -> bool {
        self.list.get(index as usize).is_some_and(|(_, used)| *used != NodeUse::Active)
    }
}

impl Ledger {
    /// The nodes with which a new system job begins. Volumes belong to an index, so each node must get the index that it had in an
    /// earlier job of this name. If that job has been removed, the records of its volumes still show the indexes.
    pub(crate) fn inherited_nodes(&self, key: &JobKey) -> SystemNodes {
        let mut by_index = BTreeMap::new();
        match self.jobs.get(key).filter(|earlier| earlier.is_system()) {
            Some(earlier) => by_index.extend((0..).zip(earlier.nodes.list.iter().map(|(node, _)| *node))),
            None => {
                by_index.extend(self.volumes.of_job(key).map(|(key, record)| (key.index, record.copy.node)))
            }
        }
        let mut seen = BTreeSet::new();
        by_index.retain(|index, node| {
            *index < MAX_INHERITED_INDEXES && self.roster.contains_key(node) && seen.insert(*node)
        });
        let count = by_index.last_key_value().map_or(0, |(index, _)| index + 1);
        // A gap names no member, so the next new node fills it.
        let slot = |index| (by_index.get(&index).copied().unwrap_or_default(), NodeUse::Unused);
        SystemNodes { list: (0..count).map(slot).collect(), seq: 0 }
    }
}

impl JobRecord {
    pub fn is_system(&self) -> bool {
        self.stored().is_system()
    }

    /// Applies `UpdateStep::Nodes`. New nodes first reuse the indexes of nodes that have left the cell.
    pub fn change_nodes(&mut self, changes: &BTreeMap<NodeId, NodeUse>, is_member: impl Fn(&NodeId) -> bool) {
        self.nodes.seq += 1;
        let mut new = changes.clone();
        for (index, (id, used)) in (0..).zip(&mut self.nodes.list) {
            *used = new.remove(id).unwrap_or(*used);
            let may_return = |update: &&mut Update| update.stage == 0 && !update.may_convert_data;
            if *used != NodeUse::Active
                && let Some(update) = self.update.as_mut().filter(may_return)
            {
                // Another index takes its place in the stage, so this one comes back with the old version.
                update.released.remove(&index);
            }
        }
        for (index, slot) in (0..).zip(&mut self.nodes.list) {
            if slot.1 == NodeUse::Unused
                && !is_member(&slot.0)
                && let Some(next) = new.pop_first()
            {
                *slot = next;
                self.stopped_indexes.remove(&index);
            }
        }
        self.nodes.list.extend(new);
    }
}
