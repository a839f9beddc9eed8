//! Read-only views of the placer's state, from which responses to clients are built.

pub(crate) mod addresses;
pub(crate) mod census;
pub(crate) mod condition;
pub(crate) mod last_reports;
pub(crate) mod rollout_status;
pub(crate) mod rows;
pub(crate) mod scaling_status;
pub(crate) mod update_status;

// The progress of a node's drain.

/// The maximum number of blocking jobs listed for one node.
const MAX_BLOCKERS: usize = 10;

impl Active {
    /// Whether mirrored volumes still need the node, so that its drain is not complete (PROTOCOL mirror-handover).
    fn has_needed_copies(&self, id: NodeId) -> bool {
        drain_blockers(&self.intent, &self.view, id).next().is_some()
    }
}

impl PlacerCore {
    /// Lists one task of each job that cannot leave the node yet, with the reason. Tasks that are merely
    /// waiting for their turn come last. Returns `None` if the node is not draining, or if this node is not
    /// the placer.
    pub fn drain_status(&self, id: NodeId) -> Option<Drain> {
        let (intent, view) = self.view()?;
        let node = view.nodes.get(&id).filter(|node| node.draining)?;
        let blocked = &self.plan()?.blocked;
        let mut copies: Vec<_> =
            node.tasks.values().filter_map(|copy| Some((copy, blocked.get(&copy.key)?))).collect();
        let is_system = |uid| intent.by_uid(uid).is_some_and(DesiredJob::is_system);
        copies.sort_by_key(|(copy, obstacles)| {
            (is_system(copy.key.uid), obstacles.iter().all(|obstacle| obstacle.reason.is_passing()))
        });
        copies.dedup_by_key(|(copy, _)| copy.key.uid);
        let blocked = copies.into_iter().take(MAX_BLOCKERS).map(|(copy, obstacles)| {
            // The drain itself is an obvious obstacle here, so list it only if there is no other.
            let is_news = |obstacle: &&Obstacle| {
                obstacles.len() == 1 || obstacle.reason != model::obstacle::Infeasible::Draining
            };
            let texts: Vec<String> = obstacles.iter().filter(is_news).map(Obstacle::text).collect();
            let text = match is_system(copy.key.uid) {
                true => "a system job stops last, after the other tasks have left".to_owned(),
                false => texts.join("; "),
            };
            let job = copy.job.name.clone();
            let owner = copy.job.owner.clone();
            BlockedTask { job, owner, index: copy.key.index, text, mirrored: false }
        });
        let mut blocked: Vec<BlockedTask> = blocked.collect();
        for (key, text) in drain_blockers(intent, view, id).take(MAX_BLOCKERS) {
            let JobKey { owner, name: job } = key.job.clone();
            match blocked.iter_mut().find(|task| task.owner == owner && task.job == job) {
                Some(task) => task.mirrored = true,
                None => blocked.push(BlockedTask { job, owner, index: key.index, text, mirrored: true }),
            }
        }
        blocked.truncate(MAX_BLOCKERS);
        Some(Drain { deadline: node.drain_deadline_ms.map(rfc3339), blocked })
    }
}

use api::documents::node::{BlockedTask, Drain};
use model::{
    ids::{JobKey, NodeId},
    obstacle::Obstacle,
};
use placement::{intent::DesiredJob, mirrors::drain_blockers};

use crate::{
    place::{Active, PlacerCore},
    text::rfc3339,
};
