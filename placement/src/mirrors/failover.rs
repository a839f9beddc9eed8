//! Decides whether the primary can be used, and whether the secondary replaces it.

use ledger::Mirror;
use model::{
    ids::NodeId,
    mirror::{CopyReport, CopyState},
    obstacle::Obstacle,
    task::State,
    volume::Unavailability,
};

use super::{
    fit::{Claim, Needs},
    has_state, is_lost, live_copy, live_node, node_name, went_back,
};
use crate::{
    intent::{Intent, Mirrored},
    view::View,
};

/// Whether tasks can get at mirrored volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Tasks run on the primary's node, where their start waits for the mount.
    Primary,
    /// The secondary on this node is to be promoted.
    Failover(NodeId),
    Unavailable(Unavailability),
}

fn is_intact(copy: &CopyReport) -> bool {
    copy.consistent && copy.state != CopyState::Failed
}

/// Returns the secondary if it could take over now (PROTOCOL promote-in-sync).
pub(crate) fn standby(mirror: &Mirror, view: &View) -> Option<NodeId> {
    let id = mirror.pair.secondary.filter(|_| mirror.pair.in_sync && !mirror.pair.in_doubt)?;
    // A promotion makes the other copy out of sync, so it must not go to a node that cannot serve.
    let node =
        live_node(view, id).filter(|node| !node.is_shutting_down() && node.mirror_obstacle().is_none())?;
    let is_current = node.mirror_copy(mirror.id).is_some_and(is_intact) && !went_back(mirror, view, id);
    is_current.then_some(id)
}

pub(crate) fn access(mirrored: &Mirrored, view: &View) -> Access {
    let mirror = &mirrored.mirror;
    let pair = &mirror.pair;
    if pair.in_doubt && !has_state(view, pair.primary, mirror.id, CopyState::Serving) {
        return Access::Unavailable(Unavailability::InDoubt);
    }
    let has_failed = has_state(view, pair.primary, mirror.id, CopyState::Failed);
    let is_down = has_failed || is_lost(view, pair.primary);
    // The secondary may be the damaged copy, and the resync after a failover would overwrite the other one.
    let copies_differ = mirror.differing_bytes().is_some();
    if (is_down && !copies_differ || has_stepped_back(mirrored, view))
        && !mirrored.is_pinned
        && let Some(node) = standby(mirror, view)
    {
        return Access::Failover(node);
    }
    if !is_down {
        return Access::Primary;
    }
    let mut others = mirror.holders().filter(|node| *node != pair.primary);
    let has_other = others.any(|node| live_copy(view, node, mirror.id).is_some_and(is_intact));
    let is_in_sync =
        pair.in_sync && !copies_differ && !pair.secondary.is_some_and(|node| went_back(mirror, view, node));
    Access::Unavailable(if went_back(mirror, view, pair.primary) {
        Unavailability::WentBack
    } else if has_other && !is_in_sync {
        Unavailability::OutOfSync
    } else if has_other && mirrored.is_pinned {
        Unavailability::PartlyMirrored
    } else if has_failed {
        Unavailability::CopyFailed
    } else if view.nodes.contains_key(&pair.primary) {
        Unavailability::NodeGone
    } else {
        Unavailability::NodeRemoved
    })
}

/// Whether the primary's node is running, but has released its copy or can no longer mount it.
fn has_stepped_back(mirrored: &Mirrored, view: &View) -> bool {
    let mirror = &mirrored.mirror;
    // A machine that shuts down may close its session right after the release, so its last report counts.
    let Some(node) = view.nodes.get(&mirror.pair.primary) else { return false };
    match node.mirror_copy(mirror.id) {
        Some(copy) if copy.state == CopyState::Released => copy.epoch >= mirror.pair.epoch,
        Some(copy) if copy.state == CopyState::Serving => false,
        _ => {
            let mut running = node.tasks.values().filter(|task| task.state == State::Running);
            node.mirror_obstacle().is_some() && !running.any(|task| mirrored.is_mounted_by(task.key))
        }
    }
}

/// Says why the tasks could not start on the secondary's node.
pub(crate) fn start_problem(mirrored: &Mirrored, intent: &Intent, view: &View) -> Option<String> {
    let node = mirrored.mirror.pair.secondary?;
    let reason = Needs::new(mirrored, intent, view).obstacle_to_start(node, &Claim::default())?;
    let name = node_name(view, node);
    Some(format!("a failover could not start the task on {name}: {}", Obstacle::on(reason, &name)))
}

/// Why a failover that is due should wait for the primary's node, where the tasks could start without a resync.
pub(crate) fn reason_to_delay(mirrored: &Mirrored, intent: &Intent, view: &View) -> Option<String> {
    let primary = mirrored.mirror.pair.primary;
    let may_return = view.nodes.get(&primary)?.is_shutting_down() || is_lost(view, primary);
    if !may_return || mirrored.mirror.handing_over || !matches!(access(mirrored, view), Access::Failover(_)) {
        return None;
    }
    let problem = start_problem(mirrored, intent, view)?;
    Some(format!("it waits for {}, because {problem}", node_name(view, primary)))
}

/// Whether a freeze holds back the failover. Operators freeze a cell when nodes may only seem to be gone, and a promotion
/// would end a task that is still running. A user's command for the task overrides that, as it does for any placement.
pub(crate) fn is_frozen(mirrored: &Mirrored, intent: &Intent, view: &View) -> bool {
    let primary = mirrored.mirror.pair.primary;
    let is_asked = || {
        mirrored.tasks.keys().any(|task| {
            let asked = intent.by_uid(task.uid).and_then(|wanted| wanted.record.asked.as_ref());
            asked.is_some_and(|asked| asked.covers(task.index))
        })
    };
    intent.freeze.is_some()
        && view.nodes.contains_key(&primary)
        && is_lost(view, primary)
        && !mirrored.mirror.handing_over
        && !is_asked()
}

/// Whether the reports prove that the recovery has lost no promotion (PROTOCOL mirror-after-recovery).
pub(super) fn can_confirm(mirror: &Mirror, intent: &Intent, view: &View) -> bool {
    let pair = &mirror.pair;
    let Some(primary) = live_copy(view, pair.primary, mirror.id).filter(|copy| is_intact(copy)) else {
        return false;
    };
    // The lost entries may have given a copy to any full node.
    let is_silent = |node: &NodeId| live_node(view, *node).is_none() && !intent.recoveries.off.contains(node);
    if view.nodes.iter().any(|(id, node)| !node.is_worker() && is_silent(id)) {
        return false;
    }
    let mut copies = view.nodes.values().filter_map(|node| node.mirror_copy(mirror.id));
    let is_accounted_for = |secondary: NodeId| match live_copy(view, secondary, mirror.id) {
        // A failed copy may be unable to read its epoch.
        Some(copy) => copy.state != CopyState::Failed || copy.epoch == pair.epoch,
        None => primary.state == CopyState::Serving && is_lost(view, secondary),
    };
    copies.all(|copy| copy.epoch <= pair.epoch) && pair.secondary.is_none_or(is_accounted_for)
}
