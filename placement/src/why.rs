//! Explains why a task is not running, and finds the cheapest changes that would make it run.
//!
//! A fix is a command that needs no file. A fix for pending tasks is suggested only if a forecast shows that
//! all of them would then run. `Remedy::cost` defines the cost of each change.

mod cuts;
mod fixes;
mod memory;
mod queue;
mod quota;
mod relief;
mod remedy;
mod room;
mod search;

use std::{
    cell::OnceCell,
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

use ledger::{Command, JobRecord, UpdateState, stacks::dependencies};
use model::{
    fix::{CellVerb, JobVerb},
    ids::{JobKey, NodeId},
    job::{Band, Template, document::items, eligibility::TAINT, update::Stage},
    obstacle::{FrozenStep, Infeasible, Obstacle, format_amount},
    preemption::may_preempt,
    resources::{CPU, MEMORY, Resources},
    sizing::Shortfall,
    task::{Cause, Report, State},
    util::{open_enum::OpenEnum, text::list},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::{cuts::unit, fixes::Question, room::holders};
use crate::{
    feasible::Obstacles,
    forecast::{Forecast, HasTime},
    intent::{DesiredJob, Verdict, failed_exit},
    plan::{Plan, plan},
    view::{NodeStatus, NodeView, View},
};

pub use model::fix::Fix;

pub use self::{cuts::exact_amount, memory::LimitKill, relief::Outgrown};

/// Maximum number of distinct obstacle sets for which one query computes fixes.
const MAX_TRIED: usize = 4;
/// Once the explanations reach this size, the remaining waiting tasks are not explained.
const MAX_TEXT_BYTES: usize = 1 << 20;
/// A task that has run this long since an OOM kill counts as recovered.
const RECOVERED_AFTER_MS: u64 = 24 * 3_600_000;

/// A task to explain.
#[derive(Debug, Clone, Copy)]
pub struct AskedTask<'a> {
    pub index: u32,
    /// The task's last node and report. The view no longer has them once a batch task has failed.
    pub node: Option<NodeId>,
    pub last_report: Option<&'a Report>,
}

impl AskedTask<'_> {
    /// A task that is explained from the view alone.
    pub fn new(index: u32) -> Self {
        AskedTask { index, node: None, last_report: None }
    }
}

/// The response to `covey why`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Why {
    /// What prevents the task from running. Empty if nothing does.
    pub obstacles: Vec<Obstacle>,
    /// The suggested fixes, cheapest first.
    pub fixes: Vec<Fix>,
    /// Whether the search timed out, so that there may be more fixes.
    pub timed_out: bool,
}

/// Explains one index or the whole job. Jobs of `asker` are shown without their owner.
pub fn why(cell: &Forecast, job: &JobKey, index: Option<u32>, asker: &str) -> Why {
    let Some(case) = Case::new(cell, job, asker, &|| true) else { return Why::default() };
    let indexes = index.map_or(0..case.wanted.record.count(), |index| index..index.saturating_add(1));
    let (obstacles, stuck) = case.obstacles(indexes);
    case.explain(obstacles, stuck, index.is_none())
}

/// Explains each index separately. A job may have many indexes, so they share a single plan, and fixes are
/// computed only for the first few distinct sets of obstacles and then reused. `whole` adds fixes that
/// concern the whole job.
pub fn why_each<'t>(
    cell: &Forecast,
    job: &JobKey,
    tasks: impl IntoIterator<Item = AskedTask<'t>>,
    whole: bool,
    asker: &str,
    has_time: HasTime<'_>,
) -> Vec<Why> {
    let Some(mut case) = Case::new(cell, job, asker, has_time) else {
        return tasks.into_iter().map(|_| Why::default()).collect();
    };
    let mut indexes = Vec::new();
    for task in tasks {
        indexes.push(task.index);
        if let Some(last) = task.node.zip(task.last_report) {
            case.last_reports.insert(task.index, last);
        }
    }
    let mut tried: Vec<Why> = Vec::new();
    let mut explain = |index: u32| {
        let (obstacles, stuck) = case.obstacles(index..index.saturating_add(1));
        if let Some(same) = tried.iter().find(|why| why.obstacles == obstacles) {
            let mut why = same.clone();
            // A restart concerns that index only.
            why.fixes.retain(|fix| !fix.is_restart());
            return why;
        }
        if obstacles.is_empty() || tried.len() == MAX_TRIED {
            return Why { obstacles, ..Why::default() };
        }
        let why = case.explain(obstacles, stuck, whole);
        tried.push(why.clone());
        why
    };
    let mut bytes = 0;
    let mut each = |index: u32| {
        let key = case.wanted.task(index);
        if bytes > MAX_TEXT_BYTES && !case.now.obstacles_of(key).is_empty() {
            let text = format!("the response is too long; use `covey why {}/INDEX`", case.name);
            return Why {
                obstacles: Vec::from([Obstacle::everywhere(Infeasible::Job(text))]),
                ..Why::default()
            };
        }
        let why = explain(index);
        bytes += why.obstacles.iter().map(|one| one.text().len() + one.nodes.concat().len()).sum::<usize>();
        bytes += why.fixes.iter().map(|fix| fix.command.len() + fix.text.len()).sum::<usize>();
        why
    };
    // Handle pending tasks first, because a failing task rarely has a fix.
    let mut order: Vec<(usize, u32)> = indexes.into_iter().enumerate().collect();
    order.sort_by_cached_key(|(_, index)| !case.now.pending.contains_key(&case.wanted.task(*index)));
    let mut all: Vec<(usize, Why)> = order.into_iter().map(|(at, index)| (at, each(index))).collect();
    all.sort_unstable_by_key(|(at, _)| *at);
    all.into_iter().map(|(_, why)| why).collect()
}

/// What the explanations of all indexes of a job share.
struct Case<'a> {
    cell: &'a Forecast,
    wanted: &'a DesiredJob,
    asker: &'a str,
    name: String,
    now: Plan,
    /// The job's place in the queue, and the room that is reserved for it.
    standing: Vec<Obstacle>,
    /// The newest copy of each index, with its node.
    copies: BTreeMap<u32, (NodeId, &'a Report)>,
    /// What the caller remembers of tasks that may have left the view.
    last_reports: BTreeMap<u32, (NodeId, &'a Report)>,
    /// The cell's steady state and its plan, computed on demand. The value is `None` if that timed out.
    rest: OnceCell<Option<(Forecast, Plan)>>,
    has_time: HasTime<'a>,
}

impl<'a> Case<'a> {
    fn new(cell: &'a Forecast, job: &JobKey, asker: &'a str, has_time: HasTime<'a>) -> Option<Case<'a>> {
        let wanted = cell.intent.jobs.get(job)?;
        let mut copies = Vec::new();
        for (id, node) in cell.view.nodes.iter().filter(|(_, node)| node.status != NodeStatus::Gone) {
            let own = node.tasks.range(wanted.task(0)..=wanted.task(u32::MAX));
            copies.extend(own.map(|(key, copy)| (key.index, (*id, copy))));
        }
        copies.sort_by_key(|(_, (_, copy))| copy.generation);
        let name = short_name(job, asker);
        let now = plan(&cell.intent, &cell.view);
        let copies = copies.into_iter().collect();
        Some(Case {
            cell,
            wanted,
            asker,
            name,
            standing: queue::standing(&cell.intent, &now, wanted),
            now,
            copies,
            last_reports: BTreeMap::new(),
            rest: OnceCell::new(),
            has_time,
        })
    }

    /// Returns the OOM kill that has made an index fail, restart or lose processes.
    fn limit_kill(&self, index: u32) -> Option<LimitKill<'a>> {
        let view = &self.cell.view;
        let copy = self.copies.get(&index).copied();
        if let Some(done) = self.wanted.record.finished.get(&index) {
            let last = copy.or(self.last_reports.get(&index).copied());
            return (done.exit.cause == Cause::OomLimit).then(|| {
                last.and_then(|(node, report)| LimitKill::of(report, node, view))
                    .unwrap_or_else(|| LimitKill::without_report(&self.wanted.key, index, view))
            });
        }
        let (node, report) = copy?;
        let has_recovered =
            report.oom_kills.is_none() && view.wall_ms.saturating_sub(report.since_ms) > RECOVERED_AFTER_MS;
        LimitKill::of(report, node, view).filter(|_| !has_recovered)
    }

    /// Whether the task's last run was killed a short while ago because its node ran out of memory.
    fn was_killed_by_node(&self, copy: &Report) -> bool {
        copy.exit.as_ref().is_some_and(|exit| exit.cause == Cause::OomHost)
            && self.cell.view.wall_ms.saturating_sub(copy.since_ms) <= RECOVERED_AFTER_MS
    }

    /// Names the memory limit at which the last run of an index was killed.
    fn kill_obstacle(&self, index: u32) -> Option<Obstacle> {
        let limit = format_amount(MEMORY, self.limit_kill(index)?.limit_bytes?);
        let text = format!("its last run was killed at its memory limit of {limit}");
        Some(Obstacle::everywhere(Infeasible::Job(text)))
    }

    /// The obstacles of these indexes, and the first index that has one of its own.
    fn obstacles(&self, indexes: Range<u32>) -> (Vec<Obstacle>, Option<u32>) {
        let mut all = Obstacles::default();
        job_obstacle(self.wanted).into_iter().for_each(|reason| all.add(reason, None));
        if self.cell.intent.freeze.is_some() && self.wanted.record.update_waits_for_thaw() {
            all.add(Infeasible::Frozen(FrozenStep::Update), None);
        }
        let mut stuck = None;
        for index in indexes {
            let reasons = index_obstacles(self, index);
            if !reasons.is_empty() {
                stuck.get_or_insert(index);
            }
            reasons.into_iter().for_each(|obstacle| all.merge(obstacle));
        }
        (all.into_list(), stuck)
    }

    fn explain(&self, obstacles: Vec<Obstacle>, index: Option<u32>, whole: bool) -> Why {
        let Case { wanted, asker, has_time, .. } = *self;
        let rest = self.rest.get_or_init(|| {
            let mut cell = self.cell.clone();
            cell.settle(has_time, |_| ()).map(|rest| (cell, rest))
        });
        let mut fixes = Vec::new();
        if let Some((cell, rest)) = rest {
            let question = Question { cell, rest, wanted, asker, index, whole, has_time };
            fixes.extend(fixes::fixes(&question));
            fixes.extend(freeze_fixes(&question, &obstacles));
            let kill = index.and_then(|index| self.limit_kill(index));
            if let Some(more_memory) = kill.and_then(|kill| question.more_memory(kill)) {
                // A plain restart would end at the same limit.
                fixes.retain(|fix| !fix.is_restart());
                fixes.push(more_memory);
            }
        }
        if let Some((node, copy)) = index.and_then(|index| self.copies.get(&index)) {
            fixes.extend(quota::cover_shortfall(&self.cell.ledger, wanted, copy));
            let was_killed = self.was_killed_by_node(copy);
            let outgrown =
                Outgrown::of(&self.cell.intent, &self.cell.view, *node).filter(|_| copy.band.is_prod());
            if outgrown.is_some_and(|outgrown| !outgrown.can_leave(copy)) {
                let lost_processes = copy.oom_kills.is_some_and(|kills| kills.cause == Cause::OomHost);
                let suffers =
                    was_killed || lost_processes || copy.sizing.shortfall == Some(Shortfall::NodeFull);
                fixes.extend(
                    outgrown.filter(|_| suffers).map(|outgrown| outgrown.fix(&wanted.key.owner, asker)),
                );
            } else if was_killed {
                // A higher request helps only a task that can get it somewhere.
                fixes.extend(memory::raise_request(wanted, copy));
            }
        }
        // An open operation would refuse the commands.
        let start = Command::Restart { job: wanted.key.clone(), index: None };
        if self.cell.ledger.check_no_operation(&start).is_err() {
            fixes.clear();
        }
        fixes.sort_by_key(|fix| fix.cost);
        let fixes = fixes.into_iter().map(|fix| fix.for_user(asker)).collect();
        Why { obstacles, fixes, timed_out: !has_time() }
    }
}

/// Returns a job's name as the requesting user would write it.
fn short_name(job: &JobKey, asker: &str) -> String {
    if job.owner == asker { job.name.clone() } else { job.to_string() }
}

/// Returns the dotted path from which an index gets a `[task]` key. This is in its `[[override]]` if that sets the
/// key.
fn task_key(record: &JobRecord, index: Option<u32>, key: &str) -> String {
    let has_it = |table: &Value| {
        table["index"].as_array().is_some_and(|indexes| indexes.contains(&json!(index)))
            && key.split('.').try_fold(table, |outer, step| outer.get(step)).is_some()
    };
    let at = items(&record.document, "override").position(has_it);
    at.map_or(format!("task.{key}"), |at| format!("override.{at}.{key}"))
}

/// Finds the largest number for which `holds` is true, by bisection. It is assumed to be true at the start of
/// the range.
pub(crate) fn largest(range: RangeInclusive<u64>, mut holds: impl FnMut(u64) -> bool) -> u64 {
    let (mut low, mut high) = range.into_inner();
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if holds(middle) { low = middle } else { high = middle - 1 }
    }
    low
}

/// The obstacle that applies to every index of the job.
fn job_obstacle(wanted: &DesiredJob) -> Option<Infeasible> {
    Some(Infeasible::Job(match &wanted.job {
        _ if wanted.record.stopped => "the job was stopped".into(),
        Err(text) => format!("its document cannot be read: {text}"),
        Ok(job) if job.count > 0 => return None,
        Ok(_) if wanted.is_system() => "no node fits the current version of the job".into(),
        Ok(_) => "the job has a count of 0".into(),
    }))
}

/// The obstacles of one index.
fn index_obstacles(case: &Case<'_>, index: u32) -> Vec<Obstacle> {
    let Case { wanted, now, name, .. } = case;
    let everywhere = |text: String| Vec::from([Obstacle::everywhere(Infeasible::Job(text))]);
    let key = wanted.task(index);
    let copy = case
        .copies
        .get(&index)
        .and_then(|(id, copy)| Some((case.cell.view.nodes.get(id)?.name.as_str(), *copy)));
    match wanted.verdict(index) {
        // A success is no obstacle.
        Verdict::Finished if wanted.record.has_succeeded(index) => return Vec::new(),
        Verdict::Finished if matches!(wanted.record.failure, Some(ledger::BatchFailure::Gang { .. })) => {
            let mut obstacles = everywhere(wanted.record.failure_text().unwrap_or_default());
            obstacles.extend(case.kill_obstacle(index));
            return obstacles;
        }
        Verdict::Finished => {
            let exit =
                wanted.record.finished.get(&index).map_or(String::new(), |done| format!(": {}", done.exit));
            let mut obstacles = everywhere(format!("index {index} has failed{exit}"));
            obstacles.extend(case.kill_obstacle(index));
            return obstacles;
        }
        Verdict::Unwanted(_) if wanted.record.stopped || wanted.record.nodes.is_inactive(index) => {
            return Vec::new();
        }
        Verdict::Unwanted(_) if index >= wanted.record.count() => {
            return everywhere(format!(
                "the job has a count of {}, so there is no index {index}",
                wanted.record.count()
            ));
        }
        Verdict::Unwanted(_) if wanted.record.held_indexes.contains(&index) => {
            return everywhere(format!("index {index} is stopped until its volumes are restored"));
        }
        Verdict::Unwanted(_) => return everywhere(format!("index {index} was stopped by a user")),
        Verdict::Unmanaged(_) => return Vec::new(),
        Verdict::Wanted => {}
    }
    let mut obstacles = match now.pending.get(&key) {
        Some(pending) => pending.obstacles.to_vec(),
        None => copy.and_then(|(node, copy)| health_obstacle(wanted, node, copy, name)).into_iter().collect(),
    };
    if now.pending.lacks_place(&key) {
        obstacles.extend(case.standing.iter().cloned());
    }
    if copy.is_some_and(|(_, copy)| memory::last_run_was_killed(copy)) {
        obstacles.extend(case.kill_obstacle(index));
    }
    if let Some((node, _)) =
        copy.filter(|(_, copy)| copy.state == State::Running && case.was_killed_by_node(copy))
    {
        let text = "its last run was killed because the node ran out of memory";
        obstacles.push(Obstacle::on(Infeasible::Unhealthy(text.into()), node));
    }
    obstacles.extend(copy.and_then(|(node, copy)| shortfall_obstacle(node, copy)));
    if let Some(stuck) = now.blocked.get(&key) {
        obstacles.extend(stuck.iter().cloned());
    }
    obstacles.extend(copy.and_then(|(node, copy)| unready_successor(wanted, node, copy, name)));
    obstacles.extend(waiting_update(wanted).map(|text| Obstacle::everywhere(Infeasible::Job(text))));
    obstacles
}

/// Returns why the open update is not proceeding by itself, or `None` if it is or there is no open update.
fn waiting_update(wanted: &DesiredJob) -> Option<String> {
    let update = wanted.record.open_update()?;
    let number = update.to.number;
    let stages = wanted.job.as_ref().map_or(&[][..], |job| &job.update.stages);
    match update.state {
        UpdateState::Halted => {
            let reason = update.reason_text().map_or(String::new(), |reason| format!(": {reason}"));
            Some(format!("the update to version {number} has stopped{reason}"))
        }
        UpdateState::Queued => {
            let after = Vec::from_iter(dependencies(&wanted.record));
            let verb = if after.len() == 1 { "is" } else { "are" };
            Some(format!("the update to version {number} waits until {} {verb} ready", list(&after)))
        }
        UpdateState::Paused => Some(format!("the update to version {number} is paused")),
        UpdateState::Moving if stages.get(update.stage as usize) == Some(&Stage::Approve) => {
            Some(format!("the update to version {number} waits for an approval"))
        }
        _ => None,
    }
}

/// The obstacle of a copy that stays because no successor becomes ready.
fn unready_successor(wanted: &DesiredJob, node: &str, copy: &Report, name: &str) -> Option<Obstacle> {
    let next = copy.successor.as_ref().filter(|next| next.version == wanted.version(copy.key.index))?;
    let reason = next.reason.as_ref().map_or(String::new(), |reason| format!(": {reason}"));
    let state = match next.failures {
        0 => format!("is not ready yet{reason}"),
        _ => format!(
            "has failed{reason} (`covey logs --previous {name}/{}` shows its last output)",
            copy.key.index
        ),
    };
    let text = format!("its successor in version {} {state}", next.version.number);
    Some(Obstacle::on(Infeasible::Unhealthy(text), node))
}

/// The obstacle of a running copy whose automatic request stays below its recommendation.
fn shortfall_obstacle(node: &str, copy: &Report) -> Option<Obstacle> {
    let reason = match copy.sizing.shortfall.filter(|_| copy.state == State::Running)? {
        Shortfall::NodeFull => {
            "the node is full (`covey report top` shows what its tasks request)".to_string()
        }
        Shortfall::Quota => format!("the {} quota of {} is used up", copy.band, copy.job.owner),
    };
    let text = format!("its request cannot grow with its usage: {reason}");
    Some(Obstacle::on(Infeasible::Unhealthy(text), node))
}

/// The obstacle of a copy that is on a node and is not healthy.
fn health_obstacle(wanted: &DesiredJob, node: &str, copy: &Report, name: &str) -> Option<Obstacle> {
    let checked = wanted.template(copy.key.index).is_some_and(Template::is_checked);
    let mut text = match (copy.state.with_sleep(copy.sleep), copy.healthy) {
        _ if wanted.stays_finished(copy) && failed_exit(copy).is_none() => return None,
        (State::Sleeping, _) => return None,
        (State::Running, Some(false)) => "it is running, but not healthy".to_string(),
        (State::Running, None) if checked => "it is running, but its health is not known yet".to_string(),
        (State::Running, _) => {
            let kills = copy.oom_kills.filter(|kills| kills.may_recur(&copy.limit()))?;
            // The number is left out, so that tasks with the same obstacle are shown together.
            let text = format!("it is running, but the kernel killed processes of it: {}", kills.why());
            return Some(Obstacle::on(Infeasible::Unhealthy(text), node));
        }
        (State::Starting, _) => "it is starting".to_string(),
        (State::Stopping, _) => "it is stopping".to_string(),
        _ => "it has ended".to_string(),
    };
    if let Some(reason) = &copy.reason {
        text = format!("{text}: {reason}");
    }
    if copy.exit.is_some() || copy.restarts > 0 {
        text = format!("{text} (`covey logs --previous {name}/{}` shows its last output)", copy.key.index);
    }
    Some(Obstacle::on(Infeasible::Unhealthy(text), node))
}

// The largest tasks that would be placed now: `covey why --fit`.

/// An item of `covey why --fit`: the limits with which one more unconstrained task would fit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Fit {
    pub band: OpenEnum<Band>,
    /// The band's default priority.
    pub priority: u32,
    pub limit: Resources,
    /// A node on which such a task fits.
    pub node: String,
    /// Whether the task would preempt lower-priority tasks.
    pub evicts: bool,
}

/// Returns, for each band, the task with the most memory and the task with the most CPU that would fit. Each
/// is listed without preemption, and again with preemption if that allows a larger task.
pub fn fits(view: &View) -> Vec<Fit> {
    let mut all: Vec<Fit> = Vec::new();
    for (band, evicts) in Band::ALL.into_iter().rev().flat_map(|band| [(band, false), (band, true)]) {
        let open = view.nodes.values().filter(|node| {
            node.status == NodeStatus::Live && !node.is_being_emptied() && !node.is_shutting_down()
        });
        let open = open.filter(|node| node.label(TAINT).is_none());
        let each: Vec<Fit> = open.rev().filter_map(|node| fit(node, band, evicts)).collect();
        for order in [[MEMORY, CPU], [CPU, MEMORY]] {
            let best = each.iter().max_by_key(|fit| order.map(|name| fit.limit.get(name)));
            let is_new =
                |best: &&Fit| !all.iter().any(|known| known.band.is(band) && known.limit == best.limit);
            let best = best.filter(is_new).cloned();
            all.extend(best);
        }
    }
    all
}

fn fit(node: &NodeView, band: Band, evicts: bool) -> Option<Fit> {
    let priority = band.default_priority();
    let mut free = node.free_capacity();
    if evicts {
        let victims = holders(node).filter(|copy| may_preempt(priority, copy.band, copy.priority));
        victims.for_each(|copy| free.release(copy.band, &copy.request, &copy.reservation));
    }
    let mut limit = free.all_available(band);
    limit.0.iter_mut().for_each(|(name, amount)| *amount -= *amount % unit(name));
    (limit.get(CPU) > 0 && limit.get(MEMORY) > 0).then(|| Fit {
        band: band.into(),
        priority,
        limit,
        node: node.name.clone(),
        evicts,
    })
}

// Fixes for tasks and updates that are waiting because the cell is frozen.

fn freeze_fixes(question: &Question<'_>, obstacles: &[Obstacle]) -> Vec<Fix> {
    let waits = |step| obstacles.iter().any(|why| why.reason == Infeasible::Frozen(step));
    let wanted = question.wanted;
    let mut all = Vec::new();
    if let Some(index) = question.index.filter(|_| waits(FrozenStep::Placement)) {
        let restart = question.try_restart(index, "places this task in spite of the freeze");
        all.extend(restart.filter(|_| question.rest.pending.contains_key(&wanted.task(index))));
    }
    if waits(FrozenStep::Update) && wanted.record.update_waits_for_thaw() {
        let text = "lets this update continue in spite of the freeze";
        all.push(Fix::new(JobVerb::Resume.on(&wanted.key), text).with_cost(1));
    }
    if obstacles.iter().any(|why| matches!(why.reason, Infeasible::Frozen(_))) {
        all.push(Fix::new(CellVerb::Thaw, "ends the freeze for all jobs; only admins may").with_cost(9));
    }
    all
}
