//! Decides what happens to existing copies, and which indexes have none.

mod gang;

use std::{cell::OnceCell, ops::Range};

use ledger::{Completion, FinishedRun, UpdateStep};
use model::{
    change::Change,
    ids::{Generation, TaskKey},
    job::{Job, Kind, Template},
    obstacle::{Infeasible, Obstacle},
    task::{Cause, Exit, State},
};

use super::{
    Pending, Plan, PlannedKeep, PlannedStop,
    constraints::{
        dependencies,
        max_per::Occupancy,
        mirrors::{self, reason_to_leave},
        sidecars,
    },
    copies::{Cell, Copy, KeyCopies, Offered},
    directory::Locations,
    disruption::{self, Disruptions, DownCause},
    missing,
    moves::{common_failure::CommonFailure, node_avoidance, overflow, shutdown, slow_nodes},
    planner::OpenJob,
    updates::start_first,
};
use crate::{
    intent::{DesiredJob, Verdict},
    search::Spread,
    view::{NodeStatus, OpenUpdate},
};

/// The open indexes of a job, grouped by what they need next.
pub(crate) struct JobProgress<'a> {
    pub(super) wanted: &'a DesiredJob,
    pub(super) cell: Cell<'a>,
    pub(super) locations: &'a Locations,
    /// The indexes without a copy, in ranges of equivalent indexes.
    pub(super) missing: Vec<Range<u32>>,
    /// The indexes that are starting, unhealthy or unplaced.
    pub(super) down: Disruptions,
    /// Copies of an old version that can be updated in place.
    pub(super) update: Vec<Copy<'a>>,
    /// Copies of an old version that must be replaced.
    pub(super) outdated: Vec<Copy<'a>>,
    /// Copies that must be restarted in place.
    pub(super) restart: Vec<Copy<'a>>,
    /// Copies that have failed repeatedly on their node.
    pub(super) failing: Vec<Copy<'a>>,
    /// Copies that should leave a node that has become slow.
    pub(super) on_slow_nodes: Vec<Copy<'a>>,
    /// Copies that could make room on a node that production's requests have outgrown.
    pub(super) on_full_nodes: Vec<Copy<'a>>,
    /// Copies that wait for a dependency that has no node.
    pub(super) before_dependencies: Vec<Copy<'a>>,
    /// Copies that have no data on their node, which is shutting down.
    pub(super) evacuating: Vec<Copy<'a>>,
    /// Copies that are stopping, and whose successors have no place yet.
    pub(super) stopping: Vec<Copy<'a>>,
    /// Indexes whose copy has ended, or is stopping on a draining node. They start again once the node has
    /// forgotten that copy.
    pub(super) ended: Vec<u32>,
    /// The finished runs of a service that the ledger does not know yet.
    pub(super) finished: Vec<FinishedRun>,
    /// The step that ends the current attempt of a gang.
    pub(super) gang_step: Option<UpdateStep>,
    /// Copies that are waiting on their node for victims to stop.
    pub(super) preempting: Vec<Copy<'a>>,
    pub(super) occupancy: Occupancy<'a>,
    /// The rows that this plan has chosen for the job.
    pub(super) placed: Vec<usize>,
    /// The spread of the job's copies and of `placed`, over this version's labels. Computed on demand.
    pub(super) spread: Option<(&'a Job, Spread)>,
    /// Whether the job fails on most of its nodes. Computed on demand.
    pub(super) common_failure: OnceCell<Option<CommonFailure>>,
}

impl<'a> JobProgress<'a> {
    pub(super) fn new(cell: Cell<'a>, wanted: &'a DesiredJob, locations: &'a Locations) -> Self {
        JobProgress {
            wanted,
            cell,
            locations,
            missing: Vec::new(),
            down: Disruptions::default(),
            update: Vec::new(),
            outdated: Vec::new(),
            restart: Vec::new(),
            failing: Vec::new(),
            on_slow_nodes: Vec::new(),
            on_full_nodes: Vec::new(),
            before_dependencies: Vec::new(),
            evacuating: Vec::new(),
            stopping: Vec::new(),
            ended: Vec::new(),
            finished: Vec::new(),
            gang_step: None,
            preempting: Vec::new(),
            occupancy: Occupancy::default(),
            placed: Vec::new(),
            spread: None,
            common_failure: OnceCell::new(),
        }
    }

    /// Returns the number of copies that need some action.
    fn listed(&self) -> usize {
        let lists = [
            &self.update,
            &self.outdated,
            &self.restart,
            &self.failing,
            &self.stopping,
            &self.preempting,
            &self.on_slow_nodes,
            &self.on_full_nodes,
            &self.before_dependencies,
            &self.evacuating,
        ];
        lists.iter().map(|list| list.len()).sum()
    }

    pub(super) fn needs_nodes(&self) -> bool {
        self.listed() > 0 || !self.missing.is_empty()
    }
}

/// Examines the open indexes of a job name, and closes those that add nothing to the plan. Returns `None` if
/// the ledger has no such job.
pub(super) fn settle<'a>(
    cell: Cell<'a>,
    wanted: Option<&'a DesiredJob>,
    locations: &'a Locations,
    open: &mut OpenJob,
    plan: &mut Plan,
) -> Option<JobProgress<'a>> {
    let mut now = wanted.map(|wanted| JobProgress::new(cell, wanted, locations));
    if let Some(progress) = now.as_mut().filter(|now| gang::is_active(now.wanted)) {
        gang::settle(progress, open, plan);
        return now;
    }
    open.indexes.retain(|&index| {
        let of_name = cell.copies(locations, index);
        let commands = plan.commands();
        of_name.iter().for_each(|(key, here)| end_unwanted(cell, wanted, *key, here, plan));
        let now = now.as_mut().filter(|now| now.wanted.verdict(index) == Verdict::Wanted);
        !of_name.is_empty()
            && (now.is_none_or(|now| settle_name(now, index, &of_name, plan)) || plan.commands() > commands)
    });
    let mut now = now?;
    if let (Err(text), false) = (&now.wanted.job, now.wanted.record.stopped) {
        let unreadable =
            Obstacle::everywhere(Infeasible::Job(format!("its document cannot be read: {text}")));
        plan.pending.insert(now.wanted.uid(), 0..1, Pending::because(unreadable));
    }
    open.missing.iter().for_each(|indexes| missing::add(&mut now, indexes, plan));
    missing::limit_parallelism(&mut now, plan);
    Some(now)
}

/// Stops a task's copies if they are unwanted, and ends any gates that no open update needs.
fn end_unwanted(
    cell: Cell<'_>,
    of_name: Option<&DesiredJob>,
    key: TaskKey,
    here: &KeyCopies<'_>,
    plan: &mut Plan,
) {
    let wanted = of_name.filter(|wanted| wanted.uid() == key.uid);
    match wanted.map_or_else(|| cell.intent.verdict(key), |wanted| wanted.verdict(key.index)) {
        Verdict::Wanted | Verdict::Unmanaged(_) => {}
        Verdict::Unwanted(why) => end(key, here, why, plan),
        Verdict::Finished => {
            let failure = wanted.and_then(|wanted| wanted.record.failure.as_ref()).map(ToString::to_string);
            end(key, here, failure.as_deref().unwrap_or("its completion is recorded"), plan);
        }
    }
    for copy in here.copies.iter().filter(|copy| copy.is_connected() && copy.report.gate.is_some()) {
        if !wanted.is_some_and(|wanted| wanted.is_judged(copy.report.version)) {
            plan.ended_gates.push((copy.id, key, copy.report.generation));
        }
    }
}

/// Stops running copies, withdraws offers and deletes records of ended copies. Records of successes are deleted only
/// here (PROTOCOL forget-after-commit).
fn end(key: TaskKey, here: &KeyCopies<'_>, why: &str, plan: &mut Plan) {
    for copy in &here.copies {
        if copy.has_ended() { forget(copy, plan) } else { stop(copy, why, plan) }
    }
    here.offers.iter().for_each(|offer| withdraw(key, offer, why, plan));
}

/// Ends the copy, and its successor if it has one.
fn stop(copy: &Copy<'_>, why: &str, plan: &mut Plan) {
    let newest = start_first::on_trial(copy).map_or(copy.report.generation, |next| next.generation);
    if copy.is_connected() && !copy.node.is_stopping(copy.report.key, newest) {
        plan.stops.push(PlannedStop { generation: newest, ..copy.planned_stop(why.to_string()) });
    }
}

fn withdraw(key: TaskKey, offered: &Offered<'_>, why: &str, plan: &mut Plan) {
    let node = offered.id;
    let generation = offered.offer.generation;
    if offered.node.status == NodeStatus::Live && !offered.node.is_stopping(key, generation) {
        plan.stops.push(PlannedStop { node, key, generation, reason: why.to_string(), if_down: false });
    }
}

fn forget(copy: &Copy<'_>, plan: &mut Plan) {
    if copy.is_connected() && !copy.node.sent_forgets.contains(&copy.report.key) {
        plan.forgets.push((copy.id, copy.report.key));
    }
}

/// Handles a desired index that has copies or offers, possibly of an older job. Returns whether the index
/// stays open.
fn settle_name<'a>(
    now: &mut JobProgress<'a>,
    index: u32,
    of_name: &[(TaskKey, KeyCopies<'a>)],
    plan: &mut Plan,
) -> bool {
    let key = now.wanted.task(index);
    let listed = now.listed();
    let pending = match of_name.iter().find(|(other, _)| *other == key) {
        Some((_, here)) => settle_index(now, key, here, plan),
        None => {
            // An older job with this name still has the index, and only one copy may run at a time
            // (PROTOCOL one-copy).
            let nodes = of_name
                .iter()
                .flat_map(|(_, h)| h.copies.iter().map(|c| c.node).chain(h.offers.iter().map(|o| o.node)));
            Some(Obstacle::on_many(
                Infeasible::OlderJob,
                nodes.clone().map(|n| n.name.as_str()),
                nodes.count(),
            ))
        }
    };
    if let Some(obstacle) = pending {
        plan.pending.insert(key.uid, index..index + 1, Pending::because(obstacle));
        return true;
    }
    let mut copies = of_name.iter().flat_map(|(_, here)| &here.copies);
    let has_ended = copies.any(|copy| copy.has_ended() && !now.wanted.stays_finished(copy.report));
    let is_unrecorded = now.finished.last().is_some_and(|run| run.index == index);
    let mut nodes = of_name.iter().flat_map(|(_, here)| &here.copies).map(|copy| copy.id);
    let may_be_displaced = nodes.any(|node| mirrors::is_unsettled(now.cell, key, node));
    has_ended
        || is_unrecorded
        || may_be_displaced
        || of_name.len() > 1
        || now.down.contains(index)
        || now.listed() > listed
}

/// Handles an index that should run and has copies or offers. Returns why it is pending, if it is.
fn settle_index<'a>(
    now: &mut JobProgress<'a>,
    key: TaskKey,
    here: &KeyCopies<'a>,
    plan: &mut Plan,
) -> Option<Obstacle> {
    let batch = now.wanted.job.as_ref().is_ok_and(|job| job.kind == Kind::Batch);
    if batch && let Some(success) = here.copies.iter().find(|c| c.report.state == State::Succeeded) {
        // A success is final (PROTOCOL final-success). It is committed only when nothing else of this key is
        // left (PROTOCOL commit-last).
        end_others(key, here, None, "it has succeeded", plan);
        complete(key, here, success, now.cell, plan);
        return None;
    }
    if let Some(displaced) = end_displaced(now, key, here, plan) {
        return displaced.obstacle;
    }
    let newest_copy = here.copies.iter().max_by_key(|c| c.report.generation);
    // A successor that was offered beside a copy does not replace it yet.
    let beside = |offered: &&Offered<'_>| {
        newest_copy
            .is_some_and(|copy| copy.id == offered.id && Some(copy.report.generation) == offered.offer.beside)
    };
    if here.offers.iter().any(|offered| beside(&offered)) {
        now.down.add(key.index, DownCause::Ordered);
        return None;
    }
    let newest_offer = here.offers.iter().max_by_key(|o| o.offer.generation);
    let newest = newest_copy.map(|c| c.report.generation).max(newest_offer.map(|o| o.offer.generation))?;
    if here.copies.len() + here.offers.len() > 1 {
        end_others(key, here, Some(newest), &format!("replaced by generation {newest}"), plan);
    }

    let Some(copy) = newest_copy.filter(|copy| copy.report.generation == newest) else {
        now.down.add(key.index, DownCause::Ordered);
        let offer = here.offers.iter().find(|o| o.offer.generation == newest)?;
        return Some(Obstacle::on(Infeasible::Offered, &offer.node.name));
    };
    settle_copy(now, key, here, copy, plan)
}

/// Handles the newest copy of an index. Returns why the index is pending, if it is.
fn settle_copy<'a>(
    now: &mut JobProgress<'a>,
    key: TaskKey,
    here: &KeyCopies<'a>,
    copy: &Copy<'a>,
    plan: &mut Plan,
) -> Option<Obstacle> {
    let batch = now.wanted.job.as_ref().is_ok_and(|job| job.kind == Kind::Batch);
    let newest = copy.report.generation;
    let mut change = now.wanted.change(copy.report.version, key.index);
    let in_stage = now.wanted.may_start_on(key.index, |label| copy.node.label(label));
    let is_kept = (!in_stage || now.wanted.keeps(copy.report.version, key.index)) && copy.serves();
    if is_kept {
        change = Change::None;
    }
    if let Some(next) = start_first::on_trial(copy)
        && !copy.has_ended()
        && !copy.is_stopping()
    {
        now.down.add(key.index, DownCause::Ordered);
        let sent = copy.node.sent_cancels.get(&key) == Some(&next.generation);
        if copy.is_connected() && !sent && start_first::is_outdated(now.wanted, copy, next) {
            plan.cancels.push((copy.id, key, next.generation));
        }
        return None;
    }
    if copy.report.machine_lost
        && let Some(is_known) = now.wanted.knows_loss(copy.id, copy.report)
    {
        // The new version may have brought the machine down. The index restarts as if its node were lost,
        // with the old version unless a task of the new one has passed.
        now.down.add(key.index, DownCause::Ordered);
        if is_known && !now.wanted.is_untried(key.index) {
            stop(copy, "its machine went down soon after the new version had started", plan);
        }
        return Some(Obstacle::on(Infeasible::Untried, &copy.node.name));
    }
    if copy.report.replaces.is_some() {
        // The copy's predecessor has not ended yet.
        now.down.add(key.index, DownCause::Ordered);
    }
    if now.wanted.stays_finished(copy.report) {
        now.finished.extend(now.wanted.unrecorded_run(copy.report));
        if now.wanted.has_exited_instead_of_serving(copy.report) {
            now.down.add(key.index, DownCause::Ordered);
        }
        return None;
    }
    if copy.has_ended() {
        let failed_for_good = batch
            && copy.report.state == State::Failed
            && copy.report.exit.as_ref().is_none_or(|e| e.cause != Cause::Stopped)
            && copy.report.restart_at >= now.wanted.restart_at(key.index)
            // The task may succeed with different limits.
            && change < Change::InPlace;
        if failed_for_good {
            complete(key, here, copy, now.cell, plan);
            return None;
        }
        forget(copy, plan);
    }
    if copy.has_ended() || copy.is_stopping() {
        now.down.add(key.index, DownCause::Ordered);
        // A task that is leaving a draining node keeps its turn, so that a task that stops sooner cannot take
        // its place.
        match copy.has_ended() || copy.node.is_being_emptied() {
            true => now.ended.push(key.index),
            false => now.stopping.push(*copy),
        }
        return Some(Obstacle::on(Infeasible::StoppingCopy { generation: newest }, &copy.node.name));
    }
    if copy.node.is_named_as_victim(copy.report) {
        // Reserve a place for this victim, so that no drain counts on the same place.
        now.stopping.push(*copy);
        now.down.add(key.index, DownCause::Ordered);
    } else if copy.node.is_shutting_down() {
        // The node is stopping the copy, so there is nothing to update or restart until the node is back.
        now.down.add(key.index, DownCause::Ordered);
        if shutdown::may_move(now.wanted, copy) {
            now.evacuating.push(*copy);
        }
    } else if sidecars::is_left_behind(now.cell, now.wanted, copy) {
        now.down.add(key.index, DownCause::Ordered);
        stop(copy, "it follows its main task to another node", plan);
    } else {
        settle_staying(now, here, copy, change, is_kept, plan);
    }
    None
}

/// Handles an index's newest copy when it has not been told to stop. `is_kept` means that it stays on a
/// different version for now.
fn settle_staying<'a>(
    now: &mut JobProgress<'a>,
    here: &KeyCopies<'a>,
    copy: &Copy<'a>,
    change: Change,
    is_kept: bool,
    plan: &mut Plan,
) {
    let batch = now.wanted.job.as_ref().is_ok_and(|job| job.kind == Kind::Batch);
    let key = copy.report.key;
    let newest = copy.report.generation;
    let wanted_version = now.wanted.version(key.index);
    let restart_at = now.wanted.restart_at(key.index);
    let refused = copy.node.needs_restart(key, wanted_version, restart_at);
    let cannot_update = refused.is_some();
    // Never stop a copy in favour of a version that has failed.
    let has_failed = refused.is_some_and(|refused| refused.failed) && now.wanted.is_tried(wanted_version);
    let outdated = change == Change::Restart || change != Change::None && cannot_update && !has_failed;
    // Whether an outdated version has health checks is not known here.
    let checked = !outdated && now.wanted.template(key.index).is_some_and(Template::is_checked);
    if !copy.report.waits_for.is_empty() && copy.is_connected() && !copy.node.is_being_emptied() {
        now.preempting.push(*copy);
    }
    let only = here.copies.iter().filter(|c| !c.has_ended()).count() + here.offers.len() == 1;
    // A service restarts without a `Keep`, unless its node's data directory was restored from a backup
    // (PROTOCOL restored-directory). A version that was rolled back gets no `Keep` if it may have brought the
    // machine down.
    let is_barred = copy.report.machine_lost && now.wanted.was_rolled_back(copy.report.version);
    let waits_for_keep = batch || copy.report.state == State::Starting && !is_barred;
    if waits_for_keep
        && only
        && copy.is_connected()
        && now.cell.all_reported()
        && copy.node.sent_keeps.get(&key) != Some(&newest)
    {
        // Only the sole copy may get a `Keep` (PROTOCOL keep-before-start), and that cannot be known until
        // all nodes have reported.
        plan.keeps.push(PlannedKeep { node: copy.id, key, generation: newest });
    }
    let restarting = copy.report.restart_at < restart_at
        && copy.node.sent_restarts.get(&key).is_some_and(|at| *at >= restart_at);
    // A copy that will be replaced need not settle first. But while it serves, the other ones must be settled.
    let replaced = outdated || copy.is_drained();
    let settled = if replaced || is_kept { copy.serves() } else { copy.is_settled(checked) };
    if !settled || restarting {
        now.down.add(key.index, disruption::cause(copy, replaced, now.wanted, now.cell.view));
    }
    if replaced {
        // While another copy is stopping, a successor beside this one would be a third copy.
        if only {
            now.outdated.push(*copy);
        }
        return;
    }
    let sent = |a: &OpenUpdate| a.generation == newest && a.version == wanted_version;
    let update = change != Change::None && !cannot_update;
    if update && !copy.node.sent_updates.get(&key).is_some_and(sent) {
        now.update.push(*copy);
    }
    if copy.report.restart_at < restart_at && !restarting && only {
        now.restart.push(*copy);
    } else if !update && !copy.is_settled(checked) && node_avoidance::is_unwanted(copy, now.wanted) {
        now.failing.push(*copy);
    } else if !update && only && !restarting {
        if dependencies::is_waiting(now, copy) {
            now.before_dependencies.push(*copy);
        } else if slow_nodes::should_leave(copy, now.wanted) {
            now.on_slow_nodes.push(*copy);
        } else if overflow::could_leave(now, copy) {
            now.on_full_nodes.push(*copy);
        }
    }
}

/// Stops all copies and offers of the task except the generation `stays`.
fn end_others(key: TaskKey, here: &KeyCopies<'_>, stays: Option<Generation>, why: &str, plan: &mut Plan) {
    for copy in here.copies.iter().filter(|c| Some(c.report.generation) != stays) {
        match copy.report.state {
            // Records of other successes are kept until the completion is committed.
            State::Succeeded if stays.is_none() => {}
            state if state.is_final() => forget(copy, plan),
            _ => stop(copy, why, plan),
        }
    }
    for offer in here.offers.iter().filter(|o| Some(o.offer.generation) != stays) {
        withdraw(key, offer, why, plan);
    }
}

/// Proposes a completion when every member has reported or is gone, and nothing else of the key is left
/// (PROTOCOL commit-last).
fn complete(key: TaskKey, here: &KeyCopies<'_>, copy: &Copy<'_>, cell: Cell<'_>, plan: &mut Plan) {
    let alone = here.offers.is_empty() && here.copies.iter().all(|c| c.has_ended());
    if alone && cell.all_reported() && !cell.view.completing.contains(&key) {
        let exit = copy.report.exit.clone().unwrap_or(Exit::NOT_STARTED);
        let success = copy.report.state == State::Succeeded;
        let restart_at = copy.report.restart_at;
        plan.complete.push(Completion { uid: key.uid, index: key.index, exit, success, restart_at });
    }
}

// Ends the copies of tasks whose mirrored volumes have gone to another node, or are about to.

/// An index that has a copy or an offer on a node that it must leave.
struct Displaced {
    /// Why the index is pending. `None` if it has a copy in the right place too.
    obstacle: Option<Obstacle>,
}

/// Whether the copy may be of a version that does not use the volumes yet. Its update replaces it, within the job's
/// disruption limit.
fn is_left_to_update(now: &JobProgress<'_>, copy: &Copy<'_>) -> bool {
    let key = copy.report.key;
    let mut holders = now.cell.intent.mirrors.of_task(key).flat_map(|mirrored| mirrored.mirror.holders());
    now.wanted.change(copy.report.version, key.index) == Change::Restart
        && holders.all(|node| node != copy.id)
}

/// Ends the displaced copies and offers of a task. This comes before generations are compared: a copy on a former
/// primary cannot write, so it must not win even if it is the newest.
fn end_displaced(
    now: &mut JobProgress<'_>,
    key: TaskKey,
    here: &KeyCopies<'_>,
    plan: &mut Plan,
) -> Option<Displaced> {
    now.cell.intent.mirrors.of_task(key).next()?;
    let reason = |node| reason_to_leave(now.cell, now.wanted, key.index, node);
    let ending = |generation, node: &str| Some(Obstacle::on(Infeasible::StoppingCopy { generation }, node));
    let mut obstacle = None;
    let mut has_other = false;
    for copy in here.copies.iter().filter(|copy| !now.wanted.stays_finished(copy.report)) {
        match reason(copy.id).filter(|_| !is_left_to_update(now, copy)) {
            None => {
                has_other |= !copy.has_ended();
                continue;
            }
            Some(_) if copy.has_ended() => forget(copy, plan),
            Some(why) => stop(copy, &why, plan),
        }
        obstacle = ending(copy.report.generation, &copy.node.name);
    }
    for offered in &here.offers {
        if let Some(why) = reason(offered.id) {
            withdraw(key, offered, &why, plan);
            obstacle = ending(offered.offer.generation, &offered.node.name);
        }
    }
    let obstacle = obstacle?;
    now.down.add(key.index, DownCause::Ordered);
    Some(Displaced { obstacle: (!has_other).then_some(obstacle) })
}
