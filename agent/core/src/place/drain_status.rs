//! How the drain of a node stands.

use placement::{ids::NodeId, obstacle::Obstacle};
use wire::documents::node::{BlockedTask, Drain};

use super::PlacerCore;
use crate::text::rfc3339;

/// Jobs that are named for one node.
const MAX_BLOCKERS: usize = 10;

impl PlacerCore {
    /// Names one task of each job whose tasks cannot leave now, and why. Those that only wait for their turn come last.
    /// None: the node is not being drained, or this node is not the placer.
    pub fn drain_status(&self, id: NodeId) -> Option<Drain> {
        let node = self.view()?.1.nodes.get(&id).filter(|node| node.draining)?;
        let blocked = &self.plan()?.blocked;
        let mut copies: Vec<_> =
            node.tasks.values().filter_map(|copy| Some((copy, blocked.get(&copy.key)?))).collect();
        copies.sort_by_key(|(_, obstacles)| obstacles.iter().all(|obstacle| obstacle.reason.is_passing()));
        copies.dedup_by_key(|(copy, _)| copy.key.uid);
        let blocked = copies.into_iter().take(MAX_BLOCKERS).map(|(copy, obstacles)| {
            // That the node is being drained is no news here.
            let is_news = |obstacle: &&Obstacle| {
                obstacles.len() == 1 || obstacle.reason != placement::obstacle::Infeasible::Draining
            };
            let texts: Vec<String> = obstacles.iter().filter(is_news).map(Obstacle::text).collect();
            let job = copy.job.name.clone();
            let owner = copy.job.owner.clone();
            BlockedTask { job, owner, index: copy.key.index, text: texts.join("; ") }
        });
        Some(Drain { deadline: node.drain_deadline_ms.map(rfc3339), blocked: blocked.collect() })
    }
}
