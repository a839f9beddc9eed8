//! Places the jobs in `depends_on` first. A task cannot start without them, so it must not hold room that they need.

use alloc::format;

use model::{
    ids::JobKey,
    obstacle::{Infeasible, Obstacle},
    task::State,
};

use crate::intent::DesiredJob;
use crate::plan::{
    Plan, PlannedStop,
    copies::{Cell, Copy},
    settle::JobProgress,
};

/// Returns the dependencies of an index that should run, but have no task on any node.
pub(in crate::plan) fn unplaced<'a>(
    cell: Cell<'a>,
    wanted: &'a DesiredJob,
    index: u32,
) -> impl Iterator<Item = &'a DesiredJob> {
    let names = wanted.template(index).into_iter().flat_map(|task| task.container.depends_on.keys());
    let jobs = names.filter_map(move |name| {
        cell.intent.jobs.get(&JobKey { owner: wanted.key.owner.clone(), name: name.clone() })
    });
    jobs.map(|job| &**job)
        .filter(move |job| cell.directory.locations(&job.key).is_empty() && job.indexes().next().is_some())
}

/// Whether the copy holds room on its node, but cannot start because a dependency has no node.
pub(in crate::plan) fn is_waiting(now: &JobProgress<'_>, copy: &Copy<'_>) -> bool {
    let report = copy.report;
    report.state == State::Starting
        && report.pid.is_none()
        && unplaced(now.cell, now.wanted, report.key.index).next().is_some()
}

/// Takes the waiting copies off their nodes if a dependency has found no room in this plan.
pub(in crate::plan) fn make_room(jobs: &mut [JobProgress<'_>], plan: &mut Plan) {
    let is_about_room = |obstacle: &Obstacle| {
        matches!(obstacle.reason, Infeasible::InsufficientResource { .. } | Infeasible::Dependency { .. })
            && !obstacle.reason.is_permanent()
    };
    for now in jobs {
        for copy in core::mem::take(&mut now.before_dependencies).into_iter().filter(Copy::is_connected) {
            let key = copy.report.key;
            let lacks_room = |job: &&DesiredJob| {
                plan.pending
                    .ranges_of(job.uid())
                    .any(|(_, pending)| pending.obstacles.iter().any(is_about_room))
            };
            if let Some(job) = unplaced(now.cell, now.wanted, key.index).find(lacks_room) {
                let reason = format!("it makes room for {}, on which it depends", job.key.name);
                plan.stops.push(PlannedStop {
                    node: copy.id,
                    key,
                    generation: copy.report.generation,
                    reason,
                    if_down: true,
                });
            }
        }
    }
}
