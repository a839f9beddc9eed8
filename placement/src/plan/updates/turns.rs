//! When a serving task may go down: members of a stack take turns (PROTOCOL member-turns), and `update.delay` puts a pause
//! between two tasks.
//!
//! Everything here is read from the reports, because a job whose tasks are all up is not among the planner's open jobs.

use ledger::UpdateState;
use model::obstacle::Infeasible;

use crate::{
    intent::DesiredJob,
    plan::{
        Plan,
        copies::{Cell, Copy},
    },
};

/// Returns the task of another member that must be back before a serving task of this job may go down.
pub(super) fn awaited_member(cell: Cell<'_>, wanted: &DesiredJob, plan: &Plan) -> Option<Infeasible> {
    let is_updating = wanted.record.open_update().is_some();
    cell.intent.other_members(wanted).into_iter().find_map(|other| {
        let locations = cell.directory.locations(&other.key);
        // The update that repairs a failing member may be queued behind this job's update.
        let may_wait_for_us = is_updating
            && other.record.open_update().is_some_and(|update| update.state == UpdateState::Queued);
        let is_awaited = |index: &u32| match cell.newest(locations, other.task(*index)) {
            Some(copy) if may_wait_for_us && is_failing(&copy) => false,
            Some(copy) => !other.stays_finished(copy.report) && !stays_up(&copy, plan),
            None => true,
        };
        let index = other.indexes().find(is_awaited)?;
        Some(Infeasible::Member { job: other.key.name.clone(), index })
    })
}

fn is_failing(copy: &Copy<'_>) -> bool {
    !copy.report.ready && (copy.report.healthy == Some(false) || copy.report.failures > 0)
}

/// Whether the copy serves and has settled, and neither an earlier order nor this plan takes it down.
fn stays_up(copy: &Copy<'_>, plan: &Plan) -> bool {
    let key = copy.report.key;
    let is_restarting = copy.node.sent_restarts.get(&key).is_some_and(|at| *at > copy.report.restart_at)
        || plan.restarts.iter().any(|restart| restart.key == key);
    let is_leaving = copy.node.is_shutting_down()
        || copy.node.is_named_as_victim(copy.report)
        || plan.stops.iter().any(|stop| stop.key == key);
    copy.serves() && copy.is_settled(false) && !is_restarting && !is_leaving
}

/// Returns the wall time at which `update.delay` has passed since an updated task of this job or of another member last
/// became ready, or `None` if it has passed already.
pub(super) fn pause_ends_ms(cell: Cell<'_>, wanted: &DesiredJob) -> Option<u64> {
    let view = cell.view;
    let delay_ms = wanted.job.as_ref().ok()?.update.delay_ms;
    if delay_ms == 0 || view.skips_backoffs {
        return None;
    }
    let members = cell.intent.other_members(wanted);
    let last_ms = members.into_iter().chain([wanted]).filter_map(|job| last_ready_ms(cell, job)).max()?;
    let left_ms = last_ms.saturating_add(delay_ms).saturating_sub(view.now_ms);
    (left_ms > 0).then_some(view.wall_ms.saturating_add(left_ms))
}

/// The monotonic time at which a task with the version of the job's last update most recently became ready.
fn last_ready_ms(cell: Cell<'_>, wanted: &DesiredJob) -> Option<u64> {
    let version = wanted.record.update.as_ref()?.to;
    let locations = cell.directory.locations(&wanted.key);
    let copies = wanted.indexes().filter_map(|index| cell.newest(locations, wanted.task(index)));
    let updated = copies.filter(|copy| copy.report.version == version);
    updated.filter_map(|copy| copy.node.ready.get(&copy.report.key).map(|(_, since_ms)| *since_ms)).max()
}
