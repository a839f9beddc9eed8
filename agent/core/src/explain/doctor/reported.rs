//! The checks that compare nodes, from what the nodes report to the placer.

use model::{ids::NodeId, node::NodeInfo};
use placement::view::{NodeStatus, NodeView, View};
use wire::diagnosis::NodeDiagnosis;

use super::{CellFacts, Finding, node, recovery, upgrade, voters};
use crate::explain::documents::Seen;

/// The voter checks only need to know whether other nodes could vote, so a sample of this size is enough.
const MAX_OTHER_NODES: usize = 16;

/// Returns notes and hints about versions and voters, and the open issues of a recovery. Voter failures are
/// excluded, because they have their own problem kinds.
pub(crate) fn notes_of_cell(view: &View, seen: &Seen) -> Vec<Finding> {
    fn live(id: NodeId, node: &NodeView) -> Option<(NodeId, &NodeInfo)> {
        node.info.as_ref().filter(|_| node.status == NodeStatus::Live).map(|info| (id, info))
    }
    let nodes = || view.nodes.iter().filter_map(|(id, node)| live(*id, node));
    let diagnosis = |(node, info): (NodeId, &NodeInfo)| {
        let voter = seen.voters.contains(&node);
        let is_placer = seen.placer == Some(node);
        (
            node,
            NodeDiagnosis { node, ledger_level: info.ledger_level, voter, is_placer, ..Default::default() },
        )
    };
    let voting = || seen.voters.iter().filter_map(|id| view.nodes.get_key_value(id));
    let unheard = seen.ledger.unheard();
    let held = seen.ledger.recoveries.held.clone();
    let returning = unheard.iter().chain(held.values().map(|held| &held.node));
    let returning = returning.filter_map(|id| view.nodes.get_key_value(id));
    let named = voting().chain(returning).chain(view.nodes.iter().take(MAX_OTHER_NODES));
    let facts = CellFacts {
        workers: named.clone().map(|(id, _)| *id).filter(|id| seen.ledger.is_worker(*id)).collect(),
        ledger_level: seen.ledger.level,
        roster: named.map(|(id, node)| (*id, node.name.clone())).collect(),
        voters: seen.voters.clone(),
        drained: voting().filter(|(_, node)| node.draining).map(|(id, _)| *id).collect(),
        examined: voting()
            .filter_map(|(id, node)| live(*id, node))
            .chain(nodes().take(MAX_OTHER_NODES))
            .map(diagnosis)
            .collect(),
        unheard,
        held,
        ..CellFacts::default()
    };
    let mut found = Vec::from_iter(node::versions(nodes().map(|(_, info)| (&*info.name, &*info.version))));
    voters::quorum(&facts, &mut found);
    voters::votes_at_risk(&facts, &mut found);
    voters::ledger_level(&facts, &mut found);
    found.extend(upgrade::failed(seen.ledger.upgrade.as_deref()));
    found.retain(|finding| !finding.severity.is_problem());
    recovery::recovery(&facts, &mut found);
    found.extend(super::rotation_findings(&seen.ledger, seen.now.wall_ms));
    found
}
