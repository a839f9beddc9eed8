//! Decides when a running primary hands its role to the secondary (PROTOCOL mirror-handover).

use std::collections::BTreeSet;

use model::{
    ids::{NodeId, TaskKey},
    job::Kind,
    mirror::{CopyState, MirrorId},
    obstacle::{Infeasible, Obstacle},
    task::{Report, State},
    volume::VolumeKey,
};

use super::{
    MirrorState,
    fit::{Claim, Needs, has_task, unmet},
    has_state, health, live_copy, node_name, standby,
};
use crate::{
    intent::{DesiredJob, Intent, Mirrored},
    view::{NodeStatus, NodeView, View},
};

/// Whether the primary should be on another node.
pub(crate) fn is_wanted(mirrored: &Mirrored, intent: &Intent, view: &View) -> bool {
    let Some(node) = view.nodes.get(&mirrored.mirror.pair.primary).filter(|_| !mirrored.is_pinned) else {
        return false;
    };
    let may_move = intent.freeze.is_none() || mirrored.mirror.handing_over;
    node.draining
        || mirrored.mirror.move_to.is_some()
        || may_move && (node.is_worker() || unmet(mirrored, intent, node).is_some())
        || may_move && is_stranded(mirrored, intent, view, node)
        || follows_sibling(mirrored, intent, view)
}

/// Whether a failover has left the volumes on a node where their tasks cannot start.
fn is_stranded(mirrored: &Mirrored, intent: &Intent, view: &View, node: &NodeView) -> bool {
    let primary = mirrored.mirror.pair.primary;
    mirrored.tasks.values().any(|task| !task.request.0.is_empty())
        && !mirrored.tasks.keys().any(|task| has_task(node, task))
        && Needs::new(mirrored, intent, view).obstacle_to_start(primary, &Claim::default()).is_some()
}

/// Whether a mirror that shares a task with this one has its primary where this one has its secondary.
fn follows_sibling(own: &Mirrored, intent: &Intent, view: &View) -> bool {
    intent.mirrors.siblings(own).any(|other| {
        // If each could go to the other, only one of them must.
        let comes_here = standby(&other.mirror, view) == Some(own.mirror.pair.primary)
            && (other.mirror.handing_over || other.key > own.key && !own.mirror.handing_over);
        standby(&own.mirror, view) == Some(other.mirror.pair.primary) && !comes_here
    })
}

/// Why the handover cannot begin now. `leaving` has the mirrors whose handover is decided, but not in the ledger yet.
pub(super) fn obstacle(needs: &Needs<'_>, claim: &Claim, leaving: &BTreeSet<MirrorId>) -> Option<Infeasible> {
    let Needs { mirrored, view, .. } = needs;
    let mirror = &mirrored.mirror;
    let primary = node_name(view, mirror.pair.primary);
    let Some(target) = standby(mirror, view) else {
        let health = health(mirror, needs.intent, view);
        let only = format!("{primary} has the only in-sync copy of its volumes");
        return Some(match (health.state, health.secondary, health.reason) {
            (MirrorState::Resyncing, Some(secondary), _) => {
                let percent = health.resync_percent.unwrap_or(0);
                Infeasible::Handover(format!(
                    "{only}, until the resync to {secondary} is complete ({percent}%)"
                ))
            }
            (_, _, Some(reason)) => Infeasible::NoHandover(format!("{only}: {reason}")),
            (_, _, None) => Infeasible::NoHandover(only),
        });
    };
    if let Some(reason) = needs.obstacle_to_handover(target, claim) {
        let name = node_name(view, target);
        let why = Obstacle::on(reason, &name);
        return Some(Infeasible::NoHandover(format!("its secondary on {name} cannot take over: {why}")));
    }
    if !has_state(view, mirror.pair.primary, mirror.id, CopyState::Serving) {
        return Some(Infeasible::Handover(format!("its volumes are not mounted on {primary} yet")));
    }
    if let Some(reason) = wait_for_image(mirrored, view) {
        return Some(Infeasible::Handover(reason));
    }
    let node = view.nodes.get(&mirror.pair.primary).filter(|node| !node.is_overdue(view.wall_ms))?;
    let running = mirrored.tasks.keys().filter_map(|task| node.tasks.get(task));
    let mut jobs = BTreeSet::new();
    running
        .filter(|copy| is_up(node, copy) && jobs.insert(copy.key.uid))
        .find_map(|copy| must_stay_up(needs, node, needs.intent.by_uid(copy.key.uid)?, leaving))
}

/// Why stopping the tasks now would leave them down during a fetch. Tasks that do not run lose nothing, and those
/// on a node that is past its drain deadline must leave anyway.
pub(super) fn wait_for_image(mirrored: &Mirrored, view: &View) -> Option<String> {
    let mirror = &mirrored.mirror;
    let target = mirror.pair.secondary.filter(|_| !mirror.handing_over)?;
    let image = live_copy(view, target, mirror.id)?.awaited_image.as_ref()?;
    let node = view.nodes.get(&mirror.pair.primary).filter(|node| !node.is_overdue(view.wall_ms))?;
    let runs = mirrored.tasks.keys().filter_map(|task| node.tasks.get(task)).any(|copy| is_up(node, copy));
    let name = node_name(view, target);
    runs.then(|| format!("the handover waits until {name} has fetched the container image {image}"))
}

fn is_up(node: &NodeView, copy: &Report) -> bool {
    copy.state == State::Running && copy.healthy != Some(false) && !node.is_leaving(copy)
}

/// Why the job's tasks on the primary's node must not be stopped now (PROTOCOL disruption-budget, finish-before-deadline).
fn must_stay_up(
    needs: &Needs<'_>,
    node: &NodeView,
    wanted: &DesiredJob,
    leaving: &BTreeSet<MirrorId>,
) -> Option<Infeasible> {
    let job = wanted.job.as_ref().ok()?;
    if job.kind == Kind::Batch && node.drain_deadline_ms.is_some() {
        return Some(Infeasible::MayFinish);
    }
    if job.gang && node.draining {
        return Some(Infeasible::Handover("its volumes are handed over when its gang has finished".into()));
    }
    if job.kind == Kind::Batch && job.max_unavailable.is_none() {
        return None;
    }
    for other in needs.intent.other_members(wanted) {
        let up = settled_tasks(needs, other, leaving);
        if let Some(index) = other.indexes().find(|index| !up.contains(&other.task(*index))) {
            return Some(Infeasible::Member { job: other.key.name.clone(), index });
        }
    }
    let up = settled_tasks(needs, wanted, leaving);
    let others = wanted
        .indexes()
        .map(|index| wanted.task(index))
        .filter(|task| !needs.mirrored.tasks.contains_key(task));
    let limit = job.disruption_limit();
    let down: Vec<TaskKey> = others.filter(|task| !up.contains(task)).take(limit as usize).collect();
    let index = down.first()?.index;
    (down.len() >= limit as usize).then_some(Infeasible::DisruptionLimit { index, limit })
}

/// The job's tasks that are ready, and that no handover is about to stop.
fn settled_tasks(needs: &Needs<'_>, wanted: &DesiredJob, leaving: &BTreeSet<MirrorId>) -> BTreeSet<TaskKey> {
    let mut settled = BTreeSet::new();
    for (id, node) in needs.view.nodes.iter().filter(|(_, node)| node.status != NodeStatus::Gone) {
        for (key, copy) in node.tasks.range(wanted.task(0)..=wanted.task(u32::MAX)) {
            let mut mirrors = needs.intent.mirrors.of_task(*key).map(|it| &it.mirror);
            let moves =
                mirrors.any(|it| it.handing_over || leaving.contains(&it.id) || it.pair.primary != *id);
            let restarts = node.sent_restarts.get(key).is_some_and(|at| *at > copy.restart_at);
            let is_ready =
                (copy.ready || copy.sleep.is_some() || !copy.kind.is_service()) && copy.settling_ms.is_none();
            if wanted.stays_finished(copy) || is_up(node, copy) && is_ready && !moves && !restarts {
                settled.insert(*key);
            }
        }
    }
    settled
}

/// Why a drained node still has this primary.
pub(crate) fn drain_obstacle(mirrored: &Mirrored, intent: &Intent, view: &View) -> Obstacle {
    let pair = &mirrored.mirror.pair;
    let waits = match mirrored.mirror.handing_over {
        true => None,
        false => obstacle(&Needs::new(mirrored, intent, view), &Claim::default(), &BTreeSet::new()),
    };
    let reason = waits.unwrap_or_else(|| {
        let target = pair.secondary.map(|node| node_name(view, node)).unwrap_or_default();
        Infeasible::Handover(format!("its volumes are being handed over to {target}"))
    });
    Obstacle::on(reason, &node_name(view, pair.primary))
}

/// The mirrored volumes that still need a drained node, each with the reason. They count whether or not their tasks
/// run, and whatever the drain's deadline is.
pub fn drain_blockers<'a>(
    intent: &'a Intent,
    view: &'a View,
    node: NodeId,
) -> impl Iterator<Item = (&'a VolumeKey, String)> {
    // Volumes that cannot be handed over stay on their node like any others.
    intent.mirrors.on_node(node).filter(|mirrored| !mirrored.is_pinned).filter_map(move |mirrored| {
        let mirror = &mirrored.mirror;
        if mirror.pair.primary == node {
            return Some((&mirrored.key, drain_obstacle(mirrored, intent, view).text()));
        }
        let is_last = mirror.pair.secondary == Some(node)
            && mirror.pair.in_sync
            && !has_state(view, mirror.pair.primary, mirror.id, CopyState::Serving);
        is_last
            .then(|| (&mirrored.key, "this node has the only available in-sync copy of its volumes".into()))
    })
}
