//! Moves tasks off a node whose machine is shutting down (PROTOCOL shutdown).
//!
//! The node stops all its containers by itself, and keeps their records. The placer takes away only the tasks that can run
//! elsewhere. All others start again on the same node after the boot.

use model::job::Kind;

use crate::{
    intent::DesiredJob,
    plan::{
        Plan,
        copies::Copy,
        settle::JobProgress,
        updates::replace::{Target, reserve_for_successor},
    },
    search::Nodes,
};

/// Whether nothing ties the copy to its node. An alloc stays, because the tasks in it may have data.
pub(crate) fn may_move(wanted: &DesiredJob, copy: &Copy<'_>) -> bool {
    let template = wanted.template(copy.report.key.index);
    let has_data = template.is_none_or(|task| task.container.waits_for_node());
    let is_in_alloc = copy.report.kind == Kind::Alloc || copy.report.alloc.is_some();
    !has_data && !is_in_alloc && !wanted.is_system()
}

/// Stops the copies that have a place on another node. The disruption limit does not apply, because they are
/// down anyway.
pub(crate) fn evacuate(now: &mut JobProgress<'_>, nodes: &mut Nodes, plan: &mut Plan) {
    let copies = std::mem::take(&mut now.evacuating);
    if !now.cell.knows_copies(now.wanted) {
        return;
    }
    for copy in copies.iter().filter(|copy| copy.is_connected()) {
        // The copy's own node is not available, so the place is on another one.
        if reserve_for_successor(now, copy, Target::HereFirst, nodes).is_ok() {
            let reason = format!("{} is shutting down: the task moves to another node", copy.node.name);
            plan.stops.push(copy.planned_stop(reason));
        }
    }
}
