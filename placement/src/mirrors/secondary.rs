//! Chooses the node of the second copy, and decides when to give up on it (PROTOCOL mirror-placement).

use std::collections::BTreeMap;

use model::{ids::NodeId, job::eligibility::satisfies, mirror::CopyState, obstacle::Infeasible};

use super::{
    fit::{Claim, Needs},
    has_state, live_copy,
};
use crate::view::NodeView;

/// A secondary that is away for this long is rebuilt on another node. A reboot takes less, and needs only a short resync.
pub const REBUILD_AFTER_MS: u64 = 10 * 60_000;
/// The node of a failed copy has this long to allocate it again.
const REBUILD_FAILED_AFTER_MS: u64 = 30_000;
/// Distances are compared in these steps, so that the noise of a LAN decides nothing.
const DISTANCE_STEP_US: u64 = 5_000;

/// How good a node is for the second copy. Ranks compare field by field, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Such a node is the last resort: it protects the data, but does not keep the tasks running.
    cannot_start_tasks: bool,
    /// Mirrors that share a task can only fail over together.
    is_apart_from_siblings: bool,
    distance: u64,
    is_in_same_rack: bool,
    is_full: bool,
    unmet_preferences: u32,
    is_in_other_zone: bool,
    needs_new_image: bool,
    copies_of_job: usize,
    copies: usize,
}

/// What the choice depends on, besides the ledger and the reports.
pub(super) struct Choice<'a> {
    pub(super) claims: &'a BTreeMap<NodeId, Claim>,
    pub(super) round_trips_us: &'a BTreeMap<NodeId, u64>,
    /// Only nodes that could run the tasks now are considered.
    pub(super) for_handover: bool,
}

impl Choice<'_> {
    /// The best node other than those of the present pair.
    pub(super) fn best(&self, needs: &Needs<'_>) -> Option<NodeId> {
        let mirror = &needs.mirrored.mirror;
        let others = needs.view.nodes.iter().filter(|(id, _)| {
            **id != mirror.pair.primary
                && Some(**id) != mirror.pair.secondary
                && !needs.intent.volumes.is_discarded(**id, mirror.id)
        });
        others.filter_map(|(id, node)| Some((self.rank(needs, *id, node)?, *id))).min().map(|(_, id)| id)
    }

    fn rank(&self, needs: &Needs<'_>, id: NodeId, node: &NodeView) -> Option<Rank> {
        let Needs { mirrored, intent, view, .. } = needs;
        let claim = self.claims.get(&id).cloned().unwrap_or_default();
        let is_full = needs.obstacle_to_handover(id, &claim).is_some();
        if is_full && (self.for_handover || needs.obstacle_to_copy(id, &claim).is_some()) {
            return None;
        }
        let primary = view.nodes.get(&mirrored.mirror.pair.primary)?;
        let shares = |label| node.label(label) == primary.label(label);
        let round_trip = |id: NodeId| self.round_trips_us.get(&id).copied().unwrap_or(0);
        let jobs = mirrored.tasks.keys().filter_map(|task| intent.by_uid(task.uid)?.job_of(task.index).ok());
        let unmet =
            jobs.flat_map(|job| &job.prefer).filter(|(wish, _)| !satisfies(wish, node.label(&wish.label)));
        let mut siblings = intent.mirrors.siblings(mirrored).map(|sibling| sibling.mirror.pair);
        Some(Rank {
            cannot_start_tasks: needs.obstacle_to_start(id, &claim).is_some(),
            is_apart_from_siblings: !siblings.any(|pair| pair.primary == id || pair.secondary == Some(id)),
            // The placer knows only its own round trips. Their difference is a lower bound for the one between the nodes.
            distance: round_trip(id).abs_diff(round_trip(mirrored.mirror.pair.primary)) / DISTANCE_STEP_US,
            is_in_same_rack: shares("zone") && shares("rack"),
            is_full,
            unmet_preferences: unmet.map(|(_, weight)| *weight).sum(),
            is_in_other_zone: !shares("zone"),
            needs_new_image: !mirrored.mirror.former.contains_key(&id),
            copies_of_job: intent.mirrors.on_node(id).filter(|it| it.key.job == mirrored.key.job).count(),
            copies: intent.mirrors.on_node(id).count() + claim.copies,
        })
    }
}

/// For how long the secondary may stay in its present state before it is replaced. `None` if nothing is wrong with it.
pub(super) fn patience_ms(needs: &Needs<'_>, secondary: NodeId, for_handover: bool) -> Option<u64> {
    let Needs { mirrored, intent, view, .. } = needs;
    let mirror = &mirrored.mirror;
    if !view.nodes.contains_key(&secondary) {
        return Some(0);
    }
    if for_handover {
        let obstacle = needs.obstacle_to_handover(secondary, &Claim::default());
        // Within seconds, a node without a session is either back or gone.
        if obstacle.is_some_and(|obstacle| obstacle != Infeasible::Disconnected) {
            return Some(0);
        }
    } else if intent.freeze.is_some() {
        return None;
    }
    if has_state(view, secondary, mirror.id, CopyState::Failed) {
        return Some(REBUILD_FAILED_AFTER_MS);
    }
    let primary = live_copy(view, mirror.pair.primary, mirror.id);
    let is_unreachable = !mirror.pair.in_sync && primary.is_some_and(|copy| copy.resync_percent.is_none());
    (is_unreachable || needs.obstacle_to_role(secondary).is_some()).then_some(REBUILD_AFTER_MS)
}
