//! The state of a mirror as users see it.

use std::collections::BTreeMap;

use ledger::Mirror;
use model::{ids::NodeId, job::quantity::format_bytes, mirror::CopyState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{fit::Needs, handover, is_lost, live_copy, live_node, standby, start_problem, went_back};
use crate::{
    intent::{Intent, Mirrored},
    view::{NodeStatus, View},
};

/// Whether mirrored volumes would survive the loss of their primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MirrorState {
    /// Both copies have every acknowledged write.
    InSync,
    /// The secondary is catching up. There is no failover until it has finished.
    Resyncing,
    /// At most one copy is usable, or the copies differ.
    Degraded,
}

/// What `volume ls`, `why`, `doctor`, the page and alerts say about a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorHealth {
    pub state: MirrorState,
    /// The name of the primary's node.
    pub primary: String,
    /// The name of the secondary's node.
    pub secondary: Option<String>,
    /// Only set while the state is `Resyncing`.
    pub resync_percent: Option<u8>,
    pub size_bytes: u64,
    pub used_percent: Option<u8>,
    /// Why the mirror is degraded. In another state it is a lesser problem, such as a disk image that cannot grow.
    pub reason: Option<String>,
    /// Whether `reason` keeps the volumes from getting the size that their job asks for.
    pub cannot_grow: bool,
    /// Set if the last comparison has found that the copies differ.
    pub differing_bytes: Option<u64>,
}

/// Combines the ledger's record of a mirror with what its nodes report.
pub fn health(mirror: &Mirror, intent: &Intent, view: &View) -> MirrorHealth {
    let pair = &mirror.pair;
    let primary = live_copy(view, pair.primary, mirror.id);
    let progress = primary.and_then(|copy| copy.resync_percent);
    let problem = [pair.primary].into_iter().chain(pair.secondary).find_map(|node| {
        let problem = live_copy(view, node, mirror.id)?.problem.as_ref()?;
        Some(format!("{}: {problem}", node_name(view, node)))
    });
    let mut cannot_grow = primary
        .is_some_and(|copy| copy.problem.is_some() && (copy.is_too_small || copy.bytes < mirror.bytes));
    let (state, reason) = match defect(mirror, view) {
        Some(defect) => (MirrorState::Degraded, Some(defect)),
        None if pair.in_sync => {
            let mirrored = intent.volumes.mirror(mirror.id).and_then(|(key, _)| intent.mirrors.get(key));
            let failover = mirrored.and_then(|it| failover_problem(it, intent, view));
            let growth = mirrored.and_then(|it| growth_problem(it, intent, view));
            cannot_grow |= growth.is_some();
            let image = mirrored.and_then(|it| {
                handover::wait_for_image(it, view).filter(|_| handover::is_wanted(it, intent, view))
            });
            let all: Vec<String> = [image, failover, growth, problem].into_iter().flatten().collect();
            (MirrorState::InSync, (!all.is_empty()).then(|| all.join("; ")))
        }
        None if progress.is_some() => (MirrorState::Resyncing, problem),
        None => (MirrorState::Degraded, problem.or_else(|| Some("the resync has not started yet".into()))),
    };
    MirrorHealth {
        state,
        primary: node_name(view, pair.primary),
        secondary: pair.secondary.map(|node| node_name(view, node)),
        resync_percent: progress.filter(|_| state == MirrorState::Resyncing),
        size_bytes: primary.map(|copy| copy.bytes).filter(|bytes| *bytes > 0).unwrap_or(mirror.bytes),
        used_percent: primary.and_then(|copy| copy.used_percent),
        reason,
        cannot_grow,
        differing_bytes: mirror.differing_bytes(),
    }
}

/// Why the tasks would stay down after the loss of the primary, although the copies are in sync.
fn failover_problem(mirrored: &Mirrored, intent: &Intent, view: &View) -> Option<String> {
    let node = view.nodes.get(&mirrored.mirror.pair.secondary?)?;
    let why: String = if mirrored.is_pinned {
        "the task also depends on unmirrored data".into()
    } else if standby(&mirrored.mirror, view).is_none() {
        format!("{} cannot take over: {}", node.name, node.mirror_obstacle().unwrap_or("it is shutting down"))
    } else if intent.freeze.is_some() {
        "the cell is frozen".into()
    } else {
        return start_problem(mirrored, intent, view);
    };
    Some(format!("there is no failover, because {why}"))
}

fn growth_problem(mirrored: &Mirrored, intent: &Intent, view: &View) -> Option<String> {
    let needs = Needs::new(mirrored, intent, view);
    let size = format_bytes(needs.larger_size()?);
    let node = node_name(view, needs.blocker_of_growth(&BTreeMap::new())?);
    Some(format!("they cannot grow to {size} until {node} has more free disk space"))
}

/// The name of a node, or a description if it was removed.
pub fn node_name(view: &View, node: NodeId) -> String {
    view.nodes.get(&node).map_or_else(|| "a removed node".to_string(), |node| node.name.clone())
}

/// Why the copies cannot be in sync at present.
fn defect(mirror: &Mirror, view: &View) -> Option<String> {
    let pair = &mirror.pair;
    if let Some(defect) = copy_defect(mirror, view, pair.primary, "primary") {
        return Some(match usable_former_copy(mirror, view) {
            Some(name) => format!("{defect}; {name} has an older copy that `covey volume promote` can use"),
            None => defect,
        });
    }
    if pair.in_doubt {
        return Some("it is not known which copy is newer, because the cell was recovered; writes may wait until each \
             node is back or declared off with `covey cell recover --off`".into());
    }
    let Some(secondary) = pair.secondary else { return Some(why_no_secondary(mirror, view)) };
    let is_complete = live_copy(view, secondary, mirror.id).is_some_and(|copy| copy.consistent);
    let name = node_name(view, secondary);
    copy_defect(mirror, view, secondary, "secondary")
        .or_else(|| {
            (pair.in_sync && !is_complete).then(|| format!("{name} has not reported a complete copy"))
        })
        .or_else(|| {
            let size = format_bytes(mirror.differing_bytes()?);
            Some(format!("the copies on {} and {name} differ in {size}", node_name(view, pair.primary)))
        })
}

/// The name of a replaced secondary's node that still has a complete copy.
fn usable_former_copy(mirror: &Mirror, view: &View) -> Option<String> {
    mirror.former.keys().find_map(|node| {
        let copy = live_copy(view, *node, mirror.id)?;
        (copy.consistent && copy.state != CopyState::Failed).then(|| node_name(view, *node))
    })
}

fn copy_defect(mirror: &Mirror, view: &View, id: NodeId, role: &str) -> Option<String> {
    let Some(node) = view.nodes.get(&id) else {
        return Some(format!("the {role}'s node was removed from the cell"));
    };
    let name = &node.name;
    match node.status {
        NodeStatus::Gone => return Some(format!("the {role}'s node {name} is gone")),
        NodeStatus::Live => {}
        _ => return Some(format!("the {role}'s node {name} has no connection to the placer")),
    }
    if went_back(mirror, view, id) {
        return Some(format!("the {role} on {name} was reverted, and lacks acknowledged writes"));
    }
    let copy = live_copy(view, id, mirror.id);
    if let Some(copy) = copy.filter(|copy| copy.state == CopyState::Failed) {
        let problem = copy.problem.as_deref().unwrap_or("its disk image is unusable");
        return Some(format!("the {role} on {name} has failed: {problem}"));
    }
    let is_working = copy.is_some_and(|copy| copy.state != CopyState::Idle);
    let obstacle = live_node(view, id)?.mirror_obstacle().filter(|_| !is_working)?;
    Some(format!("{name} cannot hold a copy: {obstacle}"))
}

fn why_no_secondary(mirror: &Mirror, view: &View) -> String {
    let others = view.nodes.iter().filter(|(id, _)| **id != mirror.pair.primary && !is_lost(view, **id));
    let mut others = others.map(|(_, node)| node);
    if others.clone().any(|node| node.mirror_obstacle().is_none()) {
        return "there is no second copy: it needs another node that fits the job's constraints, \
                and has room for the disk image"
            .into();
    }
    match others.find_map(|node| Some((&node.name, node.mirror_obstacle()?))) {
        Some((name, obstacle)) => format!("there is no second copy: {name} cannot hold one: {obstacle}"),
        None => "there is no second copy: the cell has no other running node".into(),
    }
}
