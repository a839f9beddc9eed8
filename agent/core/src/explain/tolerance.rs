//! How many nodes the cell can lose right now (docs/nodes.md).
//!
//! The number of voters alone does not tell. A node is listed as a voter before the change is committed, and it may still
//! lack what it needs to take over. So a voter counts only if it has just reported that it is ready. Whatever was not
//! observed counts as missing.

use std::collections::{BTreeMap, BTreeSet};

use api::documents::cell::tolerance::{Gap, GapKind, Tolerance};
use ledger::Ledger;
use model::ids::NodeId;
use placement::voters::{target_size, tolerated_failures};
use wire::readiness::Readiness;

use crate::{cell::voters::second_holder, explain::doctor::list};

/// A member of the cell that is not a worker.
#[derive(Debug, Clone)]
pub struct FullNode {
    pub name: String,
    pub is_alive: bool,
    pub is_leaving: bool,
}

/// What one node has observed of its cell.
#[derive(Debug, Clone, Default)]
pub struct Observations {
    pub nodes: BTreeMap<NodeId, FullNode>,
    /// The report of the placer, which is queried before the other nodes. `None` if no placer responded.
    pub placer: Option<Readiness>,
    /// With a single voter: the node that would recover the cell. It must be as ready as a voter.
    pub second_holder: Option<NodeId>,
    /// The reports of those [`Observations::key_nodes`] that have responded.
    pub reports: BTreeMap<NodeId, Readiness>,
}

impl Observations {
    /// Creates the initial observations, before the key nodes are queried. `placer` is the report of the
    /// presumed placer.
    pub fn new(ledger: &Ledger, alive: &BTreeSet<NodeId>, placer: Option<Readiness>) -> Observations {
        let nodes = ledger.full_nodes().map(|(id, member)| {
            let node = FullNode {
                name: member.name.clone(),
                is_alive: alive.contains(id),
                is_leaving: member.leaving,
            };
            (*id, node)
        });
        let mut observed = Observations { nodes: nodes.collect(), placer, ..Observations::default() };
        observed.second_holder = observed.voters().and_then(|voters| second_holder(ledger, voters, alive));
        observed
    }

    /// The live nodes on which the cell's survival depends: the voters, and the second holder of the authority.
    pub fn key_nodes(&self) -> BTreeSet<NodeId> {
        let all = self.voters().into_iter().flatten().chain(&self.second_holder);
        all.copied().filter(|node| self.is_alive(*node)).collect()
    }

    /// Computes how many nodes the cell can lose.
    pub fn tolerance(&self) -> Tolerance {
        let staying = self.nodes.values().filter(|node| !node.is_leaving).count();
        let allowed = tolerated_failures(target_size(staying), target_size(staying));
        let mut gaps: BTreeMap<GapKind, BTreeSet<NodeId>> = BTreeMap::new();
        let mut now = 0;
        match (self.active_placer(), self.voters()) {
            (None, _) => _ = gaps.insert(GapKind::NoPlacer, BTreeSet::new()),
            (Some(_), None) => _ = gaps.insert(GapKind::VotersChanging, BTreeSet::new()),
            (Some(placer), Some(voters)) => {
                let mut ready_voters = 0;
                for node in self.key_nodes() {
                    match self.gap_of(node, placer, voters.contains(&node)) {
                        Some(kind) => _ = gaps.entry(kind).or_default().insert(node),
                        None => ready_voters += usize::from(voters.contains(&node)),
                    }
                }
                // Surplus voters are about to lose their votes, so nobody should rely on them.
                now = tolerated_failures(ready_voters, voters.len()).min(allowed);
                if !self.are_voters_final(voters) {
                    gaps.insert(GapKind::VotersChanging, BTreeSet::new());
                }
            }
        }
        let down: BTreeSet<NodeId> =
            self.nodes.keys().copied().filter(|node| !self.is_alive(*node)).collect();
        if now < allowed && !down.is_empty() {
            gaps.insert(GapKind::Down, down);
        }
        let settled = gaps.keys().all(|kind| *kind == GapKind::Down);
        let missing = gaps.into_iter().map(|(kind, nodes)| self.describe(kind, &nodes)).collect();
        Tolerance { now, allowed, settled, missing }
    }

    fn active_placer(&self) -> Option<&Readiness> {
        self.placer.as_ref().filter(|report| report.is_placer)
    }

    /// The committed voters, as the placer knows them.
    fn voters(&self) -> Option<&BTreeSet<NodeId>> {
        self.active_placer()?.voters.as_ref()
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_alive)
    }

    /// Returns the first thing that a live key node lacks, or `None` if it is ready.
    fn gap_of(&self, node: NodeId, placer: &Readiness, is_voter: bool) -> Option<GapKind> {
        if is_voter && self.nodes.get(&node).is_some_and(|node| node.is_leaving) {
            return Some(GapKind::Leaving);
        }
        let Some(report) = self.reports.get(&node) else { return Some(GapKind::NoResponse) };
        let has_entries = report.generation == placer.generation && report.applied >= placer.applied;
        if !has_entries || (is_voter && report.voters != placer.voters) {
            Some(GapKind::Behind)
        } else if !report.has_authority {
            Some(GapKind::NoAuthority)
        } else if !report.sees_peers {
            Some(GapKind::PeersUnseen)
        } else if !report.has_stored_addresses {
            Some(GapKind::AddressesNotStored)
        } else {
            None
        }
    }

    /// Whether the cell has as many voters as `placement::voters` aims at, and no dead voter that it will replace.
    fn are_voters_final(&self, voters: &BTreeSet<NodeId>) -> bool {
        let live = self.nodes.values().filter(|node| node.is_alive && !node.is_leaving).count();
        let dead_voters = voters.iter().filter(|voter| !self.is_alive(**voter)).count();
        if live >= 3 {
            dead_voters == 0 && voters.len() == target_size(live)
        } else {
            // No other node can replace a dead voter, so it keeps its vote.
            voters.len() == target_size(live + dead_voters)
        }
    }

    fn describe(&self, kind: GapKind, nodes: &BTreeSet<NodeId>) -> Gap {
        let mut names: Vec<String> =
            nodes.iter().filter_map(|node| self.nodes.get(node)).map(|node| node.name.clone()).collect();
        names.sort();
        let who = list(&names);
        let is = if names.len() == 1 { "is" } else { "are" };
        let has = if names.len() == 1 { "has" } else { "have" };
        let text = match kind {
            GapKind::NoPlacer => "no placer with a quorum responds".to_owned(),
            GapKind::VotersChanging => "the cell has not finished choosing its voters".to_owned(),
            GapKind::Down => format!("{who} {is} down"),
            GapKind::Leaving => format!("{who} {is} leaving the cell"),
            GapKind::NoResponse => format!("{who} {is} not responding"),
            GapKind::Behind => format!("{who} {has} not caught up with the ledger"),
            GapKind::NoAuthority => format!("{who} {has} not received the key of the cell's authority"),
            GapKind::PeersUnseen => format!("{who} cannot see all other nodes"),
            GapKind::AddressesNotStored => format!("{who} {has} not stored the addresses of the other nodes"),
        };
        Gap { kind: kind.into(), nodes: names, text }
    }
}

#[cfg(test)]
mod tests;
