//! The brake: when many nodes are lost at once, their tasks are replaced at a limited rate
//! (PROTOCOL replacement-brake).

use std::collections::BTreeMap;

use model::{ids::NodeId, obstacle::Infeasible, time::Now};
use placement::view::{Brake, NodeStatus};
use wire::diagnosis::BrakeState;

use super::{Active, PlacerCore};

/// Nodes that are lost within this time count together.
const LOSS_WINDOW_MS: u64 = 60_000;
/// How often the brake's budget is refilled. Its rate is defined per second.
const REFILL_INTERVAL_MS: u64 = 1_000;

/// The nodes that were lost recently. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Losses {
    at_ms: BTreeMap<NodeId, u64>,
    /// The ledger's index at the last loss.
    applied: u64,
    /// When the budget is next refilled.
    refill_ms: u64,
}

impl Losses {
    pub(super) fn add(&mut self, node: NodeId, now: Now, applied: u64) {
        self.at_ms.insert(node, now.mono_ms);
        self.applied = applied;
    }
}

impl Active {
    /// Turns the brake on or off, and refills its budget. Returns whether a new plan is needed.
    pub(super) fn update_brake(&mut self, now: Now) -> bool {
        let settings = self.ledger.settings.node_loss;
        let is_due = match self.view.brake {
            Some(_) => now.mono_ms >= self.losses.refill_ms,
            None => self.losses.at_ms.len() as u32 >= settings.brake_nodes(),
        };
        if !is_due {
            return false;
        }
        // Losses do not expire while tasks are waiting, because those tasks would then all start at once.
        let is_in_use = self.view.brake.is_some_and(|brake| brake.left == 0);
        self.losses.at_ms.retain(|id, at_ms| {
            self.view.nodes.get(id).is_some_and(|node| node.status == NodeStatus::Gone)
                && (is_in_use || now.mono_ms < *at_ms + LOSS_WINDOW_MS)
        });
        let nodes = self.losses.at_ms.len() as u32;
        let rate = settings.brake_rate();
        let brake = Brake { nodes, rate, left: rate, applied: self.losses.applied };
        self.view.brake = (nodes >= settings.brake_nodes()).then_some(brake);
        self.losses.refill_ms = now.mono_ms + REFILL_INTERVAL_MS;
        is_in_use
    }

    pub(super) fn brake_due(&self) -> Option<u64> {
        self.view.brake.map(|_| self.losses.refill_ms)
    }
}

impl PlacerCore {
    /// Returns the state of the brake, or `None` if it is off or this node is not the placer.
    pub fn brake(&self) -> Option<BrakeState> {
        let Brake { nodes, rate, .. } = self.view()?.1.brake?;
        let waiting = self.plan()?.pending.ranges().filter(|(.., pending)| {
            pending.obstacles.iter().any(|why| matches!(why.reason, Infeasible::Brake { .. }))
        });
        let waiting_tasks = waiting.map(|(_, indexes, _)| indexes.len()).sum();
        Some(BrakeState { lost_nodes: nodes, rate, waiting_tasks })
    }
}
