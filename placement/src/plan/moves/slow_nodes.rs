//! Moves latency-sensitive tasks off slow nodes, within their job's disruption limit (docs/placement.md).

use alloc::format;

use model::job::{Job, Kind};

use super::rebalance;
use crate::{
    intent::DesiredJob,
    plan::{
        Plan, PlannedStop,
        copies::Copy,
        disruption::{DownCause, Purpose},
        settle::JobProgress,
    },
    search::Nodes,
};

/// Whether the copy is on a slow node and should move if there is room elsewhere.
pub(crate) fn should_leave(copy: &Copy<'_>, wanted: &DesiredJob) -> bool {
    let index = copy.report.key.index;
    let is_movable = |job: &Job| {
        job.rebalance && job.kind == Kind::Service && job.alloc.is_none() && job.is_latency_sensitive(index)
    };
    copy.node.slowness().is_some()
        && wanted.record.open_update().is_none()
        && wanted.job_of(index).is_ok_and(is_movable)
}

pub(crate) fn leave(jobs: &mut [JobProgress<'_>], nodes: &mut Nodes, plan: &mut Plan) {
    for now in jobs.iter_mut().filter(|now| now.cell.knows_copies(now.wanted)) {
        let limit = now.wanted.job.as_deref().map_or(1, Job::disruption_limit);
        for copy in core::mem::take(&mut now.on_slow_nodes) {
            if copy.is_connected() && now.down.blocker(copy.report.key.index, Purpose::Move, limit).is_none()
            {
                move_copy(now, &copy, nodes, plan);
            }
        }
    }
}

/// Moves a copy to a node that is not slow. Returns `None` and leaves the copy alone if there is no such
/// place.
fn move_copy(now: &mut JobProgress<'_>, copy: &Copy<'_>, nodes: &mut Nodes, plan: &mut Plan) -> Option<()> {
    let from = nodes.table.row_of(copy.id)?;
    let finding = copy.node.slowness()?;
    let (mut request, place) = rebalance::other_place(now, from, copy, nodes)?;
    request.take(&place, now, nodes);
    let key = copy.report.key;
    let generation = copy.report.generation;
    let to = &nodes.table.rows[place.row];
    now.down.add(key.index, DownCause::Ordered);
    plan.destinations.push((key, to.id));
    let reason = format!("it moves to {}, since {}", to.name, finding.text);
    plan.stops.push(PlannedStop { node: copy.id, key, generation, reason, if_down: false });
    Some(())
}
