//! Replaces outdated copies and restarts copies, within each job's disruption limit. A copy is not stopped
//! unless its successor fits on some node. Copies that fail repeatedly move if another node has enough free
//! capacity.

use std::{cmp::Reverse, sync::Arc};

use model::{
    change::Change,
    job::{Job, Kind},
    obstacle::{Infeasible, Obstacle},
    task::State,
};

use super::{
    start_first::{self, Start},
    turns,
};
use crate::{
    plan::{
        Plan, PlannedRestart, PlannedStop, allocs,
        budgets::Budgets,
        constraints::{mirrors, sidecars, strict},
        copies::Copy,
        disruption::{DownCause, Purpose},
        moves::{node_avoidance, shutdown},
        request::Request,
        settle::JobProgress,
    },
    search::{Nodes, Place},
};

pub(crate) fn replace(budgets: &mut Budgets<'_, '_>, nodes: &mut Nodes, plan: &mut Plan) {
    // The highest priority chooses first (PROTOCOL victim-priority). Otherwise a task could be stopped for a
    // place that it then loses.
    let mut order: Vec<usize> = (0..budgets.open.len()).collect();
    order.sort_by_cached_key(|at| {
        Reverse(budgets.open[*at].wanted.job.as_deref().map_or(0, |job| job.priority))
    });
    // Reserve places for the successors of copies that are already stopping. Otherwise other copies would
    // count on those places, and be stopped with nowhere to go.
    for at in &order {
        let now = &mut budgets.open[*at];
        for copy in std::mem::take(&mut now.stopping) {
            // If the successor fits nowhere, there is nothing to reserve. A later plan reports the obstacles
            // once the copy has ended.
            let _ = reserve_for_successor(now, &copy, Target::HereFirst, nodes);
        }
    }
    order.iter().for_each(|at| replace_allocs(budgets, *at, nodes, plan));
    for at in &order {
        let now = &mut budgets.open[*at];
        shutdown::evacuate(now, nodes, plan);
        // A replacement is a new generation, so it must wait until every node has reported
        // (PROTOCOL wait-for-reports).
        let may_start = now.cell.knows_copies(now.wanted);
        let may_leave = |copy: &&Copy<'_>| may_start && copy.is_connected();
        let mut outdated = std::mem::take(&mut now.outdated);
        let restart = std::mem::take(&mut now.restart);
        // Copies past a drain deadline go first, so that they count against the limit for the others.
        outdated.sort_by_key(|copy| !copy.node.is_overdue(now.cell.view.wall_ms));
        for copy in outdated.iter().filter(may_leave) {
            replace_copy(now, copy, nodes, plan);
        }
        // These copies are not healthy anyway, so the limit does not apply.
        for copy in std::mem::take(&mut now.failing).iter().filter(may_leave) {
            match reserve_for_successor(now, copy, Target::Elsewhere, nodes) {
                // The node would refuse the stop, and each refusal causes a new plan.
                Ok(_) if copy.report.ready => {}
                Ok(_) => {
                    let reason = node_avoidance::stop_reason(copy);
                    plan.stops.push(PlannedStop { if_down: true, ..copy.planned_stop(reason) });
                }
                Err(obstacles) => {
                    plan.blocked.insert(copy.report.key, obstacles);
                }
            }
        }
        // A successor is a new generation; a restart in place is not.
        let may_restart = may_start || !start_first::may_restart(now.wanted);
        for copy in restart.iter().filter(|copy| may_restart && copy.is_connected()) {
            restart_copy(now, copy, nodes, plan);
        }
    }
}

/// If the job at position `at` is an alloc set, replaces the outdated allocs whose tasks may all be disrupted
/// (PROTOCOL alloc-moves-whole).
fn replace_allocs(budgets: &mut Budgets<'_, '_>, at: usize, nodes: &mut Nodes, plan: &mut Plan) {
    let now = &mut budgets.open[at];
    if now.outdated.first().is_none_or(|copy| copy.report.kind != Kind::Alloc)
        || !now.cell.knows_copies(now.wanted)
    {
        return;
    }
    let mut outdated = std::mem::take(&mut now.outdated);
    let wall_ms = now.cell.view.wall_ms;
    outdated.sort_by_key(|copy| !copy.node.is_overdue(wall_ms));
    for alloc in outdated.iter().filter(|copy| copy.is_connected()) {
        if let Some(obstacle) = budgets.blocker_in(alloc).filter(|_| !alloc.node.is_overdue(wall_ms)) {
            alloc.node.drain_deadline_ms.into_iter().for_each(|ms| plan.wake_at(ms));
            plan.block(alloc.report.key, obstacle);
            continue;
        }
        let stops = plan.stops.len();
        replace_copy(&mut budgets.open[at], alloc, nodes, plan);
        if plan.stops.len() > stops {
            budgets.charge(alloc.node, alloc.report);
        }
    }
}

/// Replaces a copy that has an old version, or whose node is being drained.
fn replace_copy(now: &mut JobProgress<'_>, copy: &Copy<'_>, nodes: &mut Nodes, plan: &mut Plan) {
    let key = copy.report.key;
    let generation = copy.report.generation;
    let wanted = now.wanted;
    // Stopping the task at the deadline would not free a node that has the only in-sync copy of its volumes.
    let handover = mirrors::awaited_handover(now.cell, copy);
    let is_overdue = copy.node.is_overdue(now.cell.view.wall_ms);
    if is_overdue && handover.is_none() {
        now.down.add(key.index, DownCause::Ordered);
        let reason = format!("the deadline of the drain of {} has passed", copy.node.name);
        return plan.stops.push(copy.planned_stop(reason));
    }
    plan.wake_ms = plan.wake_ms.into_iter().chain(copy.node.drain_deadline_ms.filter(|_| !is_overdue)).min();
    // A one-off command could not start again elsewhere (PROTOCOL at-most-once).
    if !is_overdue && wanted.record.claimed_by.is_some() && !copy.node.has_failed_disk() {
        let has_deadline = copy.node.drain_deadline_ms.is_some();
        return plan.block(key, Obstacle::on(Infeasible::OneOffRuns { has_deadline }, &copy.node.name));
    }
    if !is_overdue && may_finish(now, copy) {
        return plan.block(key, Obstacle::on(Infeasible::MayFinish, &copy.node.name));
    }
    let if_down = !copy.report.ready;
    let limit = wanted.job.as_deref().map_or(1, Job::disruption_limit);
    let purpose = if copy.is_drained() { Purpose::Move } else { Purpose::Update };
    let blocker = now.down.blocker(key.index, purpose, limit);
    let member = member_obstacle(now, copy, plan);
    let may_go_down = blocker.is_none() && member.is_none();
    if may_go_down && start_beside(now, copy, nodes, plan) {
        return;
    }
    let stuck = match (handover.or(member), blocker) {
        (Some(obstacle), _) => Err(Arc::new(Vec::from([obstacle]))),
        (None, Some(index)) => {
            let pending = plan.pending.get(&wanted.task(index)).filter(|pending| !pending.unknown);
            let has_no_place =
                pending.is_some_and(|task| task.obstacles.iter().any(|why| !why.reason.is_passing()));
            let reason = match copy.is_drained() && has_no_place {
                true => Infeasible::DrainWaitsForPlace { index },
                false => Infeasible::DisruptionLimit { index, limit },
            };
            Err(Arc::new(Vec::from([Obstacle::on(reason, &copy.node.name)])))
        }
        (None, None) => reserve_for_successor(now, copy, Target::HereFirst, nodes),
    };
    match stuck {
        Ok(place) => {
            plan.destinations.extend(copy.is_drained().then(|| (key, nodes.table.rows[place.row].id)));
            now.down.add(key.index, DownCause::Ordered);
            let reason = match copy.is_drained() {
                true if copy.node.has_failed_disk() => {
                    format!("the disk of {} has failed: it moves to another node", copy.node.name)
                }
                true => format!("{} is being drained: it moves to another node", copy.node.name),
                false => format!("replaced by version {}", wanted.version(key.index).number),
            };
            plan.stops.push(PlannedStop { if_down, ..copy.planned_stop(reason) });
        }
        Err(obstacles) => {
            plan.blocked.insert(key, obstacles);
            // The copy cannot leave the draining node, so a requested restart happens there.
            let at = wanted.restart_at(key.index);
            let sent = copy.node.sent_restarts.get(&key).is_some_and(|sent| *sent >= at);
            let is_current = wanted.change(copy.report.version, key.index) == Change::None;
            if may_go_down && is_current && copy.report.restart_at < at && !sent {
                now.down.add(key.index, DownCause::Ordered);
                plan.restarts.push(PlannedRestart { node: copy.id, key, generation, at, if_down });
            }
        }
    }
}

/// Why the copy must stay up for another member of its stack. A copy that is down already never waits, because members
/// may need each other to become ready.
fn member_obstacle(now: &JobProgress<'_>, copy: &Copy<'_>, plan: &Plan) -> Option<Obstacle> {
    if !copy.serves() {
        return None;
    }
    turns::awaited_member(now.cell, now.wanted, plan).map(|reason| Obstacle::on(reason, &copy.node.name))
}

/// Whether a drain leaves the copy alone until its deadline (PROTOCOL finish-before-deadline).
fn may_finish(now: &JobProgress<'_>, copy: &Copy<'_>) -> bool {
    let report = copy.report;
    copy.is_drained()
        && copy.node.drain_deadline_ms.is_some()
        && report.state == State::Running
        && now.wanted.job.as_ref().is_ok_and(|job| job.kind == Kind::Batch)
        && now.wanted.change(report.version, report.key.index) != Change::Restart
        && report.restart_at >= now.wanted.restart_at(report.key.index)
}

fn restart_copy(now: &mut JobProgress<'_>, copy: &Copy<'_>, nodes: &mut Nodes, plan: &mut Plan) {
    let key = copy.report.key;
    let generation = copy.report.generation;
    let if_down = !copy.report.ready;
    if let Some(obstacle) = member_obstacle(now, copy, plan) {
        return plan.block(key, obstacle);
    }
    let limit = now.wanted.job.as_deref().map_or(1, Job::disruption_limit);
    if now.down.blocker(key.index, Purpose::Move, limit).is_some()
        || start_first::may_restart(now.wanted) && start_beside(now, copy, nodes, plan)
    {
        return;
    }
    now.down.add(key.index, DownCause::Ordered);
    let at = now.wanted.restart_at(key.index);
    plan.restarts.push(PlannedRestart { node: copy.id, key, generation, at, if_down });
}

/// Starts a successor beside the copy, if that is possible. Returns false if the copy has to stop first.
fn start_beside(now: &mut JobProgress<'_>, copy: &Copy<'_>, nodes: &mut Nodes, plan: &mut Plan) -> bool {
    let index = copy.report.key.index;
    if strict::stops_first(now.cell, now.wanted, index)
        || sidecars::must_stop_first(now.cell, now.wanted, index)
    {
        return false;
    }
    match start_first::start(now.wanted, copy, &mut nodes.table, now.cell.view.now_ms) {
        Start::StopFirst => return false,
        Start::Beside(offer) => {
            now.down.add(copy.report.key.index, DownCause::Ordered);
            plan.offers.push(*offer);
        }
        Start::Later(obstacle) => plan.block(copy.report.key, obstacle),
    }
    true
}

/// Where the successor of a copy may run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// On the copy's node, as if the copy had ended, or failing that on any other node.
    HereFirst,
    /// Neither on the copy's node nor on a node where a task of the job has failed.
    Elsewhere,
}

/// Reserves resources for a copy's successor. Any victims are preempted only when the successor is offered.
pub(crate) fn reserve_for_successor(
    now: &mut JobProgress<'_>,
    copy: &Copy<'_>,
    to: Target,
    nodes: &mut Nodes,
) -> Result<Place, Arc<Vec<Obstacle>>> {
    if let Some(node) = allocs::node_of_successor(now, copy, &mut nodes.table) {
        let node = node.map_err(|obstacle| Arc::new(Vec::from([obstacle])))?;
        return Ok(Place { row: nodes.table.row_of(node).ok_or_else(Arc::default)?, victims: Vec::new() });
    }
    let here = nodes.table.row_of(copy.id).ok_or_else(Arc::default)?;
    let mut request =
        Request::new(now, copy.report.key.index, (to == Target::Elsewhere).then_some(here), nodes)?;
    let released = nodes.table.release(here, copy.report);
    let Some(place) = request.on_row(here, None, nodes).or_else(|| request.best(now, nodes)) else {
        let obstacles = request.into_obstacles(nodes);
        nodes.table.undo_release(here, &released);
        return Err(obstacles);
    };
    request.take(&place, now, nodes);
    Ok(place)
}
