//! Restores the spread of the jobs in `View::rebalancing`.
//!
//! A task moves only if the spread gets strictly better (PROTOCOL rebalance): the target must be less crowded
//! than the task's own node would be without it. Rebalancing therefore always terminates.

use std::cmp::Reverse;

use model::job::{Job, Kind, eligibility::satisfies};

use crate::{
    intent::DesiredJob,
    plan::{
        Plan,
        budgets::Budgets,
        copies::{Cell, Copy},
        disruption::{DownCause, Purpose},
        request::Request,
        settle::JobProgress,
    },
    search::{Nodes, Place},
};

pub(crate) fn rebalance(budgets: &mut Budgets<'_, '_>, nodes: &mut Nodes, plan: &mut Plan) {
    let cell = budgets.cell;
    for name in cell.view.rebalancing.iter().filter(|_| cell.all_reported() && cell.intent.freeze.is_none()) {
        if budgets.position(name).is_none_or(|at| !improve(budgets, at, nodes, plan)) {
            plan.balanced.push(name.clone());
        }
    }
}

/// Returns the job if its tasks may be moved. Batch tasks are never moved, because they would lose their
/// work.
fn movable(wanted: &DesiredJob) -> Option<&Job> {
    wanted.job.as_deref().ok().filter(|job| job.rebalance && matches!(job.kind, Kind::Service | Kind::Alloc))
}

/// Whether the job has a spread that moves could improve.
pub fn can_be_rebalanced(wanted: &DesiredJob) -> bool {
    movable(wanted).is_some_and(|job| job.count > 1 && job.alloc.is_none())
}

/// Whether the copy may be moved, including its tasks if it is an alloc.
fn may_move(cell: Cell<'_>, copy: &Copy<'_>) -> bool {
    copy.is_connected()
        && copy.report.alloc.is_none()
        && copy
            .node
            .tasks_in(copy.report)
            .all(|task| cell.intent.by_uid(task.key.uid).and_then(movable).is_some())
}

/// Moves as many tasks of the job at position `at` as its disruption limit allows. Returns whether the job
/// needs another pass.
fn improve(budgets: &mut Budgets<'_, '_>, at: usize, nodes: &mut Nodes, plan: &mut Plan) -> bool {
    let now = &mut budgets.open[at];
    let cell = now.cell;
    let wanted = now.wanted;
    let Some(job) = movable(wanted).filter(|_| can_be_rebalanced(wanted)) else { return false };
    if !now.down.is_empty() || !now.missing.is_empty() || wanted.record.open_update().is_some() {
        return true;
    }
    let copies = wanted.indexes().filter_map(|index| cell.newest(now.locations, wanted.task(index)));
    let mut copies: Vec<_> = copies.filter_map(|copy| Some((nodes.table.row_of(copy.id)?, copy))).collect();
    let spread = nodes.spread(job, copies.iter().map(|(row, _)| *row));
    copies.sort_by_cached_key(|(row, _)| Reverse(spread.crowd(&nodes.table, *row)));
    now.spread = Some((job, spread));

    let mut moves = 0;
    for (from, copy) in copies.into_iter().filter(|(_, copy)| may_move(cell, copy)) {
        let is_blocked = budgets.blocker_in(&copy).is_some();
        let now = &mut budgets.open[at];
        now.spread.iter_mut().for_each(|(_, spread)| spread.add(from, -1));
        let Some((mut request, place)) = better_place(now, from, &copy, nodes) else {
            now.spread.iter_mut().for_each(|(_, spread)| spread.add(from, 1));
            continue;
        };
        if is_blocked || moves == job.disruption_limit() {
            return true;
        }
        moves += 1;
        request.take(&place, now, nodes);
        budgets.charge(copy.node, copy.report);
        let to = &nodes.table.rows[place.row];
        let reason = format!("rebalanced to {} to restore the spread of {}", to.name, wanted.key.name);
        plan.destinations.push((copy.report.key, to.id));
        plan.stops.push(copy.planned_stop(reason));
    }
    moves > 0
}

/// Finds a less crowded row for a copy. The caller must have removed the copy from the job's spread.
fn better_place<'a>(
    now: &mut JobProgress<'a>,
    from: usize,
    copy: &Copy<'_>,
    nodes: &mut Nodes,
) -> Option<(Request<'a>, Place)> {
    let (request, place) = other_place(now, from, copy, nodes)?;
    let (_, spread) = now.spread.as_ref()?;
    let table = &nodes.table;
    (spread.crowd(table, place.row) < spread.crowd(table, from)).then_some((request, place))
}

/// Moves a copy to another node, if one has room and the job's disruption limit allows it. `cause` completes the sentence
/// "it moves, since". Returns whether the copy moves.
pub(super) fn try_move(
    now: &mut JobProgress<'_>,
    copy: &Copy<'_>,
    cause: &str,
    nodes: &mut Nodes,
    plan: &mut Plan,
) -> bool {
    let key = copy.report.key;
    let limit = now.wanted.job.as_deref().map_or(1, Job::disruption_limit);
    let is_allowed = now.cell.knows_copies(now.wanted)
        && copy.is_connected()
        && now.down.blocker(key.index, Purpose::Move, limit).is_none();
    let Some(from) = nodes.table.row_of(copy.id).filter(|_| is_allowed) else { return false };
    let Some((mut request, place)) = other_place(now, from, copy, nodes) else { return false };
    request.take(&place, now, nodes);
    let to = &nodes.table.rows[place.row];
    now.down.add(key.index, DownCause::Ordered);
    plan.destinations.push((key, to.id));
    let reason = format!("it moves to {}, since {cause}", to.name);
    plan.stops.push(copy.planned_stop(reason));
    true
}

/// Finds the best other row, provided that it has room, is not slow, and satisfies every preference that the
/// current row does.
fn other_place<'a>(
    now: &mut JobProgress<'a>,
    from: usize,
    copy: &Copy<'_>,
    nodes: &mut Nodes,
) -> Option<(Request<'a>, Place)> {
    let mut request = Request::new(now, copy.report.key.index, Some(from), nodes).ok()?;
    // Exclude these nodes even after the refusal's backoff. Otherwise the task would be stopped repeatedly
    // for a node that refuses it.
    let refusals = now.cell.directory.refusals.range(now.wanted.task(0)..=now.wanted.task(u32::MAX));
    let unsuitable = refusals.map(|(_, id)| id).chain(&now.cell.directory.slow);
    for row in unsuitable.filter_map(|id| nodes.table.row_of(*id)) {
        request.search.only(&nodes.table).remove(nodes.table.place(row));
    }
    let place = request.best(now, nodes).filter(|place| place.victims.is_empty())?;
    let (job, _) = now.spread.as_ref()?;
    let table = &nodes.table;
    let keeps_preferences = job.prefer.iter().all(|(wish, _)| {
        let [here, there] = [from, place.row].map(|row| satisfies(wish, table.rows[row].label(&wish.label)));
        there || !here
    });
    keeps_preferences.then_some((request, place))
}
