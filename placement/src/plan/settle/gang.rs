//! Settles the copies of a gang, which start and end together (PROTOCOL gang-barrier, gang-attempts).
//!
//! The decisions follow from the ledger and the nodes' reports, so a new placer can take over at any step. The
//! search for nodes gets either all indexes of a gang or none.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ledger::{GangEnd, UpdateStep};
use model::{
    change::Change,
    job::{container::Network, quantity::format_duration},
    obstacle::{Infeasible, Obstacle},
    task::{Exit, Report, State, gang::GangPhase},
    util::text::truncate,
};

use super::{JobProgress, end_unwanted, forget, stop};
use crate::{
    intent::{DesiredJob, Verdict},
    plan::{Pending, Plan, constraints::mirrors, copies::Copy, missing, planner::OpenJob},
    view::OpenUpdate,
};

/// The ledger stores at most this much of a node's explanation.
const MAX_WHY_BYTES: usize = 200;

/// What the nodes have of a gang.
#[derive(Default)]
struct Gang<'a> {
    /// The copies of the current attempt, by index.
    members: BTreeMap<u32, Copy<'a>>,
    /// The indexes with an open offer.
    offered: BTreeSet<u32>,
    /// The indexes that have a copy of another attempt, or of an older job with this name.
    leftovers: BTreeSet<u32>,
}

/// Whether the job is a gang that should run.
pub(super) fn is_active(wanted: &DesiredJob) -> bool {
    wanted.job.as_ref().is_ok_and(|job| job.gang && job.count > 0) && !wanted.record.is_ended()
}

/// Examines the whole gang, whichever of its indexes are open, and closes them if it adds nothing to the plan.
pub(super) fn settle(now: &mut JobProgress<'_>, open: &mut OpenJob, plan: &mut Plan) {
    let wanted = now.wanted;
    let commands = plan.commands();
    open.indexes = now.locations.keys().map(|(index, ..)| *index).collect();
    let gang = Gang::gather(now, &open.indexes, plan);
    // An offer does not show its attempt, so nothing is decided before the nodes have responded.
    let is_known = now.cell.knows_copies(wanted) && gang.offered.is_empty();
    let end = if is_known { gang.end(now) } else { None };
    let is_placed = !gang.members.is_empty() || !gang.offered.is_empty();

    let waits = if let Some(end) = end {
        let text = format!("the gang is being stopped because {end}");
        let retries = wanted.job.as_ref().map_or(0, |job| job.retries);
        let attempt = wanted.record.gang_attempt();
        now.gang_step = Some(UpdateStep::EndAttempt { attempt, retries, end: end.into() });
        Some(text)
    } else if is_placed {
        if is_known {
            gang.start(wanted, plan);
            gang.members.values().filter(|copy| !copy.has_ended()).for_each(|copy| maintain(now, copy, plan));
        }
        Some("it waits for the nodes of the gang's other tasks".into())
    } else if !gang.leftovers.is_empty() {
        Some(with_retry(wanted, "the gang starts when its earlier tasks have ended"))
    } else {
        backoff(now, plan)
    };

    match waits {
        Some(text) => {
            let pending = Pending { unknown: !now.cell.knows_copies(wanted), ..waiting(text) };
            for indexes in wanted.indexes_without(gang.members.keys().chain(&gang.offered).copied()) {
                plan.pending.insert(wanted.uid(), indexes, pending.clone());
            }
        }
        None => queue_all_or_none(now, &open.missing, plan),
    }

    let is_undisturbed = is_known && now.gang_step.is_none() && gang.leftovers.is_empty();
    let runs = gang.members.values().all(|copy| {
        has_started(copy)
            && !copy.node.is_being_emptied()
            && !mirrors::is_unsettled(now.cell, copy.report.key, copy.id)
    });
    if is_undisturbed && runs && now.listed() == 0 && plan.commands() == commands {
        open.indexes.clear();
    }
}

impl<'a> Gang<'a> {
    /// Finds the members among the copies of the `present` indexes, and ends all other copies.
    fn gather(now: &JobProgress<'a>, present: &BTreeSet<u32>, plan: &mut Plan) -> Gang<'a> {
        let wanted = now.wanted;
        let mut gang = Gang::default();
        let mut copies = Vec::new();
        for &index in present {
            let is_wanted = wanted.verdict(index) == Verdict::Wanted;
            for (key, here) in now.cell.copies(now.locations, index) {
                end_unwanted(now.cell, Some(wanted), key, &here, plan);
                if !is_wanted || key.uid != wanted.uid() {
                    gang.leftovers.insert(index);
                    continue;
                }
                if let Some(offered) = here.offers.first() {
                    let obstacle = Obstacle::on(Infeasible::Offered, &offered.node.name);
                    plan.pending.insert(key.uid, index..index + 1, Pending::because(obstacle));
                    gang.offered.insert(index);
                }
                copies.extend(here.copies);
            }
        }

        let attempt_of = |copy: &Copy<'_>| copy.report.gang.map(|member| member.attempt);
        let numbered =
            copies.iter().filter_map(attempt_of).filter(|it| it.number == wanted.record.gang_attempt());
        let current = numbered.max_by_key(|attempt| attempt.placed);
        let why = wanted.record.gang_retry_text().unwrap_or_else(|| "its gang was placed again".into());
        for copy in copies {
            if current.is_some() && attempt_of(&copy) == current {
                gang.members.insert(copy.report.key.index, copy);
                continue;
            }
            gang.leftovers.insert(copy.report.key.index);
            // A success counts only together with those of all other members.
            if copy.has_ended() { forget(&copy, plan) } else { stop(&copy, &why, plan) }
        }
        gang
    }

    /// Returns why the current attempt is over, if it is. Programs often fail because they have lost a peer, so a
    /// failure counts only if nothing else explains it.
    fn end(&self, now: &JobProgress<'_>) -> Option<GangEnd> {
        let wanted = now.wanted;
        if self.members.is_empty() {
            return self.on_gone_node(now);
        }
        let members = || self.members.values();
        let size = wanted.job.as_ref().ok()?.count;
        if members().any(|copy| copy.report.gang.is_some_and(|member| member.size != size)) {
            return Some(GangEnd::Changed);
        }
        let absent = wanted.indexes().find(|index| !self.members.contains_key(index));
        if absent.is_none() && members().all(|copy| copy.report.state == State::Succeeded) {
            // PROTOCOL commit-last
            return self.leftovers.is_empty().then_some(GangEnd::Succeeded { size });
        }
        let requested = members().find_map(|copy| requested_end(wanted, copy));
        if let Some(end) =
            requested.or_else(|| members().find_map(|copy| interruption(copy, now.cell.view.wall_ms)))
        {
            return Some(end);
        }
        for (&index, copy) in self.members.iter().filter(|(_, copy)| !copy.has_ended()) {
            if let Some(why) = mirrors::reason_to_leave(now.cell, wanted, index, copy.id) {
                return Some(GangEnd::Interrupted { index, node: copy.node.name.clone(), why });
            }
        }
        if let Some(index) = absent {
            return Some(
                self.on_gone_node(now).or_else(|| refusal(now, index)).unwrap_or(GangEnd::Lost { index }),
            );
        }
        // Such a member may turn out to be evicted, or its node to be dead.
        if members()
            .any(|copy| !copy.has_ended() && (!copy.is_connected() || copy.report.state == State::Stopping))
        {
            return None;
        }
        let failed = members().filter(|copy| copy.report.state == State::Failed);
        let first = failed.min_by_key(|copy| copy.report.since_ms)?;
        Some(GangEnd::Failed {
            index: first.report.key.index,
            node: first.node.name.clone(),
            why: explanation(first.report),
            exit: first.report.exit.clone().unwrap_or(Exit::NOT_STARTED),
        })
    }

    /// Finds an absent member in the last report of a node that is gone.
    fn on_gone_node(&self, now: &JobProgress<'_>) -> Option<GangEnd> {
        let wanted = now.wanted;
        for node in now.cell.directory.gone.iter().filter_map(|id| now.cell.view.nodes.get(id)) {
            for (key, report) in node.tasks.range(wanted.task(0)..=wanted.task(u32::MAX)) {
                let is_current =
                    report.gang.is_some_and(|it| it.attempt.number == wanted.record.gang_attempt());
                if is_current && !self.members.contains_key(&key.index) {
                    return Some(GangEnd::NodeGone { index: key.index, node: node.name.clone() });
                }
            }
        }
        None
    }

    /// Takes a gang that has all its members through the barrier.
    fn start(&self, wanted: &DesiredJob, plan: &mut Plan) {
        let members = || self.members.values();
        let Some(member) = members().find(|copy| !has_started(copy)).and_then(|copy| copy.report.gang) else {
            return;
        };
        // The name of an index could still resolve to its earlier copy.
        if !self.leftovers.is_empty() {
            return;
        }
        let lacks_address = |copy: &Copy<'_>| {
            let template = wanted.template(copy.report.key.index);
            copy.report.address.is_none()
                && template.is_some_and(|task| task.container.network == Network::Private)
        };
        if !members().any(lacks_address) {
            plan.assembled.insert(wanted.uid(), member.attempt.placed);
        }
        let is_prepared = |copy: &Copy<'_>| match copy.report.state {
            State::Starting => {
                copy.is_connected()
                    && !copy.node.is_named_as_victim(copy.report)
                    && copy.report.gang.is_some_and(|member| member.phase != GangPhase::Preparing)
            }
            state => matches!(state, State::Running | State::Succeeded),
        };
        if members().all(is_prepared) {
            let held = members().filter(|copy| !has_started(copy));
            plan.releases.extend(held.map(|copy| (copy.id, copy.report.key, copy.report.generation)));
        }
    }
}

/// Whether the member no longer waits at the barrier.
fn has_started(copy: &Copy<'_>) -> bool {
    copy.report.state != State::Starting
        || copy.report.gang.is_some_and(|member| member.phase == GangPhase::Released)
}

/// Returns the command of a user that needs a new run of this member.
fn requested_end(wanted: &DesiredJob, copy: &Copy<'_>) -> Option<GangEnd> {
    let key = copy.report.key;
    let restart_at = wanted.restart_at(key.index);
    if copy.report.restart_at < restart_at {
        return Some(GangEnd::Restarted);
    }
    let is_outdated = match wanted.change(copy.report.version, key.index) {
        Change::None | Change::Metadata => false,
        // A member that has failed may succeed with different limits.
        Change::InPlace => copy.report.state == State::Failed || cannot_update(wanted, copy),
        Change::Restart => true,
    };
    is_outdated.then_some(GangEnd::Changed)
}

fn cannot_update(wanted: &DesiredJob, copy: &Copy<'_>) -> bool {
    let key = copy.report.key;
    copy.node.needs_restart(key, wanted.version(key.index), wanted.restart_at(key.index)).is_some()
}

/// Returns what ends this member through no fault of its own.
fn interruption(copy: &Copy<'_>, wall_ms: u64) -> Option<GangEnd> {
    let report = copy.report;
    let index = report.key.index;
    let node = || copy.node.name.clone();
    let interrupted = || GangEnd::Interrupted { index, node: node(), why: explanation(report) };
    match report.state {
        State::Succeeded => None,
        _ if copy.has_ended() => (report.failures == 0).then(interrupted),
        _ if copy.is_stopping() => Some(interrupted()),
        _ if copy.node.has_failed_disk() => {
            Some(GangEnd::Interrupted { index, node: node(), why: "its node's disk has failed".into() })
        }
        _ if copy.node.is_shutting_down() => Some(GangEnd::Shutdown { index, node: node() }),
        _ if copy.is_drained() && copy.node.is_overdue(wall_ms) => {
            Some(GangEnd::Drained { index, node: node() })
        }
        _ => None,
    }
}

/// Returns the latest refusal of an index.
fn refusal(now: &JobProgress<'_>, index: u32) -> Option<GangEnd> {
    let key = now.wanted.task(index);
    let nodes = now.cell.directory.refusals.get(key).filter_map(|id| now.cell.view.nodes.get(&id));
    let node = nodes.max_by_key(|node| node.refusals.get(&key).map(|refusal| refusal.until_ms))?;
    let why = truncate(node.refusals.get(&key)?.reason.clone(), MAX_WHY_BYTES);
    Some(GangEnd::Refused { index, node: node.name.clone(), why })
}

fn explanation(report: &Report) -> String {
    let reason = report.reason.as_deref().unwrap_or("it was stopped");
    truncate(reason.into(), MAX_WHY_BYTES)
}

/// Plans what a member needs while its attempt goes on.
fn maintain<'a>(now: &mut JobProgress<'a>, copy: &Copy<'a>, plan: &mut Plan) {
    let key = copy.report.key;
    if !copy.report.waits_for.is_empty() && copy.is_connected() {
        now.preempting.push(*copy);
    }
    if copy.is_drained() {
        let text = match copy.node.drain_deadline_ms {
            Some(_) => {
                "its gang has until the deadline of the drain to finish, and is then restarted as a whole"
            }
            None => "the drain has no deadline, so it waits for the task's gang to finish",
        };
        plan.block(key, Obstacle::on(Infeasible::GangWaits(text.into()), &copy.node.name));
        copy.node.drain_deadline_ms.into_iter().for_each(|deadline_ms| plan.wake_at(deadline_ms));
    }
    let version = now.wanted.version(key.index);
    let is_sent = |sent: &OpenUpdate| sent.generation == copy.report.generation && sent.version == version;
    if now.wanted.change(copy.report.version, key.index) != Change::None
        && !cannot_update(now.wanted, copy)
        && !copy.node.sent_updates.get(&key).is_some_and(is_sent)
    {
        now.update.push(*copy);
    }
}

/// Describes the backoff before the next attempt, while it lasts.
fn backoff(now: &JobProgress<'_>, plan: &mut Plan) -> Option<String> {
    let record = &now.wanted.record;
    let view = now.cell.view;
    plan.wake_at(record.gang_backoff_until(view.wall_ms).filter(|_| !view.skips_backoffs)?);
    let pause = format_duration(record.gang.as_ref()?.backoff_ms);
    Some(with_retry(now.wanted, &format!("the gang starts again after a pause of {pause}")))
}

fn with_retry(wanted: &DesiredJob, text: &str) -> String {
    match wanted.record.gang_retry_text() {
        Some(retry) => format!("{retry}; {text}"),
        None => text.into(),
    }
}

fn waiting(text: String) -> Pending {
    Pending::because(Obstacle::everywhere(Infeasible::GangWaits(text)))
}

/// Queues the indexes for placement, unless one of them must wait.
fn queue_all_or_none(now: &mut JobProgress<'_>, all: &[Range<u32>], plan: &mut Plan) {
    let uid = now.wanted.uid();
    all.iter().for_each(|indexes| missing::add(now, indexes, plan));
    let Some(held) = plan.pending.ranges_of(uid).next().map(|(indexes, _)| indexes.start) else { return };
    let pending = waiting(format!("it starts together with task {held}, which has to wait"));
    for indexes in std::mem::take(&mut now.missing) {
        plan.pending.insert(uid, indexes, pending.clone());
    }
}
