//! The nodes whose loss counts against an update (PROTOCOL crashed-machines).

use std::collections::{BTreeMap, BTreeSet};

use ledger::Update;
use model::{
    change::Change,
    ids::{Generation, NodeId, TaskKey},
    task::{Report, State},
};

use crate::{
    intent::DesiredJob,
    plan::copies::Cell,
    view::{NodeStatus, NodeView},
};

/// Returns the nodes that were lost during the watch period of a copy of the new version, and that the ledger
/// has not recorded yet. A node that has returned reports the loss itself.
pub(crate) fn lost_nodes(
    wanted: &DesiredJob,
    update: &Update,
    cell: Cell<'_>,
) -> BTreeMap<NodeId, Generation> {
    let lost_copy = |node: &NodeView, key: &TaskKey, report: &Report| {
        if wanted.update_change(key.index) != Some(Change::Restart) {
            return None;
        }
        let is_gone = node.status == NodeStatus::Gone;
        let next = report.successor.as_ref().filter(|next| next.state == State::Running);
        let next = next.filter(|next| is_gone && next.version == update.to).map(|next| next.generation);
        let in_watch = is_gone && report.state == State::Running && !report.watched;
        let lost = report.version == update.to && (in_watch || report.machine_lost);
        next.or(lost.then_some(report.generation))
    };
    let of_node = |id: &NodeId| {
        let node = cell.view.nodes.get(id)?;
        let copies = node.tasks.range(wanted.task(0)..=wanted.task(u32::MAX));
        let newest = copies.filter_map(|(key, report)| lost_copy(node, key, report)).max()?;
        (!update.knows_loss(*id, newest)).then_some((*id, newest))
    };
    let present = cell.directory.locations(&wanted.key).keys().map(|(.., id)| id);
    present.chain(&cell.directory.gone).collect::<BTreeSet<_>>().into_iter().filter_map(of_node).collect()
}
