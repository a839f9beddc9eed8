//! The progress of a node's drain.

use api::documents::node::{BlockedTask, Drain};
use model::{ids::NodeId, obstacle::Obstacle};

use crate::{place::PlacerCore, text::rfc3339};

/// The maximum number of blocking jobs listed for one node.
const MAX_BLOCKERS: usize = 10;

impl PlacerCore {
    /// Lists one task of each job that cannot leave the node yet, with the reason. Tasks that are merely
    /// waiting for their turn come last. Returns `None` if the node is not draining, or if this node is not
    /// the placer.
    pub fn drain_status(&self, id: NodeId) -> Option<Drain> {
        let node = self.view()?.1.nodes.get(&id).filter(|node| node.draining)?;
        let blocked = &self.plan()?.blocked;
        let mut copies: Vec<_> =
            node.tasks.values().filter_map(|copy| Some((copy, blocked.get(&copy.key)?))).collect();
        copies.sort_by_key(|(_, obstacles)| obstacles.iter().all(|obstacle| obstacle.reason.is_passing()));
        copies.dedup_by_key(|(copy, _)| copy.key.uid);
        let blocked = copies.into_iter().take(MAX_BLOCKERS).map(|(copy, obstacles)| {
            // The drain itself is an obvious obstacle here, so list it only if there is no other.
            let is_news = |obstacle: &&Obstacle| {
                obstacles.len() == 1 || obstacle.reason != model::obstacle::Infeasible::Draining
            };
            let texts: Vec<String> = obstacles.iter().filter(is_news).map(Obstacle::text).collect();
            let job = copy.job.name.clone();
            let owner = copy.job.owner.clone();
            BlockedTask { job, owner, index: copy.key.index, text: texts.join("; ") }
        });
        Some(Drain { deadline: node.drain_deadline_ms.map(rfc3339), blocked: blocked.collect() })
    }
}
