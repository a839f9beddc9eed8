//! Moves tasks off a node whose production requests have outgrown it, within their jobs' disruption limits (docs/resources.md).
//!
//! Lower bands need no move: production's requests ignore them, and the node evicts them when it needs their memory.

use std::{cmp::Reverse, collections::BTreeSet};

use model::{
    job::{Job, Kind, container::Source},
    sizing::{SIZED_RESOURCES, Shortfall, Size},
    task::Report,
};

use super::rebalance;
use crate::{
    plan::{Plan, copies::Copy, settle::JobProgress},
    search::Nodes,
    view::NodeView,
};

/// A task is not restarted for less than this part of what its node lacks.
const MIN_RELIEF_DIVISOR: u64 = 10;

fn is_short(copy: &Report) -> bool {
    copy.sizing.shortfall == Some(Shortfall::NodeFull)
}

/// Returns by how much the production tasks that stay want more than the node has. Returns `None` unless one of them has
/// been short for a while.
pub(crate) fn excess(node: &NodeView) -> Option<Size> {
    let prod = node.tasks.values().filter(|copy| copy.band.is_prod() && copy.alloc.is_none());
    prod.clone().find(|copy| is_short(copy))?;
    let capacity = &node.info.as_ref()?.capacity;
    let staying = prod.filter(|copy| copy.state.holds_resources() && !node.is_leaving(copy));
    Some(Size::from_fn(|name| {
        let wanted = staying.clone().map(|copy| copy.sizing.wanted(&copy.request).get(name));
        wanted.fold(0, u64::saturating_add).saturating_sub(capacity.get(name))
    }))
}

/// Whether the copy may move, and would relieve its node. Batch tasks would lose their work, and others their data.
pub(crate) fn could_leave(now: &JobProgress<'_>, copy: &Copy<'_>) -> bool {
    let Some(excess) = now.cell.directory.overflowing.get(&copy.id) else { return false };
    let index = copy.report.key.index;
    let wanted = copy.report.sizing.wanted(&copy.report.request);
    let relieves = |name| excess.get(name) > 0 && wanted.get(name) >= excess.get(name) / MIN_RELIEF_DIVISOR;
    let is_movable = |job: &Job| {
        let mut volumes = job.template(index).container.volumes.iter();
        let has_data = volumes.any(|volume| matches!(volume.source, Source::Name(_) | Source::Host(_)));
        job.rebalance && job.kind == Kind::Service && job.alloc.is_none() && !has_data
    };
    copy.report.band.is_prod()
        && SIZED_RESOURCES.into_iter().any(relieves)
        && now.wanted.record.open_update().is_none()
        && now.wanted.job_of(index).is_ok_and(is_movable)
}

/// Moves at most one task off each node; the next plan sees whether that was enough. The tasks that have grown go first,
/// so that their neighbours are disturbed only if those cannot move.
pub(crate) fn relieve(jobs: &mut [JobProgress<'_>], nodes: &mut Nodes, plan: &mut Plan) {
    let mut candidates = Vec::new();
    for (at, now) in jobs.iter_mut().enumerate() {
        candidates.extend(std::mem::take(&mut now.on_full_nodes).into_iter().map(|copy| (at, copy)));
    }
    candidates.sort_by_key(|(_, Copy { report, .. })| {
        (!is_short(report), report.priority, Reverse(Size::of(&report.request).memory_bytes))
    });
    let mut relieved = BTreeSet::new();
    for (at, copy) in candidates {
        let cause = format!("the requests on {} have outgrown that node", copy.node.name);
        if !relieved.contains(&copy.id) && rebalance::try_move(&mut jobs[at], &copy, &cause, nodes, plan) {
            relieved.insert(copy.id);
        }
    }
}
