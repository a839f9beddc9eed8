//! The placer's decisions about mirrored volumes (`copies = 2`).
//!
//! A [`Reviewer`] compares the ledger's mirrors with the nodes' reports, and returns the changes to propose. The planner
//! only follows the ledger: it runs the tasks where the primary is. [`health()`] describes a mirror to users.

mod failover;
mod fit;
mod handover;
mod health;
mod review;
mod secondary;

use ledger::Mirror;
use model::{
    ids::NodeId,
    mirror::{CopyReport, CopyState, MirrorId, Position},
};

use crate::view::{NodeStatus, NodeView, View};

pub(crate) use self::{
    failover::{Access, access, is_frozen, reason_to_delay, standby, start_problem},
    fit::{image_bytes_on, reserved_on},
    handover::{drain_obstacle, is_wanted as wants_handover},
};
pub use self::{
    fit::misfit,
    handover::drain_blockers,
    health::{MirrorHealth, MirrorState, health, node_name},
    review::{Review, Reviewer},
    secondary::REBUILD_AFTER_MS,
};

pub(crate) fn live_node(view: &View, node: NodeId) -> Option<&NodeView> {
    view.nodes.get(&node).filter(|node| node.status == NodeStatus::Live)
}

/// What a node reports about its copy, if the node is connected to the placer.
pub fn live_copy(view: &View, node: NodeId, id: MirrorId) -> Option<&CopyReport> {
    live_node(view, node)?.mirror_copy(id)
}

pub(crate) fn has_state(view: &View, node: NodeId, id: MirrorId, state: CopyState) -> bool {
    live_copy(view, node, id).is_some_and(|copy| copy.state == state)
}

/// The position that every current copy has reached. The last report of a node that is gone counts too.
fn required_position(mirror: &Mirror, view: &View) -> Position {
    let copies = mirror.holders().filter_map(|node| view.nodes.get(&node)?.mirror_copy(mirror.id));
    mirror.required_position(copies.map(|copy| copy.acknowledged))
}

/// Whether a node's copy should have every acknowledged write, but lacks some (PROTOCOL mirror-position).
pub fn went_back(mirror: &Mirror, view: &View, node: NodeId) -> bool {
    let Some(copy) = live_copy(view, node, mirror.id).filter(|copy| copy.consistent) else { return false };
    let is_standby = mirror.pair.in_sync && mirror.pair.secondary == Some(node);
    copy.is_behind || is_standby && copy.reached.is_some_and(|it| it < required_position(mirror, view))
}

/// Whether the node is gone, or was removed.
fn is_lost(view: &View, node: NodeId) -> bool {
    view.nodes.get(&node).is_none_or(|node| node.status == NodeStatus::Gone)
}
