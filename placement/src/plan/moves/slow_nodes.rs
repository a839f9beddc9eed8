//! Moves latency-sensitive tasks off slow nodes, within their job's disruption limit.

use model::job::{Job, Kind};

use super::rebalance;
use crate::{
    intent::DesiredJob,
    plan::{Plan, copies::Copy, settle::JobProgress},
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
    for now in jobs {
        for copy in std::mem::take(&mut now.on_slow_nodes) {
            if let Some(slowness) = copy.node.slowness() {
                rebalance::try_move(now, &copy, &slowness.cause, nodes, plan);
            }
        }
    }
}
