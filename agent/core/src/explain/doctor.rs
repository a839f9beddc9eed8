//! The checks of a cell and its nodes. They work on what the nodes have reported, without doing any I/O, and each
//! problem explains its effect and what to do.
//!
//! `covey why` shows the results of `without_probes`, and those of each node's [`SelfCheck`]. `covey cell doctor` asks
//! all nodes at once, and adds what only their responses can tell.

mod alerts;
mod backups;
mod brake;
mod domains;
mod memory;
mod mesh;
pub(super) mod mirrors;
mod network;
mod node;
mod own;
mod quota;
mod recovery;
mod rotation;
mod services;
pub mod tenants;
mod upgrade;
mod volumes;
pub mod voter_loss;
mod voters;
pub mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ledger::Ledger;
use model::{
    ids::NodeId,
    problem::{Problem, ProblemKind, Severity},
    resources::Resources,
};
use wire::diagnosis::NodeDiagnosis;

pub(crate) use model::util::text::list;

pub(crate) use self::brake::brake;
pub use self::domains::{failing_domains, list_domains};
pub use self::node::CANNOT_FORWARD_LOGS;
pub use self::own::SelfCheck;
pub(crate) use self::quota::unmet_promise;
pub(crate) use self::rotation::rotation_findings;
pub use self::services::name_findings;
pub(crate) use self::voters::without_placer;

/// What the node that runs the checks knows about the cell.
#[derive(Debug, Default)]
pub struct CellFacts {
    pub this_node: NodeId,
    pub ledger: Arc<Ledger>,
    /// The level of the ledger.
    pub ledger_level: u32,
    /// The sum of all production and monitoring quotas.
    pub promised: Resources,
    /// The current time, in Unix milliseconds.
    pub now_ms: u64,
    /// All members and their names.
    pub roster: BTreeMap<NodeId, String>,
    /// The members that membership sees as alive.
    pub alive: BTreeSet<NodeId>,
    /// The voters, as far as this node knows.
    pub voters: BTreeSet<NodeId>,
    pub drained: BTreeSet<NodeId>,
    pub workers: BTreeSet<NodeId>,
    /// The results of the module `workers`.
    pub about_workers: Vec<Problem>,
    /// The nodes that have not returned since a recovery.
    pub unheard: BTreeSet<NodeId>,
    /// The reports of the nodes that responded.
    pub examined: BTreeMap<NodeId, NodeDiagnosis>,
    /// A ledger index that nodes outside of `examined` are known to have reached.
    pub known_index: u64,
    /// The nodes that did not respond, each with the error.
    pub unresponsive: BTreeMap<NodeId, String>,
    /// The unresponsive nodes whose connection failed because a certificate was expired or not yet valid.
    pub clock_conflicts: BTreeSet<NodeId>,
    /// The unresponsive nodes whose address is now used by a node of another cell.
    pub other_cells: BTreeSet<NodeId>,
    /// The unresponsive nodes that presented a certificate from another authority.
    pub other_authorities: BTreeSet<NodeId>,
    /// The command that makes another node trust this node's authority. Set only if a recovery created that
    /// authority.
    pub trust_command: Option<String>,
    pub domains: crate::network::domains::Domains,
}

/// The problems that follow from the ledger, and from the roles and versions of the nodes.
pub(super) fn without_probes(facts: &CellFacts) -> Vec<Problem> {
    let mut found = rotation_findings(&facts.ledger, facts.now_ms);
    found.extend(alerts::alert_findings(&facts.ledger, facts.now_ms));
    found.extend(backups::no_store(&facts.ledger));
    found.extend(node::versions(facts));
    recovery::recovery(facts, &mut found);
    if facts.can_judge_others() {
        voters::quorum(facts, &mut found);
        voters::votes_at_risk(facts, &mut found);
        voters::ledger_level(facts, &mut found);
        found.extend(upgrade::failed(facts));
    }
    found
}

/// All problems that `covey cell doctor` shows, the most severe first.
pub fn diagnose(facts: &CellFacts) -> Vec<Problem> {
    let mut found = without_probes(facts);
    found.extend(network::own_clock(facts));
    if facts.can_judge_others() {
        network::unresponsive_nodes(facts, &mut found);
        voters::placer(facts, &mut found);
        found.extend(upgrade::unfinished(facts));
        network::broken_connections(facts, &mut found);
        network::clocks(facts, &mut found);
        found.extend(network::paths::too_few_relays(facts));
        found.extend(voters::delays::findings(facts));
    }
    found.extend(of_examined_nodes(facts));
    for node in facts.examined.values() {
        // The mesh cannot store its peers on a failed disk, which has a finding of its own.
        if !node.disk_failed {
            found.extend(mesh::mesh_findings(facts, node));
        }
        found.extend(tenants::reached_limits(node));
        found.extend(node.unavailable_volumes.iter().map(volumes::unavailable));
        found.extend(node.mirror_issues.iter().flat_map(mirrors::findings));
    }
    found.extend(facts.examined.values().find_map(|node| node.brake).map(brake));
    found.extend(network::paths::relayed_pairs(facts));
    found.extend(unmet_promise(&facts.promised, &facts.examined.values().map(|node| &node.capacity).sum()));
    found.extend(domains::domains(&facts.domains, facts.now_ms));
    found.extend(facts.about_workers.iter().cloned());
    found.sort_by_cached_key(|problem| {
        (problem.severity, problem.kind.to_string(), problem.nodes.clone(), problem.cause.clone())
    });
    found
}

/// The problems that each examined node could also find by itself.
fn of_examined_nodes(facts: &CellFacts) -> Vec<Problem> {
    let mut found = Vec::new();
    for node in facts.examined.values() {
        node::node_findings(facts, node, &mut found);
        found.extend(name_findings(node));
        found.extend(backups::missed(node, facts.now_ms));
    }
    memory::killed(facts, &mut found);
    node::warnings(facts, &mut found);
    node::disks(facts, &mut found);
    found
}

impl CellFacts {
    /// Returns the facts that the ledger has.
    pub fn of_ledger(ledger: &Arc<Ledger>) -> CellFacts {
        CellFacts {
            ledger: ledger.clone(),
            ledger_level: ledger.level,
            promised: ledger.promised(),
            roster: ledger.roster.iter().map(|(id, member)| (*id, member.name.clone())).collect(),
            drained: ledger.roster.iter().filter(|(_, member)| member.draining).map(|(id, _)| *id).collect(),
            workers: ledger.roster.keys().copied().filter(|node| ledger.is_worker(*node)).collect(),
            unheard: ledger.unheard(),
            ..CellFacts::default()
        }
    }

    /// A worker does not query other nodes, and they reject a node that was removed or has a wrong clock.
    fn can_judge_others(&self) -> bool {
        !self.workers.contains(&self.this_node)
            && !self.examined.get(&self.this_node).is_some_and(|me| me.removed)
            && network::own_clock(self).is_none()
    }

    fn name(&self, node: NodeId) -> String {
        self.roster.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        nodes.into_iter().map(|node| self.name(node)).collect()
    }

    /// Returns the nodes that responded and are eligible to vote.
    fn examined_full_nodes(&self) -> BTreeSet<NodeId> {
        self.examined.keys().copied().filter(|node| !self.workers.contains(node)).collect()
    }

    /// The newest ledger entry that any node has.
    pub fn newest_ledger_index(&self) -> u64 {
        self.examined.values().map(|node| node.applied).fold(self.known_index, u64::max)
    }

    /// The voters, from the nodes' reports about themselves and, for the others, from this node.
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        let own = self.examined.values().filter(|node| node.voter).map(|node| node.node);
        // A node's report about itself has precedence.
        let told = self.voters.iter().copied().filter(|node| !self.examined.contains_key(node));
        own.chain(told).collect()
    }

    /// Returns how far each node's clock is ahead of the cell's time, or of the median if that time is not confirmed.
    pub fn clock_offsets_ms(&self) -> BTreeMap<NodeId, i64> {
        let mine = self.examined.get(&self.this_node).map(|me| me.peers.as_slice()).unwrap_or_default();
        let mut ahead: BTreeMap<NodeId, i64> =
            mine.iter().filter_map(|reach| Some((reach.node, reach.clock_offset_ms?))).collect();
        ahead.insert(self.this_node, 0);
        let mut sorted: Vec<i64> = ahead.values().copied().collect();
        sorted.sort_unstable();
        let median = sorted.get((sorted.len() - 1) / 2).copied().unwrap_or(0);
        let middle =
            self.examined.get(&self.this_node).and_then(|me| me.cell_time_ahead_ms).unwrap_or(median);
        ahead.into_iter().map(|(node, ms)| (node, ms.saturating_sub(middle))).collect()
    }
}

/// Creates a problem with the severity `Broken`.
fn broken(kind: ProblemKind, nodes: Vec<String>, cause: String, effect: &str, hint: &str) -> Problem {
    Problem { nodes, effect: effect.into(), hint: hint.into(), ..Problem::new(Severity::Broken, kind, cause) }
}

/// Creates a problem with the severity `Waiting`.
fn at_risk(kind: ProblemKind, nodes: Vec<String>, cause: String, effect: &str, hint: &str) -> Problem {
    Problem { severity: Severity::Waiting, ..broken(kind, nodes, cause, effect, hint) }
}

/// Creates a problem with the severity `Note`.
fn note(kind: ProblemKind, nodes: Vec<String>, cause: String, effect: &str, hint: &str) -> Problem {
    Problem { severity: Severity::Note, ..broken(kind, nodes, cause, effect, hint) }
}

/// Formats a duration such as `90 s` or `3 h`, rounded down to the largest unit that gives a value of at
/// least 2.
pub(super) fn approximate_duration(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s @ 7200..172_800 => format!("{} h", s / 3600),
        s => format!("{} days", s / 86_400),
    }
}

#[cfg(test)]
mod tests;
