//! While the cell is frozen, a plan defers everything that no user has requested since the freeze began
//! (docs/nodes.md).

use model::{
    change::Change,
    obstacle::{FrozenStep, Infeasible, Obstacle},
    task::State,
};

use super::{
    Plan,
    constraints::mirrors,
    copies::{Cell, Copy},
    directory::Locations,
    settle::JobProgress,
    updates::start_first,
};
use crate::intent::DesiredJob;

fn is_asked(wanted: &DesiredJob, index: u32) -> bool {
    wanted.record.asked.as_ref().is_some_and(|asked| asked.covers(index))
}

/// Whether an index without a copy must wait for the thaw. Tasks that were stopped for a move, or that have
/// no choice of node, do not wait.
pub(super) fn holds_placement(cell: Cell<'_>, wanted: &DesiredJob, index: u32) -> bool {
    cell.intent.freeze.is_some()
        && !is_asked(wanted, index)
        && !cell.view.moving.contains_key(&wanted.task(index))
        && !wanted.is_system()
        && mirrors::home(cell, wanted.task(index)).is_none()
        && wanted.job_of(index).is_ok_and(|job| job.alloc.is_none())
}

/// Removes the copies that must stay unchanged from the jobs' work lists.
pub(super) fn hold_copies(jobs: &mut [JobProgress<'_>], plan: &mut Plan) {
    for now in jobs {
        let wanted = now.wanted;
        let mut hold = |copies: &mut Vec<Copy<'_>>, step: FrozenStep, if_asked: bool| {
            copies.retain(|copy| {
                let goes_on = if_asked && is_asked(wanted, copy.report.key.index) || copy.is_drained();
                if !goes_on {
                    plan.block(copy.report.key, Obstacle::everywhere(Infeasible::Frozen(step)));
                }
                goes_on
            });
        };
        hold(&mut now.update, FrozenStep::Update, true);
        hold(&mut now.outdated, FrozenStep::Update, true);
        hold(&mut now.restart, FrozenStep::Restart, true);
        hold(&mut now.failing, FrozenStep::Move, true);
        hold(&mut now.on_slow_nodes, FrozenStep::Move, false);
        hold(&mut now.on_full_nodes, FrozenStep::Move, false);
        hold(&mut now.before_dependencies, FrozenStep::Move, false);
        hold(&mut now.preempting, FrozenStep::Preemption, false);
    }
}

/// Returns the job's `Asked::at` if everything that was requested for it is done.
pub(super) fn served(cell: Cell<'_>, wanted: &DesiredJob, locations: &Locations) -> Option<u64> {
    let record = &wanted.record;
    let asked = record.asked.as_ref().filter(|_| !record.queued)?;
    let runs = |index: u32| {
        cell.newest(locations, wanted.task(index)).is_some_and(|copy| {
            wanted.stays_finished(copy.report)
                || copy.report.state == State::Running
                    && !copy.is_stopping()
                    && copy.report.restart_at >= wanted.restart_at(index)
                    && wanted.change(copy.report.version, index) == Change::None
                    && start_first::on_trial(&copy).is_none()
        })
    };
    let is_updating = asked.update && record.open_update().is_some();
    (!is_updating && wanted.indexes().filter(|index| asked.covers(*index)).all(runs)).then_some(asked.at)
}
