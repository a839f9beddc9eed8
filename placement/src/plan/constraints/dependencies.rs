//! Places the jobs in `depends_on` first. A task cannot start without them, so it must not hold room that they need.
//! A task whose version has run before only chooses its node after them, because nothing may block a recovery.

use model::{
    ids::JobKey,
    job::stack::Condition,
    obstacle::{Infeasible, Obstacle},
    task::State,
};

use super::volumes;
use crate::intent::DesiredJob;
use crate::plan::{
    Plan, PlannedStop,
    copies::{Cell, Copy},
    settle::JobProgress,
};
use crate::volume_affinity::Affinity;

/// Returns the dependencies of an index that should run, but have no task on any node.
pub(in crate::plan) fn unplaced<'a>(
    cell: Cell<'a>,
    wanted: &'a DesiredJob,
    index: u32,
) -> impl Iterator<Item = &'a DesiredJob> {
    let is_service = wanted.job.as_ref().is_ok_and(|job| job.kind.is_service());
    let dependencies = wanted.template(index).into_iter().flat_map(|task| &task.container.depends_on);
    dependencies.filter_map(move |(name, condition)| {
        let key = JobKey { owner: wanted.key.owner.clone(), name: name.clone() };
        let job: &DesiredJob = cell.intent.jobs.get(&key)?;
        if !cell.directory.locations(&key).is_empty() || job.indexes().next().is_none() {
            return None;
        }
        // `started` only orders the starts, so it must not keep a service down (PROTOCOL dependencies).
        let is_met = is_service && *condition == Condition::Started && is_cut_off_from_data(cell, job);
        (!is_met).then_some(job)
    })
}

/// Whether all tasks of the job wait for volumes that they cannot reach.
fn is_cut_off_from_data(cell: Cell<'_>, job: &DesiredJob) -> bool {
    job.indexes().all(|index| match volumes::affinity(cell, job, index) {
        Affinity::Wait(obstacle) => obstacle.reason.is_cut_off_from_data(),
        Affinity::Anywhere | Affinity::Node(..) | Affinity::StartEmpty(_) => false,
    })
}

/// Whether the copy holds room on its node, but cannot start because a dependency has no node.
pub(in crate::plan) fn is_waiting(now: &JobProgress<'_>, copy: &Copy<'_>) -> bool {
    let report = copy.report;
    report.state == State::Starting
        && report.pid.is_none()
        && !now.wanted.is_recovery(report.key.index)
        && unplaced(now.cell, now.wanted, report.key.index).next().is_some()
}

/// Takes the waiting copies off their nodes if a dependency has found no room in this plan.
pub(in crate::plan) fn make_room(jobs: &mut [JobProgress<'_>], plan: &mut Plan) {
    let is_about_room = |obstacle: &Obstacle| {
        matches!(obstacle.reason, Infeasible::InsufficientResource { .. } | Infeasible::Dependency { .. })
            && !obstacle.reason.is_permanent()
    };
    for now in jobs {
        for copy in std::mem::take(&mut now.before_dependencies).into_iter().filter(Copy::is_connected) {
            let key = copy.report.key;
            let lacks_room = |job: &&DesiredJob| {
                plan.pending
                    .ranges_of(job.uid())
                    .any(|(_, pending)| pending.obstacles.iter().any(is_about_room))
            };
            if let Some(job) = unplaced(now.cell, now.wanted, key.index).find(lacks_room) {
                let reason = format!("it makes room for {}, on which it depends", job.key.name);
                plan.stops.push(PlannedStop { if_down: true, ..copy.planned_stop(reason) });
            }
        }
    }
}
