//! A node's periodic self-check: when it runs, which peers it pings, and the findings that it reports in
//! `NodeInfo::findings`.

use std::collections::{BTreeMap, BTreeSet};

use ledger::Ledger;
use model::{ids::NodeId, util::text::truncate};
use wire::diagnosis::NodeDiagnosis;

use super::{CellFacts, Problem, network, node, of_examined_nodes, tenants};
use crate::fair;

const MAX_FINDINGS: usize = 16;
/// The maximum number of findings about relayed paths.
const MAX_RELAYED_PATHS: usize = 4;
const MAX_TEXT_BYTES: usize = 400;
const CHECK_INTERVAL_MS: u64 = 60_000;
/// The shorter check interval used after the agent starts, while there is a problem, and behind a router.
const RECHECK_INTERVAL_MS: u64 = 15_000;
/// The number of peers pinged in each check. Two other clocks are enough to tell whether the local one is
/// wrong.
const PINGED_NODES: usize = 2;

/// The state that a node carries from one self-check to the next.
#[derive(Debug, Default)]
pub struct SelfCheck {
    findings: Vec<Problem>,
    checks: usize,
    /// The highest ledger index among the peers of the last check. `was_behind` records whether this node
    /// lagged far behind it.
    seen_index: u64,
    was_behind: bool,
    /// The findings about relayed paths.
    relayed: Vec<Problem>,
    /// Whether the node is behind a router or uses a relay, so that its paths are likely to change.
    needs_relays: bool,
}

impl SelfCheck {
    /// The time until the next check.
    pub fn pause_ms(&self) -> u64 {
        let is_wrong = self.findings.iter().any(|finding| finding.severity.is_problem());
        if self.checks == 0 || is_wrong || self.was_behind || self.needs_relays {
            RECHECK_INTERVAL_MS
        } else {
            CHECK_INTERVAL_MS
        }
    }

    /// Chooses the peers for the next check: two of `neighbours`, round-robin, plus any that the last check
    /// could not reach.
    pub fn peers(&self, neighbours: &[NodeId]) -> BTreeSet<NodeId> {
        let first = (self.checks * PINGED_NODES).checked_rem(neighbours.len()).unwrap_or(0);
        let next = neighbours.iter().cycle().skip(first).take(PINGED_NODES).copied();
        next.chain(self.findings.iter().filter_map(|finding| finding.peer)).collect()
    }

    /// Records the node's relayed paths. [`SelfCheck::judge`] reports them, so that `covey node ls` can show them.
    pub fn note_paths(&mut self, own: &NodeDiagnosis, ledger: &Ledger) {
        let paths = own.relayed_paths().iter().take(MAX_RELAYED_PATHS);
        self.relayed = paths.map(|path| network::paths::relayed(ledger, own.node, path)).collect();
        self.needs_relays = !self.relayed.is_empty() || network::paths::is_closed(ledger, own.node);
    }

    /// Evaluates a diagnosis, and returns the findings if they changed. Existing findings keep their start
    /// time.
    ///
    /// `alive` names the live nodes that were pinged. `clock_conflicts` names the nodes whose certificates
    /// were rejected because of clock skew. `now_ms` is Unix time.
    pub fn judge(
        &mut self,
        mut own: NodeDiagnosis,
        mut alive: BTreeMap<NodeId, String>,
        clock_conflicts: &BTreeMap<NodeId, String>,
        now_ms: u64,
    ) -> Option<Vec<Problem>> {
        own.peers.retain(|peer| !own.removed && alive.contains_key(&peer.node));
        alive.insert(own.node, own.name.clone());
        // In a busy cell, every copy lags slightly, so compare against the index that the peers had at the
        // previous check.
        let seen_index = own.peers.iter().filter_map(|peer| peer.applied).max().unwrap_or(0);
        let known_index = std::mem::replace(&mut self.seen_index, seen_index);
        self.was_behind = seen_index.saturating_sub(own.applied) > node::MAX_LEDGER_LAG;
        self.checks += 1;
        let this_node = own.node;
        let examined = [(own.node, own.clone())].into();
        let facts =
            CellFacts { this_node, now_ms, roster: alive, examined, known_index, ..CellFacts::default() };
        let mut found: Vec<Problem> = own_findings(&facts, &own).collect();
        for peer in &own.peers {
            found.extend(
                peer.error.as_ref().map(|why| network::no_connection(&facts, own.node, peer.node, why)),
            );
        }
        for (id, name) in clock_conflicts {
            found.push(Problem { peer: Some(*id), ..network::clock_conflict(name, "") });
        }
        found.extend(self.relayed.iter().cloned());
        found.sort_by_key(|problem| problem.severity);
        found.truncate(MAX_FINDINGS);
        // Tenants get the room that is left, so that they cannot hide a finding about the node.
        let room = MAX_FINDINGS - found.len();
        let limits = fair::take(own.tenant_limits.clone(), room, |reached| reached.owner.clone());
        found.extend(limits.into_iter().map(|reached| tenants::reached_limit(&reached, &own.name)));
        let found = found.into_iter().map(|problem| self.to_report(problem, now_ms)).collect();
        (std::mem::replace(&mut self.findings, found) != self.findings).then(|| self.findings.clone())
    }

    /// Keeps only what the placer receives, so that a change of another field causes no report.
    fn to_report(&self, problem: Problem, now_ms: u64) -> Problem {
        let Problem { severity, kind, cause, hint, peer, owner, topic, .. } = problem;
        let topic = topic.map(|topic| truncate(topic, MAX_TEXT_BYTES));
        let is_same =
            |old: &&Problem| old.kind == kind && old.peer == peer && old.owner == owner && old.topic == topic;
        let since_ms = self.findings.iter().find(is_same).map_or(Some(now_ms), |old| old.since_ms);
        let hint = truncate(hint, MAX_TEXT_BYTES);
        let cause = truncate(cause, MAX_TEXT_BYTES);
        Problem { hint, peer, owner, topic, since_ms, ..Problem::new(severity, kind, cause) }
    }
}

fn own_findings(facts: &CellFacts, own: &NodeDiagnosis) -> impl Iterator<Item = Problem> {
    let mut found = Vec::from_iter(network::own_clock(facts));
    if found.is_empty() {
        network::clocks(facts, &mut found);
    }
    found.extend(of_examined_nodes(facts));
    found.into_iter().filter(|finding| finding.nodes.contains(&own.name))
}
