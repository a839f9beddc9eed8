//! Decisions about a rotation of the cell's authority (PROTOCOL rotation-stages, key-outside-ledger,
//! old-credentials, reseal): [`next_move`] is a node's part, [`next_step`] the placer's. Both depend only on
//! the ledger and on what nodes have on disk, so any placer can continue a rotation. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Ledger, ROOT, Rotation, RotationStage, RotationStep};
use model::{
    ids::{CellId, NodeId},
    util::text::list,
};
use wire::rotation::Authorities;

use super::recovery::names;

/// How long a stage waits for a live node, in milliseconds. The timeout prevents a single node from keeping
/// the old authority valid.
const NODE_TIMEOUT_MS: u64 = 60_000;
/// How long a stage waits for a node that appears dead. A newly started placer may simply not have seen it
/// yet.
const DEAD_NODE_TIMEOUT_MS: u64 = 3_000;

/// Describes who would need a new token after a rotation that starts now.
pub fn locked_out(ledger: &Ledger, alive: &BTreeSet<NodeId>) -> String {
    let mut parts = Vec::new();
    let absent = names(ledger, ledger.roster.keys().copied().filter(|node| !alive.contains(node)));
    if !absent.is_empty() {
        parts.push(format!("the nodes that are off ({})", list(&absent)));
    }
    let users: Vec<&str> =
        ledger.principals.keys().map(|user| user.0.as_str()).filter(|user| *user != ROOT).collect();
    if !users.is_empty() {
        parts.push(format!("the users who do not connect during its grace period (of {})", list(&users)));
    }
    parts.push("everyone with a join, login or API token".to_owned());
    list(&parts)
}

/// What a node does with its authorities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    /// Obtain a certificate from the new authority, and keep that authority as the secondary one.
    Prepare,
    /// Swap the current and the secondary authority.
    Swap,
    /// Stop trusting the old authority, and delete its key.
    Retire,
}

/// Returns a node's next move. A node never reverts to the old authority, even if its ledger does.
pub fn next_move(rotation: &Rotation, has: &Authorities) -> Option<Move> {
    let old = &rotation.old;
    let new = rotation.new_fingerprint()?;
    let other = has.other.as_ref();
    if has.present == *new {
        let has_old = other == Some(old) || has.keys.contains(old);
        (has_old && !rotation.is_running()).then_some(Move::Retire)
    } else if has.present != *old {
        // The node has been offline since it prepared for the previous rotation.
        (other == Some(old)).then_some(Move::Swap)
    } else if other != Some(new) {
        Some(Move::Prepare)
    } else {
        (rotation.stage != RotationStage::Prepare).then_some(Move::Swap)
    }
}

/// Whether a node has all keys that a placer needs.
pub fn has_keys(rotation: &Rotation, has: &Authorities) -> bool {
    let needed = [Some(&rotation.old), rotation.new_fingerprint()];
    needed.into_iter().flatten().all(|key| !rotation.accepts(key) || has.keys.contains(key))
}

/// The placer's inputs for a rotation, in addition to the ledger.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    pub me: NodeId,
    pub alive: BTreeSet<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// The members that must have the keys: voters, learners, and the second node beside a single voter.
    pub holders: BTreeSet<NodeId>,
    /// The authorities held by this node, and by the nodes from [`to_ask`] that responded.
    pub answers: BTreeMap<NodeId, Authorities>,
    /// For how long this placer has seen this stage with this new authority, in milliseconds.
    pub stage_age_ms: u64,
    /// The current time, in Unix milliseconds.
    pub now_ms: u64,
}

/// What the placer does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Create a new authority, store its key, and offer it.
    Offer,
    /// Re-encrypt values that are still sealed to the old authority, using the given one.
    Reseal(CellId),
    Propose(RotationStep),
}

/// Returns the live members that the placer still has to query.
pub fn to_ask(ledger: &Ledger, alive: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let open = ledger.rotation.iter().flat_map(|rotation| rotation.waiting.union(&rotation.missed));
    open.copied().filter(|node| alive.contains(node) && ledger.roster.contains_key(node)).collect()
}

/// Returns the placer's next step, or `None` if it must wait or has nothing to do.
pub fn next_step(ledger: &Ledger, seen: &Seen) -> Option<Step> {
    let rotation = ledger.rotation.as_deref()?;
    let own = seen.answers.get(&seen.me)?;
    let stage = rotation.stage;
    // Nothing is sealed to the new authority yet, so one whose key was lost with a placer can be replaced.
    if stage == RotationStage::Prepare
        && !rotation.new_fingerprint().is_some_and(|new| own.keys.contains(new))
    {
        return Some(Step::Offer);
    }
    let new = rotation.new_fingerprint()?.clone();
    let has_reached = |node: &NodeId| {
        seen.answers.get(node).is_some_and(|has| {
            let is_prepared = stage == RotationStage::Prepare && has.other.as_ref() == Some(&new);
            (is_prepared || has.present == new) && (!seen.holders.contains(node) || has_keys(rotation, has))
        })
    };
    let nodes: BTreeSet<NodeId> = to_ask(ledger, &seen.alive).into_iter().filter(has_reached).collect();
    if !nodes.is_empty() {
        return Some(Step::Propose(RotationStep::Reached { new, stage, nodes }));
    }
    if !rotation.is_running() || !has_reached(&seen.me) || !is_stage_complete(ledger, rotation, seen) {
        return None;
    }
    match rotation.grace_ends_ms() {
        None => Some(Step::Propose(RotationStep::Switch { new })),
        Some(_) if ledger.sealed_to(&rotation.old).next().is_some() => Some(Step::Reseal(new)),
        Some(end_ms) => (end_ms <= seen.now_ms).then_some(Step::Propose(RotationStep::End { new })),
    }
}

/// Returns whether a majority of the voters has completed the stage, and every other node has either
/// completed it or timed out.
fn is_stage_complete(ledger: &Ledger, rotation: &Rotation, seen: &Seen) -> bool {
    let is_member = |node: &&NodeId| ledger.roster.contains_key(node);
    let is_awaited = |node: &NodeId| match seen.alive.contains(node) {
        true => seen.stage_age_ms < NODE_TIMEOUT_MS,
        false => seen.stage_age_ms < DEAD_NODE_TIMEOUT_MS && !rotation.missed.contains(node),
    };
    seen.voters.difference(&rotation.waiting).filter(is_member).count() * 2 > seen.voters.len()
        && !rotation.waiting.iter().filter(is_member).any(is_awaited)
}

#[cfg(test)]
mod tests;
