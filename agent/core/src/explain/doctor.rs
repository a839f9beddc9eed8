//! The checks behind `covey cell doctor`. They diagnose a cell from the reports of its nodes, without doing any
//! I/O. Each finding explains the impact and what to do.

mod alerts;
mod backups;
mod brake;
mod domains;
mod memory;
mod mesh;
mod mirrors;
mod network;
mod node;
mod own;
mod quota;
mod recovery;
mod reported;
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

use ledger::{Held, Ledger};
use model::{ids::NodeId, resources::Resources};
use serde::Serialize;
use wire::diagnosis::NodeDiagnosis;

pub use model::node::Severity;
pub(crate) use model::util::text::list;

pub(crate) use self::alerts::failing_receivers;
pub(crate) use self::brake::brake_text;
pub use self::domains::{failing_domains, list_domains};
pub(crate) use self::network::paths::RELAYED;
pub use self::node::CANNOT_FORWARD_LOGS;
pub use self::own::SelfCheck;
pub(crate) use self::quota::unmet_promise;
pub(crate) use self::reported::notes_of_cell;
pub use self::rotation::rotation_findings;
pub use self::services::name_findings;

/// What the node that runs the checks knows about the cell.
#[derive(Debug, Default)]
pub struct CellFacts {
    pub this_node: NodeId,
    /// The jobs and quotas, for hints that change them.
    pub ledger: Arc<Ledger>,
    /// The level of the ledger.
    pub ledger_level: u32,
    /// The newest upgrade of the agents.
    pub upgrade: Option<Arc<ledger::Upgrade>>,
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
    pub about_workers: Vec<Finding>,
    /// The result of [`ledger_findings`].
    pub about_ledger: Vec<Finding>,
    /// The nodes that have not returned since a recovery.
    pub unheard: BTreeSet<NodeId>,
    /// The changes that wait for an operator, by name.
    pub held: BTreeMap<String, Arc<Held>>,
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
    /// The nodes that have missed a rotation.
    pub missed_rotation: BTreeSet<NodeId>,
    pub domains: crate::network::domains::Domains,
}

/// One result of the checks, written for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A one-word, machine-readable identifier.
    pub kind: &'static str,
    pub nodes: Vec<String>,
    pub text: String,
    /// The consequence.
    pub means: String,
    /// What to do.
    pub hint: String,
}

impl Finding {
    /// Orders findings by severity, kind and subject.
    fn sort_key(&self) -> (Severity, &str, &[String], &str) {
        // Several nodes may have the same held change, and the finding names whichever reported it first.
        let nodes = if self.kind == recovery::HELD { &[] } else { self.nodes.as_slice() };
        (self.severity, self.kind, nodes, &self.text)
    }
}

/// The findings that need only the ledger.
pub fn ledger_findings(ledger: &Ledger, now_ms: u64) -> Vec<Finding> {
    let mut found = rotation_findings(ledger, now_ms);
    found.extend(alerts::alert_findings(ledger, now_ms));
    found.extend(backups::no_store(ledger));
    found
}

/// All findings, the most severe first.
pub fn diagnose(facts: &CellFacts) -> Vec<Finding> {
    let mut found = Vec::new();
    // Peers reject a node that was removed or has a wrong clock, so such a node cannot diagnose them.
    let wrong_clock = network::own_clock(facts, &mut found);
    // A worker does not query other nodes.
    if !wrong_clock
        && !facts.workers.contains(&facts.this_node)
        && !facts.examined.get(&facts.this_node).is_some_and(|me| me.removed)
    {
        network::unresponsive_nodes(facts, &mut found);
        voters::quorum(facts, &mut found);
        voters::placer(facts, &mut found);
        voters::votes_at_risk(facts, &mut found);
        voters::ledger_level(facts, &mut found);
        found.extend(upgrade::unfinished(facts));
        found.extend(upgrade::failed(facts.upgrade.as_deref()));
        network::broken_connections(facts, &mut found);
        network::clocks(facts, &mut found);
        found.extend(network::paths::too_few_relays(facts));
        found.extend(voters::delays::findings(facts));
    }
    facts.examined.values().for_each(|node| node::node_findings(facts, node, &mut found));
    found.extend(facts.examined.values().flat_map(name_findings));
    found.extend(node::versions(facts.examined.values().map(|node| (&*node.name, &*node.version))));
    // The mesh cannot store its peers on a failed disk, which has a finding of its own.
    let with_working_disk = facts.examined.values().filter(|node| !node.disk_failed);
    found.extend(with_working_disk.flat_map(|node| mesh::mesh_findings(facts, node)));
    found.extend(network::paths::relayed_pairs(facts));
    node::warnings(facts, &mut found);
    found.extend(facts.examined.values().flat_map(tenants::reached_limits));
    brake::brake(facts, &mut found);
    volumes::unavailable(facts, &mut found);
    found.extend(facts.examined.values().flat_map(|node| &node.mirror_issues).flat_map(mirrors::findings));
    recovery::recovery(facts, &mut found);
    memory::killed(facts, &mut found);
    found.extend(facts.examined.values().filter_map(|node| backups::missed(node, facts.now_ms)));
    found.extend(unmet_promise(&facts.promised, &facts.examined.values().map(|node| &node.capacity).sum()));
    found.extend(domains::domains(&facts.domains, facts.now_ms));
    found.extend(facts.about_ledger.iter().chain(&facts.about_workers).cloned());
    node::disks(facts, &mut found);
    found.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    found
}

impl CellFacts {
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

fn finding(kind: &'static str, nodes: Vec<String>, text: String, means: &str, hint: &str) -> Finding {
    let means = means.to_owned();
    let hint = hint.to_owned();
    Finding { severity: Severity::Problem, kind, nodes, text, means, hint }
}

/// Creates a finding with the severity `Note`.
fn note(kind: &'static str, nodes: Vec<String>, text: String, means: &str, hint: &str) -> Finding {
    Finding { severity: Severity::Note, ..finding(kind, nodes, text, means, hint) }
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
