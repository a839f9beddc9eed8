//! Triggers rebalancing once a node that is new, or was gone or drained, has been available for `rebalance-after`
//! (PROTOCOL rebalance). The planner chooses the moves.

use std::collections::BTreeSet;

use ledger::{Command, Ledger};
use model::{
    ids::{JobKey, NodeId},
    time::Now,
};
use placement::{plan::can_be_rebalanced, view::NodeStatus};

use super::{Active, PlacerAction, node_times::NodeTimes, timeouts::PROPOSAL_RETRY_INTERVAL_MS};

/// The number of jobs handed to the planner per interval, so that no single plan examines all tasks of a
/// large cell.
const JOBS_PER_INTERVAL: usize = 50;
const HANDOVER_INTERVAL_MS: u64 = 200;

/// Tracks absent and returning nodes, and the rebalancing work that they cause. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// Nodes that are new, or were gone or drained, and are not available yet.
    away: BTreeSet<NodeId>,
    /// The time since which each returned node has been continuously available.
    back_ms: NodeTimes,
    /// The jobs not yet handed to the planner. The next batch is due at `next_ms`.
    backlog: Vec<JobKey>,
    next_ms: u64,
    /// When to retry proposing the ledger's `rebalancing` flag, or `None` if the flag is up to date.
    again_ms: Option<u64>,
}

impl Returns {
    /// If the previous placer left rebalancing unfinished, resumes it by treating this placer's own node as
    /// just returned.
    pub(super) fn new(ledger: &Ledger, now: Now) -> Returns {
        let mut returns = Returns::default();
        if let Some(own) = ledger.placer.filter(|_| ledger.rebalancing) {
            returns.back_ms.set(own, Some(now.mono_ms));
        }
        returns
    }

    /// Forgets a node that was removed from the cell.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.away.remove(&node);
    }
}

impl Active {
    /// Treats a new member like a node that is about to return. A cell that has nothing to spread, such as one that is
    /// just being formed, writes nothing to the ledger.
    pub(super) fn rebalance_onto(&mut self, node: NodeId) {
        if self.intent.jobs.values().any(|wanted| !wanted.record.stopped && can_be_rebalanced(wanted)) {
            self.returns.away.insert(node);
        }
    }

    /// Notes which nodes have left and returned, and hands jobs to the planner. Returns whether a new plan is needed.
    pub(super) fn update_rebalancing(&mut self, now: Now) -> bool {
        let Returns { away, back_ms, backlog, next_ms, .. } = &mut self.returns;
        for (id, node) in self.watched.iter().filter_map(|id| self.view.nodes.get_key_value(id)) {
            let is_emptied = node.is_being_emptied() || node.is_shutting_down();
            if node.status == NodeStatus::Live && !is_emptied {
                if away.remove(id) {
                    back_ms.set(*id, Some(now.mono_ms));
                }
            } else if back_ms.set(*id, None).is_some() || is_emptied || node.status == NodeStatus::Gone {
                away.insert(*id);
            }
        }
        let after_ms = self.ledger.settings.node_loss.rebalance_after_ms();
        if now.mono_ms.checked_sub(after_ms).is_some_and(|since_ms| !back_ms.take_until(since_ms).is_empty())
        {
            *backlog = self.intent.jobs.keys().cloned().collect();
        }
        if backlog.is_empty() || now.mono_ms < *next_ms {
            return false;
        }
        *next_ms = now.mono_ms + HANDOVER_INTERVAL_MS;
        self.view.rebalancing.extend(backlog.drain(backlog.len().saturating_sub(JOBS_PER_INTERVAL)..));
        true
    }

    /// Keeps `Ledger::rebalancing` set from when a node leaves until the last move. The flag must survive a
    /// failover, because a returning voter often causes an election.
    pub(super) fn mark_rebalancing(&mut self, now: Now) {
        let Returns { away, back_ms, backlog, again_ms, .. } = &mut self.returns;
        let is_open =
            back_ms.earliest().is_some() || away.len() + backlog.len() + self.view.rebalancing.len() > 0;
        if is_open == self.ledger.rebalancing {
            *again_ms = None;
        } else if again_ms.is_none_or(|at| at <= now.mono_ms) {
            *again_ms = Some(now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS);
            self.out.push(PlacerAction::Propose(Command::Rebalancing(is_open)));
        }
    }

    pub(super) fn rebalancing_due(&self) -> Option<u64> {
        let after_ms = self.ledger.settings.node_loss.rebalance_after_ms();
        let back = self.returns.back_ms.earliest().map(|since_ms| since_ms.saturating_add(after_ms));
        back.into_iter()
            .chain(self.returns.backlog.first().map(|_| self.returns.next_ms))
            .chain(self.returns.again_ms)
            .min()
    }
}
