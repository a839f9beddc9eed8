//! The findings that a node reports about itself (`NodeInfo::findings`).

use std::collections::BTreeMap;

use placement::{ids::NodeId, ledger::truncate, node::NodeFinding};
use wire::diagnosis::NodeDiagnosis;

use super::{CellFacts, Finding, Severity, network, node, services};

const MAX_FINDINGS: usize = 16;
const MAX_TEXT_BYTES: usize = 400;

/// The problems that a node finds without the diagnoses of others. `peers`: the names of the live nodes that it has pinged.
/// Findings that were there `before` keep their time. `now_ms`: milliseconds since 1970.
pub fn own_findings(
    mut own: NodeDiagnosis,
    mut peers: BTreeMap<NodeId, String>,
    before: &[NodeFinding],
    now_ms: u64,
) -> Vec<NodeFinding> {
    own.peers.retain(|peer| !own.removed && peers.contains_key(&peer.node));
    peers.insert(own.node, own.name.clone());
    let examined = [(own.node, own.clone())].into();
    let facts = CellFacts { this_node: own.node, now_ms, roster: peers, examined, ..CellFacts::default() };
    let mut found = Vec::new();
    if !network::own_clock(&facts, &mut found) {
        network::clocks(&facts, &mut found);
    }
    node::node_findings(&facts, &own, &mut found);
    services::services(&own, &mut found);
    found.retain(|finding| finding.severity == Severity::Problem && finding.nodes.contains(&own.name));
    let unreached = own.peers.iter().filter_map(|peer| {
        Some((network::no_connection(&facts, own.node, peer.node, peer.error.as_ref()?), Some(peer.node)))
    });
    let report = |(Finding { kind, text, hint, .. }, peer)| NodeFinding {
        kind: kind.to_owned(),
        text: truncate(text, MAX_TEXT_BYTES),
        hint: truncate(hint, MAX_TEXT_BYTES),
        peer,
        since_ms: before
            .iter()
            .find(|old| old.kind == kind && old.peer == peer)
            .map_or(now_ms, |old| old.since_ms),
    };
    found.into_iter().map(|finding| (finding, None)).chain(unreached).take(MAX_FINDINGS).map(report).collect()
}
