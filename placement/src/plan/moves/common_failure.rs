//! Recognizes a failure that follows a job from node to node, such as a request that crashes every replica.
//! Avoiding each of those nodes would gather all of the job's tasks on the last one.

use std::collections::BTreeSet;

use model::{ids::NodeId, node::FailureRecord, obstacle::Infeasible};

use super::node_avoidance::is_current;
use crate::plan::settle::JobProgress;

/// A job that fails on fewer nodes may just have met two bad ones, so a further node is worth trying.
const CONCLUSIVE_NODES: usize = 3;
/// How long after a restart a task still counts as failing. Its number of failures never expires.
const RECENT_MS: u64 = 120_000;

/// Evidence that a job's tasks fail on most of the nodes that have run them.
pub(crate) struct CommonFailure {
    /// The nodes on which the job has failed recently.
    pub(crate) failed: BTreeSet<NodeId>,
    /// The nodes that have a task of the job.
    pub(crate) occupied: BTreeSet<NodeId>,
    /// Each index with the nodes on which it has failed repeatedly.
    records: BTreeSet<(u32, NodeId)>,
    /// The nodes that have several tasks of the job.
    crowded: BTreeSet<NodeId>,
}

/// Whether the task itself has failed, as opposed to being evicted or lacking something on its node.
pub(crate) fn is_crash(failure: &FailureRecord) -> bool {
    !failure.reclaimed && !failure.external && !failure.everywhere
}

impl CommonFailure {
    /// Returns `None` if the failures are limited to a few nodes. A single task has no spread to lose, so it
    /// keeps looking for a node that works.
    pub(crate) fn find(now: &JobProgress<'_>) -> Option<CommonFailure> {
        let wanted = now.wanted;
        let view = now.cell.view;
        let mut records = BTreeSet::new();
        for id in now.cell.directory.failures.get(wanted.uid()) {
            let Some(info) = view.nodes.get(&id).and_then(|node| node.info.as_ref()) else { continue };
            let crashes =
                info.failures.iter().filter(|failure| is_crash(failure) && is_current(failure, wanted));
            records.extend(crashes.map(|failure| (failure.key.index, id)));
        }
        if records.is_empty() || wanted.job.as_ref().is_ok_and(|job| job.count == 1) {
            return None;
        }
        let mut failed: BTreeSet<NodeId> = records.iter().map(|(_, id)| *id).collect();
        let mut occupied = BTreeSet::new();
        let mut crowded = BTreeSet::new();
        for (&(index, _, id), _) in now.locations.iter().filter(|(_, is_live)| **is_live) {
            if !occupied.insert(id) {
                crowded.insert(id);
            }
            // Replicas do not reach their third failure at the same time, so earlier failures count too.
            if let Some(report) = view.nodes.get(&id).and_then(|node| node.tasks.get(&wanted.task(index)))
                && report.failures > 0
                && report.version == wanted.version(index)
                && view.wall_ms.saturating_sub(report.since_ms) < RECENT_MS
            {
                failed.insert(id);
            }
        }
        let is_common = failed.len() > 1 && failed.len() > occupied.difference(&failed).count();
        is_common.then_some(CommonFailure { failed, occupied, records, crowded })
    }

    /// Whether the job has failed on so many nodes that no other node is expected to do better.
    pub(crate) fn is_conclusive(&self) -> bool {
        self.failed.len() >= CONCLUSIVE_NODES
    }

    /// Whether a crashing task may move, either to try a further node or to undo a move that has hurt the spread.
    pub(crate) fn allows_move(&self, index: u32, from: NodeId, to: NodeId) -> bool {
        let is_trial = !self.is_conclusive() && !self.failed.contains(&to);
        let is_return = self.crowded.contains(&from) && self.records.contains(&(index, to));
        !self.occupied.contains(&to) && (is_trial || is_return)
    }

    /// Why a crashing task stays on its node.
    pub(crate) fn obstacle(&self) -> Infeasible {
        let nodes = self.failed.len();
        Infeasible::Refused(format!("the job fails on {nodes} nodes, so moving the task is unlikely to help"))
    }
}
