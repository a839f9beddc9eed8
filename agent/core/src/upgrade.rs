//! The decisions of `covey upgrade` (docs/upgrades.md): in which order nodes change their binary, and when the ledger's level may
//! rise. [`choice`] decides which binary a node runs.

pub mod choice;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use placement::{
    error::ErrorCode,
    ids::NodeId,
    image::{ARCH, Architecture},
    ledger::{Ledger, Refusal, Release, Turn, Upgrade, UpgradeFailure, UpgradeStep},
    view::{NodeStatus, NodeView, View},
};
use wire::upgrade::{KnownLevel, Switch};

use crate::doctor::list;

/// How long the first node of each architecture is watched, and each other node.
const CANARY_WATCH_MS: u64 = 10_000;
const WATCH_MS: u64 = 3_000;
/// So many nodes of a rack change together.
const MAX_TURN_NODES: usize = 32;
/// An upgrade fails if nothing goes on for this time. A node that goes back by itself needs less.
pub const TURN_TIMEOUT_MS: u64 = 300_000;
/// The ledger's level rises by itself when all nodes have known the new one for this time.
pub const FINISH_AFTER_MS: u64 = 24 * 3_600_000;

/// A task with a shorter lease may be killed while its agent, or the placer, restarts.
const MIN_SAFE_LEASE_MS: u64 = 5_000;
/// In a warning.
const MAX_NAMED_JOBS: usize = 10;

/// A member of the cell, as the placer knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Node {
    pub id: NodeId,
    pub name: String,
    pub status: NodeStatus,
    /// Empty: it has none.
    pub rack: String,
    /// Empty, as are its version and its level, if it has not reported.
    pub arch: String,
    pub version: String,
    pub level: Option<u32>,
    /// It votes, or is about to.
    pub voter: bool,
    pub placer: bool,
    /// It runs a strict singleton.
    pub has_lease: bool,
}

impl Node {
    fn is_live(&self) -> bool {
        self.status == NodeStatus::Live
    }

    /// Whether it reports, or is gone. Each other node will soon be one of the two.
    pub fn is_live_or_gone(&self) -> bool {
        self.is_live() || self.status == NodeStatus::Gone
    }

    fn can_get(&self, release: &Release) -> bool {
        release.binary_for(&self.arch).is_some()
    }
}

/// All members. `voters` includes the learners.
pub fn nodes(ledger: &Ledger, view: &View, voters: &BTreeSet<NodeId>) -> Vec<Node> {
    let holders: BTreeSet<NodeId> = view.leases.values().map(|holder| holder.node).collect();
    let node = |(id, node): (&NodeId, &NodeView)| {
        let info = node.info.as_ref();
        let label = |key| node.label(key).unwrap_or_default().to_owned();
        Node {
            id: *id,
            name: node.name.clone(),
            status: node.status,
            rack: label("rack"),
            arch: label(ARCH),
            version: info.map(|info| info.version.clone()).unwrap_or_default(),
            level: info.map(|info| info.ledger_level),
            voter: voters.contains(id),
            placer: ledger.placer == Some(*id),
            has_lease: holders.contains(id),
        }
    };
    view.nodes.iter().map(node).collect()
}

fn names(nodes: &[Node], which: impl Fn(&Node) -> bool) -> Option<String> {
    sorted_names(nodes, which).map(|names| list(&names))
}

/// Returns the names of the matching nodes, or `None` if no node matches.
fn sorted_names(nodes: &[Node], which: impl Fn(&Node) -> bool) -> Option<Vec<String>> {
    let mut names: Vec<String> =
        nodes.iter().filter(|node| which(node)).map(|node| node.name.clone()).collect();
    names.sort_unstable();
    (!names.is_empty()).then_some(names)
}

/// The next nodes: one of each architecture, then the others by racks, each voter alone, the placer last. None: no live node is left.
///
/// # Errors
/// The other voters would be no majority.
fn next_turn(
    nodes: &[Node],
    release: &Release,
    done: &BTreeSet<NodeId>,
) -> Result<Option<Turn>, UpgradeFailure> {
    let proven: BTreeSet<&str> =
        nodes.iter().filter(|node| done.contains(&node.id)).map(|node| &*node.arch).collect();
    let left = || nodes.iter().filter(|n| n.is_live() && n.can_get(release) && !done.contains(&n.id));
    let canaries = left().filter(|node| !node.placer && !proven.contains(&*node.arch));
    let canary = canaries.min_by_key(|node| (node.has_lease, node.voter, &node.name));
    let next = || left().min_by_key(|node| (node.placer, &node.rack, node.voter, &node.name));
    let Some(first) = canary.or_else(next) else { return Ok(None) };
    let voters = || nodes.iter().filter(|node| node.voter);
    let all = voters().count();
    let others = voters().filter(|n| n.is_live() && n.id != first.id).count();
    // With fewer than three voters, each restart interrupts the ledger.
    if first.voter && all >= 3 && others * 2 <= all {
        let away = sorted_names(nodes, |node| node.voter && !node.is_live()).unwrap_or_default();
        return Err(UpgradeFailure::NoMajority { next: first.name.clone(), away });
    }
    let is_canary = !proven.contains(&*first.arch);
    let beside = |node: &&Node| !node.voter && !node.placer && node.rack == first.rack;
    let nodes = match is_canary || first.voter || first.placer {
        true => BTreeSet::from([first.id]),
        false => left().filter(beside).take(MAX_TURN_NODES).map(|node| node.id).collect(),
    };
    Ok(Some(Turn { nodes, watch_ms: if is_canary { CANARY_WATCH_MS } else { WATCH_MS } }))
}

/// All turns of an upgrade that would start now. Nodes that are away have none.
///
/// # Errors
/// The ledger or a node cannot take the release, or too many voters are away.
pub fn plan(ledger: &Ledger, nodes: &[Node], release: &Release) -> Result<Vec<Turn>, Refusal> {
    ledger.check_release(release)?;
    if let Some(lacking) = nodes.iter().find(|node| node.is_live() && !node.can_get(release)) {
        let given: Vec<&str> = release.binaries.iter().map(|binary| &*binary.arch).collect();
        let arch = Architecture::named(&lacking.arch).map_or(&*lacking.arch, |arch| arch.name());
        let alike = names(nodes, |node| node.arch == lacking.arch).unwrap_or_default();
        let message = format!("the binary is for {}, and the processor of {alike} is {arch}", list(&given));
        let hint = "name one binary for each kind of processor in the cell";
        return Err(Refusal::new(ErrorCode::Invalid, message, Some(hint)));
    }
    let mut turns = Vec::new();
    let mut done = BTreeSet::new();
    let hint = "start the missing nodes, or remove them: covey node rm";
    let no_majority = |why| Refusal::conflict(why, hint);
    while let Some(turn) = next_turn(nodes, release, &done).map_err(no_majority)? {
        done.extend(&turn.nodes);
        turns.push(turn);
    }
    Ok(turns)
}

/// A warning about the strict singletons that an upgrade may interrupt. No lease is extended for it.
pub fn short_leases(ledger: &Ledger) -> Option<String> {
    let short = ledger.leases.iter().filter(|(_, lease)| lease.holder.lease_ms < MIN_SAFE_LEASE_MS);
    let jobs: BTreeSet<String> = short.map(|(_, lease)| lease.holder.job.to_string()).collect();
    let mut names = jobs.iter().take(MAX_NAMED_JOBS).map(String::as_str).collect::<Vec<_>>().join(", ");
    if jobs.len() > MAX_NAMED_JOBS {
        names += &format!(" and {} more", jobs.len() - MAX_NAMED_JOBS);
    }
    let seconds = MIN_SAFE_LEASE_MS / 1000;
    (!jobs.is_empty()).then(|| {
        format!("a lease below {seconds} s may end while an agent restarts; the task is then killed, and starts again: {names}")
    })
}

/// What the placer proposes next, if anything. `answers`: of the nodes whose turn it is. `waited_ms`: since the last step.
pub fn next_step(
    upgrade: &Upgrade,
    nodes: &[Node],
    answers: &BTreeMap<NodeId, Switch>,
    waited_ms: u64,
) -> Option<UpgradeStep> {
    // An answer counts once the node reports again: after its turn the placer waits for it no longer than for others.
    let answer = |node: &Node| answers.get(&node.id).filter(|_| node.is_live());
    let turn = || nodes.iter().filter(|node| upgrade.turn.nodes.contains(&node.id));
    let well: BTreeSet<NodeId> = turn().filter(|n| answer(n) == Some(&Switch::Well)).map(|n| n.id).collect();
    let end = |failure| Some(UpgradeStep::End { id: upgrade.id, well: well.clone(), failure });
    let wait = |why| if waited_ms < TURN_TIMEOUT_MS { None } else { end(Some(why)) };
    let is_open = |node: &Node| {
        upgrade.turn.nodes.contains(&node.id) && answer(node).is_none_or(|answer| *answer == Switch::Working)
    };
    if let Some(open) = sorted_names(nodes, is_open) {
        return wait(UpgradeFailure::TimedOut { open, timeout_ms: TURN_TIMEOUT_MS });
    }
    for node in turn() {
        if let Some(Switch::Failed(why)) = answer(node) {
            return end(Some(UpgradeFailure::NodeFailed { node: node.name.clone(), why: why.clone() }));
        }
    }
    let done: BTreeSet<NodeId> = upgrade.done.union(&well).copied().collect();
    // Waiting for these keeps the placer last.
    if let Some(unsure) = sorted_names(nodes, |node| !node.is_live_or_gone()) {
        return wait(UpgradeFailure::NoReport { unsure });
    }
    match next_turn(nodes, &upgrade.release, &done) {
        Ok(Some(next)) => Some(UpgradeStep::Turn { id: upgrade.id, well: well.clone(), next }),
        Ok(None) => end(None),
        Err(why) => wait(why),
    }
}

/// The level to which `covey upgrade --finish` raises the ledger.
///
/// # Errors
/// `conflict`: a node runs an older version than others, or a voter is away.
pub fn finished_level(ledger: &Ledger, nodes: &[Node]) -> Result<u32, Refusal> {
    let newest = nodes.iter().filter_map(|node| node.level).fold(ledger.level, u32::max);
    if newest == ledger.level {
        return Ok(newest);
    }
    if let Some(older) = names(nodes, |node| node.level.is_some_and(|level| level < newest)) {
        let message = format_args!("the version on {older} does not know ledger level {newest}");
        return Err(Refusal::conflict(message, "upgrade or remove each such node first"));
    }
    if let Some(away) = names(nodes, |node| node.voter && !node.is_live()) {
        let message =
            format_args!("the versions of all voters must be known, and there is no report from {away}");
        let hint = "start each such node, or remove it: covey node rm";
        return Err(Refusal::conflict(message, hint));
    }
    Ok(newest)
}

/// Whether a node lets the ledger rise to `level` by itself.
pub fn is_settled(known: KnownLevel, level: u32) -> bool {
    known.level >= level && known.for_ms >= FINISH_AFTER_MS
}
