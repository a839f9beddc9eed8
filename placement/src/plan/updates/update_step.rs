//! Computes the next step of each open update from the job and its nodes' reports (docs/protocol.md,
//! Updates).
//!
//! Failures are checked first, then the clock, then the stage. Each update proposes at most one ledger entry
//! at a time, and its next step is computed once that entry is applied.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{StuckTask, Update, UpdateCause, UpdateState, UpdateStep};
use model::{
    change::Change,
    ids::NodeId,
    job::{Job, Kind, quantity::format_duration, timing::AfterFailure, update::Stage},
    obstacle::{Infeasible, Obstacle},
    task::{
        Cause, GateReport, GateVerdict, State,
        symptom::{Symptom, SymptomKind},
    },
    util::text::truncate,
};

use super::{
    earlier_limits::{has_earlier_limits, is_replaced},
    lost_nodes::lost_nodes,
    start_first, turns,
};
use crate::{
    intent::{DesiredJob, Verdict},
    plan::{
        Plan, PlannedStep,
        copies::{Cell, Copy},
        directory::Locations,
        freeze,
        settle::JobProgress,
        system,
    },
    view::StepId,
};

/// An update fails once this many nodes were lost soon after a task of the new version started on them. A
/// single loss may be a coincidence.
const MAX_LOST_NODES: u32 = 2;

/// A cause has a limited length, so a quote that comes before advice is cut to this.
const MAX_ADVISED_QUOTE_BYTES: usize = 160;

/// An open update, and all that its next step depends on.
struct StepInput<'a> {
    wanted: &'a DesiredJob,
    job: &'a Job,
    update: &'a Update,
    seen: &'a [Seen<'a>],
    cell: Cell<'a>,
    plan: &'a Plan,
}

/// One index of a job, as its node reports it.
struct Seen<'a> {
    index: u32,
    copy: Option<Copy<'a>>,
    /// Whether the change needs a restart, or the job file sets stages for all changes. Other changes are
    /// applied at once.
    needs_stages: bool,
    is_released: bool,
    /// Whether the task runs its desired version and is ready.
    is_ready: bool,
    /// Whether the task was ready for the whole watch period and its gate, if any, is within the threshold.
    is_watched: bool,
}

/// Limits the size of a ledger entry. Further finished runs follow in the next step.
const MAX_RUNS_PER_STEP: usize = 1_000;

/// What to do next for a job.
enum Next {
    Step(UpdateStep),
    /// Wait until this wall time, in milliseconds since 1970, unless a report changes something.
    At(u64),
    /// This index is next, but must wait for its turn. The deadline does not apply, and the release restarts it.
    Turn {
        index: u32,
        reason: Infeasible,
        until_ms: Option<u64>,
    },
    Nothing,
}

/// Whether the job may need a step although none of its tasks has changed.
pub(crate) fn has_steps(wanted: &DesiredJob) -> bool {
    let record = &wanted.record;
    let is_unproven =
        !wanted.passed && wanted.job.as_ref().is_ok_and(|job| job.kind.is_service() && job.count > 0);
    !record.stopped
        && (record.queued && !record.is_finished()
            || record.open_update().is_some()
            || is_unproven
            || record.asked.is_some() && !record.is_finished()
            || has_earlier_limits(wanted))
}

pub(crate) fn update_steps(
    jobs: &[JobProgress<'_>],
    node_changes: &system::Changes<'_>,
    cell: Cell<'_>,
    plan: &mut Plan,
) {
    for (wanted, nodes) in node_changes.values() {
        let id = StepId::Nodes { seq: wanted.record.nodes.seq + 1 };
        propose(wanted, id, UpdateStep::Nodes(nodes.clone()), cell, plan);
    }
    for now in jobs.iter().filter(|now| !now.finished.is_empty()) {
        if !node_changes.contains_key(&now.wanted.uid()) {
            let runs = now.finished.iter().copied().take(MAX_RUNS_PER_STEP).collect();
            propose(now.wanted, StepId::TasksFinished, UpdateStep::TasksFinished { runs }, cell, plan);
        }
    }
    for now in jobs {
        if let Some(step) = &now.gang_step {
            let id = StepId::GangAttempt(now.wanted.record.gang_attempt());
            propose(now.wanted, id, step.clone(), cell, plan);
        }
    }
    // Until all nodes have reported, tasks seem to be missing.
    if !cell.all_reported() {
        return;
    }
    let view = cell.view;
    for &JobProgress { wanted, locations, .. } in
        jobs.iter().filter(|now| now.finished.is_empty() && now.gang_step.is_none() && has_steps(now.wanted))
    {
        let (Ok(job), false) = (&wanted.job, node_changes.contains_key(&wanted.uid())) else { continue };
        if let Some(at) = freeze::served(cell, wanted, locations) {
            propose(wanted, StepId::Served { at }, UpdateStep::Served { at }, cell, plan);
            continue;
        }
        let update = wanted.record.open_update();
        let queued = update.filter(|update| update.state == UpdateState::Queued);
        if wanted.record.queued || queued.is_some() {
            if waits_for(cell, wanted).is_none() {
                let id = queued.map_or(StepId::WithoutUpdate, StepId::next_of);
                propose(wanted, id, UpdateStep::Begin, cell, plan);
            }
            continue;
        }
        if update.is_none() && has_earlier_limits(wanted) && is_replaced(view, wanted, locations) {
            let step = UpdateStep::Replaced { version: wanted.record.version };
            propose(wanted, StepId::WithoutUpdate, step, cell, plan);
            continue;
        }
        if !job.kind.is_service() || update.is_none() && wanted.passed {
            continue;
        }
        let look = |index| look(cell, wanted, locations, index);
        let mut present = locations.keys().map(|(index, ..)| *index);
        let (id, next) = match update {
            Some(update) => {
                let mut seen: Vec<Seen<'_>> = wanted.indexes().map(look).collect();
                skip_full_nodes(wanted, &mut seen, plan);
                let input = StepInput { wanted, job, update, seen: &seen, cell, plan };
                (StepId::next_of(update), next_step(&input))
            }
            // Do not wait for the whole watch period, so that a user who changes a version soon after its
            // start can still roll back to it.
            None if present.any(|index| wanted.verdict(index) == Verdict::Wanted && look(index).is_ready) => {
                let version = wanted.record.version;
                (StepId::WithoutUpdate, Next::Step(UpdateStep::Passed { version }))
            }
            None => continue,
        };
        match next {
            Next::Step(step) => propose(wanted, id, step, cell, plan),
            Next::At(ms) => plan.wake_at(ms),
            Next::Turn { index, reason, until_ms } => {
                plan.block(wanted.task(index), Obstacle::everywhere(reason));
                until_ms.into_iter().for_each(|ms| plan.wake_at(ms));
            }
            Next::Nothing => {}
        }
    }
}

/// Excludes the nodes that have no room for the old version from a system job's update. If no node has room,
/// one of them tries the new version.
fn skip_full_nodes(wanted: &DesiredJob, seen: &mut Vec<Seen<'_>>, plan: &Plan) {
    if wanted.is_system() && seen.iter().any(|task| task.copy.is_some() || task.is_released) {
        seen.retain(|task| task.is_released || !system::has_no_place(wanted, task.index, plan));
    }
}

fn propose(wanted: &DesiredJob, id: StepId, step: UpdateStep, cell: Cell<'_>, plan: &mut Plan) {
    if cell.intent.freeze.is_some() && wanted.record.step_waits_for_thaw(&step) {
        return;
    }
    let uid = wanted.uid();
    let view = cell.view;
    let sent = view.sent_steps.get(&uid);
    if sent.is_none_or(|sent| sent.id != id || sent.again_ms <= view.now_ms) {
        plan.steps.push(PlannedStep { uid, id, step });
    }
}

/// Returns what blocks a job with `after`: the first listed job that has failed, or else the first that is
/// not ready.
pub(crate) fn waits_for(cell: Cell<'_>, waiting: &DesiredJob) -> Option<Infeasible> {
    let job = waiting.job.as_ref().ok()?;
    let mut first = None;
    for name in &job.after {
        match cell.intent.awaited(waiting, name) {
            Err(_) if job.timing.after_failure == AfterFailure::Start => {}
            Err(why) => return Some(Infeasible::AfterFailed { why: why.to_string() }),
            Ok(other) if first.is_some() || other.is_some_and(|other| is_ready(cell, other)) => {}
            Ok(_) => first = Some(Infeasible::After { job: name.clone() }),
        }
    }
    first.or_else(|| updating_dependency(cell, waiting, job))
}

/// In a stack, a new version also waits for the updates of the jobs in its `depends_on` (PROTOCOL release-order).
fn updating_dependency(cell: Cell<'_>, waiting: &DesiredJob, job: &Job) -> Option<Infeasible> {
    job.task.container.stack.as_ref()?;
    let is_updating = |name: &&String| {
        let other = cell.intent.jobs.get(&waiting.key.sibling(name)).filter(|other| !other.record.stopped);
        // A job without tasks cannot complete its update, and a halted update waits for a person.
        let update =
            other.filter(|other| other.record.count() > 0).and_then(|other| other.record.open_update());
        update.is_some_and(|update| update.state != UpdateState::Halted)
    };
    job.task.container.depends_on.keys().find(is_updating).map(|name| Infeasible::After { job: name.clone() })
}

/// Whether a job named in an `after` is ready. A service must be fully running in its current version, and a
/// batch job must have succeeded.
fn is_ready(cell: Cell<'_>, other: &DesiredJob) -> bool {
    let Ok(job) = &other.job else { return false };
    if job.kind == Kind::Batch {
        return other.record.all_succeeded();
    }
    let is_empty = other.indexes().next().is_none();
    let settled =
        !other.record.stopped && !other.record.queued && (is_empty || other.record.open_update().is_none());
    let locations = cell.directory.locations(&other.key);
    settled
        && !(is_empty && other.is_system())
        && other.indexes().all(|index| {
            look(cell, other, locations, index).is_ready
                && cell
                    .newest(locations, other.task(index))
                    .is_some_and(|copy| copy.serves() || other.stays_finished(copy.report))
        })
}

fn look<'a>(cell: Cell<'a>, wanted: &DesiredJob, locations: &Locations, index: u32) -> Seen<'a> {
    let newest = cell.newest(locations, wanted.task(index));
    let is_lost =
        |copy: &Copy<'_>| copy.report.machine_lost && wanted.knows_loss(copy.id, copy.report).is_some();
    // A task that has finished has done all that its version can show.
    let is_finished = newest.is_some_and(|copy| wanted.stays_finished(copy.report));
    let copy =
        newest.filter(|copy| is_finished || !copy.has_ended() && !copy.is_stopping() && !is_lost(copy));
    let checked = wanted.template(index).is_some_and(|task| task.is_checked());
    // A report can still contain a failed successor, so only a successor on trial counts.
    let is_current = |copy: &Copy<'_>| {
        wanted.change(copy.report.version, index) == Change::None && start_first::on_trial(copy).is_none()
    };
    let is_ready = is_finished || copy.is_some_and(|copy| is_current(&copy) && copy.is_settled(checked));
    let passes_gate =
        |copy: &Copy<'_>| copy.report.gate.as_ref().is_none_or(|gate| gate.verdict == GateVerdict::Within);
    let is_watched = |copy: &Copy<'_>| copy.report.watched && passes_gate(copy);
    Seen {
        index,
        copy,
        needs_stages: wanted.needs_stages(index),
        is_released: wanted.record.open_update().is_none_or(|update| update.released.contains(&index)),
        is_ready,
        is_watched: is_finished || is_ready && copy.is_some_and(|copy| is_watched(&copy)),
    }
}

fn next_step(input: &StepInput<'_>) -> Next {
    let StepInput { wanted, job, update, seen, cell, plan } = *input;
    // A job that was scaled to 0 cannot test the new version, so its update waits until it has tasks again.
    if update.state != UpdateState::Moving || seen.is_empty() {
        return Next::Nothing;
    }
    // This comes before the failures, because a rollback must know whether the data may have been converted.
    let is_recorded = wanted.record.ready_version == Some(update.to);
    if update.may_convert_data && !is_recorded && seen.iter().any(|task| task.is_released && task.is_ready) {
        return Next::Step(UpdateStep::Ready);
    }
    let view = cell.view;
    let give_up = |index: Option<u32>, reason: UpdateCause| {
        Next::Step(match job.update.rollback {
            true => UpdateStep::GoBack { reason, index },
            false => UpdateStep::Halt { reason, index },
        })
    };
    let failed = failed_tasks(input);
    // A version of which no task works must not pass, however many failures the job allows.
    let allowed_failures = (job.update.failures as usize).min(seen.len() - 1);
    if failed.len() > allowed_failures
        && let Some((index, reason)) = failed.iter().next()
    {
        return give_up(Some(*index), reason.clone());
    }
    let lost = lost_nodes(wanted, update, cell);
    if !lost.is_empty() {
        return Next::Step(UpdateStep::LostNodes { nodes: lost });
    }
    if update.losses >= MAX_LOST_NODES {
        let name = |id: &NodeId| view.nodes.get(id).map_or_else(|| format!("{id}"), |node| node.name.clone());
        let nodes = update.lost_nodes.keys().map(name).collect();
        return give_up(None, UpdateCause::NodesLost { nodes });
    }
    let gate = unmet_proxy_gate(input);
    if let Some(gate) = gate.as_ref().filter(|gate| gate.verdict == GateVerdict::Failed) {
        return give_up(None, UpdateCause::ProxyGateFailed { why: gate.text.clone() });
    }
    let stage = job.update.stages.get(update.stage as usize);
    let ends_ms = match stage {
        Some(Stage::Approve) => return Next::Nothing,
        Some(Stage::Wait(ms)) => match update.progress_ms.saturating_add(*ms) {
            ends_ms if view.wall_ms < ends_ms => return Next::At(ends_ms),
            ends_ms if gate.is_some() => ends_ms.saturating_add(job.update.deadline_ms),
            _ => return Next::Step(UpdateStep::NextStage),
        },
        Some(Stage::Tasks(_) | Stage::Label { .. }) | None => {
            update.progress_ms.saturating_add(job.update.deadline_ms)
        }
    };
    if !matches!(stage, Some(Stage::Wait(_)))
        && let Some(step) = stage_step(input, &failed)
        && !gate.as_ref().is_some_and(|gate| holds_back(gate, &step))
    {
        return in_turn(input, step);
    }
    if view.wall_ms < ends_ms {
        return Next::At(ends_ms);
    }
    let open = seen.iter().find(|task| task.is_released && !task.is_watched);
    let open = open.or_else(|| seen.iter().find(|task| task.copy.is_none()));
    if let (None, Some(gate)) = (open, gate) {
        let deadline = format_duration(job.update.deadline_ms);
        return give_up(
            None,
            UpdateCause::ProxyGateFailed { why: format!("after {deadline}, {}", gate.text) },
        );
    }
    let task = open.map(|task| waiting_reason(wanted, task, plan));
    let cause = UpdateCause::NoProgress { deadline_ms: job.update.deadline_ms, task };
    give_up(open.map(|task| task.index), cause)
}

/// Holds back the release of serving tasks while another member is down, or while `update.delay` has not passed.
fn in_turn(&StepInput { wanted, job, seen, cell, plan, .. }: &StepInput<'_>, step: UpdateStep) -> Next {
    let UpdateStep::Release { indexes, withdrawn } = &step else { return Next::Step(step) };
    let serving: BTreeSet<u32> = seen
        .iter()
        .filter(|task| indexes.contains(&task.index) && task.needs_stages && serves(task))
        .map(|task| task.index)
        .collect();
    let Some(&index) = serving.first() else { return Next::Step(step) };
    let until_ms = turns::pause_ends_ms(cell, wanted);
    let pause = until_ms.map(|_| Infeasible::UpdateDelay { delay_ms: job.update.delay_ms });
    let Some(reason) = turns::awaited_member(cell, wanted, plan).or(pause) else { return Next::Step(step) };
    let down = indexes - &serving;
    match down.is_empty() {
        true => Next::Turn { index, reason, until_ms },
        false => Next::Step(UpdateStep::Release { indexes: down, withdrawn: withdrawn.clone() }),
    }
}

fn serves(task: &Seen<'_>) -> bool {
    task.copy.is_some_and(|copy| copy.serves())
}

/// Returns the report of the gate on the proxy's metrics, unless that gate is met or does not apply.
fn unmet_proxy_gate(input: &StepInput<'_>) -> Option<GateReport> {
    let view = input.cell.view;
    if view.skips_proxy_gates || input.wanted.proxy_gate().is_none() {
        return None;
    }
    let unread =
        || GateReport { text: "the proxy's metrics were not read yet".into(), ..GateReport::default() };
    let report = view.proxy_gate(input.wanted.uid(), input.update).cloned().unwrap_or_else(unread);
    (report.verdict != GateVerdict::Within).then_some(report)
}

/// An unmet gate keeps the stage open. While a limit is exceeded, no further task gets the new version either.
fn holds_back(gate: &GateReport, step: &UpdateStep) -> bool {
    match step {
        UpdateStep::NextStage | UpdateStep::Finish => true,
        UpdateStep::Release { indexes, .. } => gate.verdict == GateVerdict::Above && !indexes.is_empty(),
        _ => false,
    }
}

/// Advances within the current stage or to the next one. Returns `None` while the update is waiting for
/// tasks.
fn stage_step(input: &StepInput<'_>, failed: &BTreeMap<u32, UpdateCause>) -> Option<UpdateStep> {
    let StepInput { wanted, job, update, seen, plan, .. } = *input;
    // The job may tolerate some failed tasks. The update does not wait for them, and since they prove
    // nothing, other tasks take their places in the stage.
    let has_failed = |task: &Seen<'_>| failed.contains_key(&task.index);
    let release = |indexes: BTreeSet<u32>| UpdateStep::Release { indexes, withdrawn: BTreeSet::new() };
    let simple: BTreeSet<u32> =
        seen.iter().filter(|task| !task.needs_stages && !task.is_released).map(|task| task.index).collect();
    if !simple.is_empty() {
        return Some(release(simple));
    }
    let stage = job.update.stages.get(update.stage as usize);
    let on_label = |task: &&Seen<'_>| match stage {
        Some(Stage::Label { label, value, .. }) => {
            task.copy.is_some_and(|copy| copy.node.has_label(label, value))
        }
        _ => true,
    };
    let staged = || seen.iter().filter(|task| task.needs_stages);
    let concerned: Vec<&Seen<'_>> = staged().filter(on_label).collect();
    // Withdraw an index if no node with the stage's label has room for it, or if its copy was lost before the
    // new version had passed. It comes back with the old version, and another index takes its place in the
    // stage. An index that may have converted its data stays released (PROTOCOL no-downgrade).
    let outside = |task: &&Seen<'_>| {
        let pending = plan.pending.get(&wanted.task(task.index));
        let returns = |why: &Obstacle| matches!(why.reason, Infeasible::OtherStage | Infeasible::Untried);
        task.is_released
            && !update.may_convert_data
            && task.copy.is_none()
            && pending.is_some_and(|pending| pending.obstacles.iter().any(returns))
    };
    // Several members can be released at the same moment. Those that did not get the turn wait for another release, so
    // that their deadlines do not run.
    let has_lost_turn = |task: &&Seen<'_>| {
        task.is_released
            && task.copy.is_some_and(|copy| copy.report.version != update.to)
            && plan.obstacles_of(wanted.task(task.index)).iter().any(|why| why.reason.is_turn())
            && turns::awaited_member(input.cell, wanted, plan).is_some()
    };
    let withdrawn: BTreeSet<u32> =
        staged().filter(|task| outside(task) || has_lost_turn(task)).map(|task| task.index).collect();
    if !withdrawn.is_empty() {
        return Some(UpdateStep::Release { indexes: BTreeSet::new(), withdrawn });
    }
    if let (Some(stage @ Stage::Label { .. }), true) = (stage, concerned.is_empty()) {
        // The stage's only task may be moving.
        let moving = staged().any(|task| task.is_released && task.copy.is_none());
        let name = wanted.key.name.clone();
        let reason = UpdateCause::EmptyStage { name, stage: stage.to_string(), number: update.stage + 1 };
        return (!moving).then_some(UpdateStep::Halt { reason, index: None });
    }
    let wanted_tasks = match stage {
        Some(Stage::Tasks(share)) => share.of(job.count) as usize,
        Some(Stage::Label { most: Some(most), .. }) => *most as usize,
        _ => usize::MAX,
    };
    let released = || concerned.iter().filter(|task| task.is_released && !has_failed(task));
    let is_first = update.stage == 0 && stage.is_some();
    let tried = staged().any(|task| task.is_released && task.is_watched);
    // In the first stage, a task without a copy starts with the old version, so it cannot test the new one.
    // The stage stops waiting for it once another task has tested the new version.
    let can_try =
        |task: &Seen<'_>| task.copy.is_some() || !is_first || system::has_no_place(wanted, task.index, plan);
    let left = concerned.iter().filter(|task| !task.is_released && (can_try(task) || !tried));
    let left: Vec<&&Seen<'_>> = left.collect();
    if released().count() >= wanted_tasks || left.is_empty() {
        let mut released = staged().filter(|task| task.is_released);
        let complete = released.all(|task| task.is_watched || has_failed(task));
        // In-place changes must have been applied too.
        let complete =
            complete && (stage.is_some() || seen.iter().all(|task| task.is_ready || has_failed(task)));
        let next = if stage.is_some() { UpdateStep::NextStage } else { UpdateStep::Finish };
        return complete.then_some(next);
    }
    let limit = if is_first && !tried { 1 } else { job.disruption_limit() as usize };
    let open = staged().filter(|task| task.is_released && !has_failed(task));
    let open = open.filter(|task| if is_first { !task.is_watched } else { !task.is_ready }).count();
    let more = limit.saturating_sub(open).min(wanted_tasks - released().count());
    let mut next: Vec<&&Seen<'_>> = left.into_iter().filter(|task| can_try(task)).collect();
    // Prefer tasks that are down anyway.
    next.sort_by_key(|task| (is_up(task), task.index));
    let indexes: BTreeSet<u32> = next.into_iter().take(more).map(|task| task.index).collect();
    (!indexes.is_empty()).then(|| release(indexes))
}

fn is_up(task: &Seen<'_>) -> bool {
    task.copy.is_some_and(|copy| copy.report.state == State::Running && copy.report.healthy != Some(false))
}

/// Returns the released indexes that have failed in the new version, with the reasons. Failures before the
/// last requested restart are ignored.
fn failed_tasks(
    &StepInput { wanted, job, update, seen, cell, .. }: &StepInput<'_>,
) -> BTreeMap<u32, UpdateCause> {
    // While a service of a stack is down, a failed check is enough (PROTOCOL quick-rollback).
    let is_urgent = cell.intent.has_releases
        && job.task.container.stack.is_some()
        && !wanted.may_convert_until_deadline()
        && !seen.iter().any(serves);
    let failed = |task: &Seen<'_>| -> Option<UpdateCause> {
        let key = wanted.task(task.index);
        let name = &wanted.key.name;
        let cause = |times: u32, why: &str, symptom: Option<Box<Symptom>>| UpdateCause::TaskFailed {
            name: name.clone(),
            index: key.index,
            times,
            why: why.into(),
            symptom: if cell.intent.has_releases { symptom } else { without_output(symptom) },
        };
        let restart_at = wanted.restart_at(task.index);
        let retries = job.update.retries;
        let is_new = |version, restarted| version == update.to && restarted >= restart_at;
        // The task may have moved since.
        let nodes = cell.directory.failures.get(key.uid).filter_map(|id| cell.view.nodes.get(&id));
        let records = nodes.filter_map(|node| node.info.as_ref()).flat_map(|info| &info.failures);
        let mut records = records.filter(|record| {
            record.key == key && is_new(record.version, record.restart_at) && !record.reclaimed
        });
        if let Some(record) =
            records.find(|record| record.everywhere || !record.external && record.count > retries)
        {
            return Some(cause(record.count, &record.reason, record.symptom.clone()));
        }
        let copy = task.copy?;
        let refused = copy.node.needs_restart(key, update.to, restart_at);
        if let Some(refused) = refused.filter(|refused| refused.failed) {
            return Some(cause(1, &refused.why, None));
        }
        let report = copy.report;
        if wanted.has_exited_instead_of_serving(report) {
            let why = match crate::intent::failed_exit(report) {
                Some(exit) => exit.to_string(),
                None => "exited with code 0, but it replaces a server and must keep running".to_owned(),
            };
            return Some(cause(1, &why, Some(Symptom::new(SymptomKind::Crash, &why))));
        }
        if let Some(next) = report.successor.as_ref().filter(|next| is_new(next.version, next.restart_at))
            && next.failures > retries
        {
            return Some(cause(
                next.failures,
                next.reason.as_deref().unwrap_or("it ended"),
                next.symptom.clone(),
            ));
        }
        if let Some(gate) = report.gate.as_ref().filter(|gate| gate.verdict == GateVerdict::Failed)
            && is_new(report.version, report.restart_at)
        {
            return Some(cause(1, &gate.text, None));
        }
        let tries = report.failures;
        let was_killed = tries > 0 && report.exit.as_ref().is_some_and(|exit| exit.cause == Cause::Unhealthy);
        // A task that was changed in place may have been failing before the update.
        let has_failed_check = wanted.update_change(task.index) == Some(Change::Restart)
            && (report.healthy == Some(false) || was_killed && report.state != State::Running);
        (is_new(report.version, report.restart_at) && (tries > retries || is_urgent && has_failed_check))
            .then(|| cause(tries, report.reason.as_deref().unwrap_or("it ended"), report.symptom.clone()))
    };
    seen.iter().filter(|task| task.is_released).filter_map(|task| Some((task.index, failed(task)?))).collect()
}

/// Describes what a task of the new version is waiting for.
fn waiting_reason(wanted: &DesiredJob, task: &Seen<'_>, plan: &Plan) -> StuckTask {
    let reason = plan.obstacles_of(wanted.task(task.index)).first().map(Obstacle::text);
    let report = task.copy.map(|copy| copy.report);
    let successor = task.copy.as_ref().and_then(start_first::on_trial);
    let symptom = match successor {
        _ if reason.is_some() => None,
        Some(next) => next.symptom.clone(),
        None => report.and_then(|report| report.symptom.clone()),
    };
    let reason = reason.or_else(|| successor?.reason.clone());
    let reason = reason.or_else(|| report.and_then(|report| report.reason.clone()));
    // A gate has no value until its task is ready.
    let gate = report.and_then(|report| report.gate.as_ref()).filter(|_| task.is_ready);
    let reason = reason.or_else(|| gate.map(|gate| gate.text.clone()));
    let has_waited_for_conversion =
        wanted.may_convert_until_deadline() && report.is_some_and(|report| report.healthy == Some(false));
    let reason = if has_waited_for_conversion { Some(with_conversion_advice(reason)) } else { reason };
    StuckTask { name: wanted.key.name.clone(), index: task.index, reason, symptom: without_output(symptom) }
}

/// Removes the output of a check, which the ledger of an older version would not store.
fn without_output(mut symptom: Option<Box<Symptom>>) -> Option<Box<Symptom>> {
    if let Some(symptom) = &mut symptom {
        symptom.set_output(None);
    }
    symptom
}

fn with_conversion_advice(reason: Option<String>) -> String {
    let reason = truncate(reason.unwrap_or_else(|| "its check fails".into()), MAX_ADVISED_QUOTE_BYTES);
    format!(
        "{reason}; covey waited because the new image may have been converting its data; \
         `start_period` (`start` in a job file) sets how long that may take"
    )
}
