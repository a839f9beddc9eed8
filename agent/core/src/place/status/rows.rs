//! The lists of tasks and nodes for users.

use std::{collections::BTreeMap, ops::Bound};

use api::documents::task::Condition;
use model::{
    change::Change,
    ids::{Generation, JobKey, NodeId, TaskKey, Version},
    image::Pinned,
    node::{FailureRecord, NodeInfo, PredictedUsage},
    obstacle::Infeasible,
    resources::Resources,
    sizing::Sizing,
    task::{Cause, Exit, Report, State},
    util::text::truncate,
};
use placement::{
    intent::{DesiredJob, Verdict},
    plan::is_current,
    view::NodeStatus,
};

use super::{
    census::Located,
    condition::{self, CopyFacts},
};
use crate::place::{Active, PlacerCore, resources::allocatable::Allocatable};

/// The maximum number of individual rows for pending and finished tasks, which is enough for one job of
/// maximum size. Beyond that, tasks that are pending for the same reason share a row, as do a job's succeeded
/// tasks and its failed tasks.
const MAX_ROWS_WITHOUT_COPY: u32 = 10_000;
/// Limits on each row's reason, so that the list fits in one response. `covey why` shows all obstacles.
const MAX_REASON_OBSTACLES: usize = 6;
pub(crate) const MAX_REASON_BYTES: usize = 240;
const PORTS_CLOSED: &str = "no port is open";

/// One index of a job: its newest copy, or why there is none.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskRow {
    pub job: JobKey,
    pub key: TaskKey,
    pub state: State,
    pub condition: Condition,
    pub node: Option<NodeId>,
    pub node_name: Option<String>,
    /// Generation of the newest copy, or of the last known one. It never decreases.
    pub generation: Option<Generation>,
    /// The version that runs, or that will run.
    pub version: Version,
    pub reason: Option<String>,
    pub exit: Option<Exit>,
    /// What the placer counts for the task, or would count once it is placed.
    pub request: Resources,
    pub sizing: Sizing,
    /// The image as the user wrote it, and its digest.
    pub image: String,
    pub digest: String,
    /// The last report of the copy, also if it has ended or its node is disconnected.
    pub report: Option<Report>,
    /// The number of further tasks that this row stands for.
    pub unlisted: u32,
    /// The task has no copy because a user stopped it.
    pub stopped: bool,
}

impl TaskRow {
    /// Returns the state that users see, which tells a sleeping task from a running one, and a crash from a success.
    pub fn shown_state(&self) -> State {
        if self.state == State::Succeeded && self.condition == Condition::Failed {
            return State::Failed;
        }
        self.state.with_sleep(self.report.as_ref().and_then(|report| report.sleep))
    }

    /// Whether this is a service's task that has finished and will not run again by itself.
    pub(crate) fn stays_finished(&self, wanted: &DesiredJob) -> bool {
        self.state == State::Succeeded && self.report.as_ref().is_some_and(|copy| wanted.stays_finished(copy))
    }

    pub(crate) fn is_wanted_by(&self, job: &DesiredJob) -> bool {
        self.key.uid == job.uid() && job.verdict(self.key.index) == Verdict::Wanted
    }

    /// Returns the job that preempted this task, until the task is placed again.
    pub fn preempted_by(&self) -> Option<&JobKey> {
        self.report.as_ref()?.preempted_by.as_ref()
    }
}

/// One row of the node list.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeRow {
    pub id: NodeId,
    pub name: String,
    pub status: NodeStatus,
    /// Membership has declared the node dead, though its session may still be open.
    pub suspect: bool,
    /// The node's description, or `None` until its first report.
    pub info: Option<NodeInfo>,
    /// The node's own labels, overridden by those that operators set.
    pub labels: BTreeMap<String, String>,
    pub limits: Resources,
    pub reserved: Resources,
    pub usage: Resources,
    /// The node's forecast of the peak usage of its tasks.
    pub predicted: Option<PredictedUsage>,
    /// The resources that are still allocatable. Empty while the node is drained or gone.
    pub allocatable: Allocatable,
    /// The resources whose free amount is below the reserve for production, each with the size of that
    /// reserve.
    pub short: Resources,
    /// Number of copies that hold resources on the node.
    pub tasks: u32,
    /// Whether no task runs there or was offered to it. False while that is not known.
    pub is_empty: bool,
    pub drain: Option<api::documents::node::Drain>,
}

impl PlacerCore {
    /// All tasks, by job and index. Empty if this node is not the placer.
    pub fn tasks(&self) -> Vec<TaskRow> {
        self.active.as_ref().map(|a| a.task_rows(None)).unwrap_or_default()
    }

    /// The tasks of one job.
    pub fn job_tasks(&self, job: &JobKey) -> Vec<TaskRow> {
        self.active.as_ref().map(|a| a.task_rows(Some(job))).unwrap_or_default()
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<NodeRow> {
        let active = self.active.as_ref()?;
        let node = active.view.nodes.get(&id)?;
        let tasks = node.tasks.values().filter(|task| task.state.holds_resources()).count() as u32;
        Some(NodeRow {
            id,
            name: node.name.clone(),
            status: node.status,
            suspect: active.links.get(&id).is_some_and(|l| l.dead_ms.is_some()),
            info: node.info.clone(),
            labels: node.all_labels(),
            limits: node.allocations.limits(),
            reserved: node.allocations.reserved(),
            usage: node.usage.clone(),
            predicted: node.allocations.predicted.clone(),
            allocatable: match &node.info {
                Some(info) if !node.is_being_emptied() && node.status != NodeStatus::Gone => {
                    Allocatable::new(&node.allocations, &info.capacity)
                }
                _ => Allocatable::default(),
            },
            short: node.allocations.reserved_for_prod.clone(),
            tasks,
            drain: self.drain_status(id),
            is_empty: node.status != NodeStatus::NotReported
                && node.offers.is_empty()
                && tasks == 0
                && !(node.draining && active.has_needed_copies(id)),
        })
    }

    /// All nodes, by name.
    pub fn nodes(&self) -> Vec<NodeRow> {
        let Some(active) = &self.active else { return Vec::new() };
        let mut rows: Vec<NodeRow> = active.view.nodes.keys().filter_map(|id| self.node(*id)).collect();
        rows.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        rows
    }
}

impl Active {
    pub(crate) fn task_rows(&self, only: Option<&JobKey>) -> Vec<TaskRow> {
        let mut newest: BTreeMap<(&JobKey, u32), Located<'_>> = BTreeMap::new();
        for (id, node) in only.map_or_else(|| self.view.nodes.iter().collect(), |job| self.nodes_of(job)) {
            for report in node.tasks.values().filter(|r| only.is_none_or(|job| r.job == *job)) {
                let seen = Located { id: *id, node, report };
                let order = |s: &Located<'_>| (s.report.key.uid, s.report.generation);
                let entry = newest.entry((&report.job, report.key.index)).or_insert(seen);
                if order(&seen) > order(entry) {
                    *entry = seen;
                }
            }
        }
        let mut rows: BTreeMap<(JobKey, u32), TaskRow> = BTreeMap::new();
        let mut rows_left = MAX_ROWS_WITHOUT_COPY;
        let names = only.map_or(Bound::Unbounded, Bound::Included);
        for (_, wanted) in self.intent.jobs.range::<JobKey, _>((names, names)) {
            let record = &wanted.record;
            let failures = self.failures(wanted);
            let listed = if record.stopped || record.schedule.is_some() { 0 } else { record.count() };
            let ended = wanted.record.finished.keys().copied().filter(|i| *i >= listed);
            // Ranges of indexes, and how many tasks after each are left out.
            let mut parts = Vec::new();
            let mut start = 0;
            for (indexes, _) in self.plan.pending.ranges_of(wanted.uid()) {
                let end = indexes.end.min(indexes.start + rows_left.max(1));
                rows_left = rows_left.saturating_sub(end - indexes.start);
                if end < indexes.end {
                    let lost = newest.range((&wanted.key, end)..(&wanted.key, indexes.end)).count() as u32;
                    parts.push((start..end, indexes.end - end - lost));
                    start = indexes.end;
                }
            }
            // For failed and for succeeded tasks: the index whose row stands for others, and their number.
            let mut shared: [Option<(u32, u32)>; 2] = [None; 2];
            for index in
                parts.iter().flat_map(|(indexes, _)| indexes.clone()).chain(start..listed).chain(ended)
            {
                if wanted.record.nodes.is_inactive(index) {
                    continue;
                }
                let copy = newest.get(&(&wanted.key, index)).filter(|s| s.report.key.uid == wanted.uid());
                if let (None, Some(done)) = (copy, wanted.record.finished.get(&index)) {
                    match &mut shared[usize::from(done.success)] {
                        _ if rows_left > 0 => rows_left -= 1,
                        Some((_, unlisted)) => {
                            *unlisted += 1;
                            continue;
                        }
                        first => *first = Some((index, 0)),
                    }
                }
                let row = self.row_of_index(wanted, index, copy.copied(), failures.get(&index).copied());
                rows.insert((wanted.key.clone(), index), row);
            }
            let pending = parts.into_iter().map(|(indexes, unlisted)| (indexes.end - 1, unlisted));
            for (index, unlisted) in pending.chain(shared.into_iter().flatten()).filter(|(_, more)| *more > 0)
            {
                rows.entry((wanted.key.clone(), index)).and_modify(|row| {
                    let why = row.reason.take().map(|why| format!(": {why}")).unwrap_or_default();
                    row.unlisted = unlisted;
                    row.reason = Some(format!("and {unlisted} more, not listed{why}"));
                });
            }
        }
        for ((job, index), seen) in newest {
            rows.entry((job.clone(), index)).or_insert_with(|| self.row_of_copy(seen, None));
        }
        rows.into_values().collect()
    }

    pub(super) fn condition(&self, copy: Located<'_>, failure: Option<&FailureRecord>) -> Condition {
        let report = copy.report;
        let facts = CopyFacts {
            state: copy.state().with_sleep(report.sleep),
            report,
            // A copy of a later version is not to blame.
            failure: failure.filter(|failure| failure.version >= report.version),
            awaits_ports: !report.ready
                && self.intent.by_uid(report.key.uid).is_some_and(|wanted| awaits_ports(wanted, report)),
            wall_ms: self.view.wall_ms,
        };
        facts.condition()
    }

    /// The row of a copy, desired or not.
    pub(crate) fn row_of_copy(&self, copy: Located<'_>, failure: Option<&FailureRecord>) -> TaskRow {
        let Located { id, node, report } = copy;
        let reason = match node.status {
            _ if report.state.is_final() => report.reason.clone(),
            NodeStatus::Gone => Some(format!("{} is gone", node.name)),
            NodeStatus::Disconnected | NodeStatus::NotReported => {
                Some(format!("{} has no connection to the placer", node.name))
            }
            NodeStatus::Live if node.is_stopping(report.key, report.generation) => report.reason.clone(),
            NodeStatus::Live => {
                let stuck = self.plan.blocked.get(&report.key);
                let stuck = stuck.and_then(|all| all.iter().min_by_key(|o| o.reason == Infeasible::Draining));
                let wanted = self.intent.by_uid(report.key.uid);
                let is_old =
                    wanted.is_some_and(|w| w.change(report.version, report.key.index) > Change::None);
                let what = if is_old { "a new version waits" } else { "it cannot move yet" };
                let waits = stuck.map(|o| if o.reason.is_turn() { o.text() } else { format!("{what}: {o}") });
                let closed =
                    wanted.filter(|wanted| awaits_ports(wanted, report)).map(|_| PORTS_CLOSED.into());
                report.reason.clone().or(waits).or(closed).or_else(|| self.came_from(id, wanted?, report))
            }
        };
        TaskRow {
            job: report.job.clone(),
            key: report.key,
            state: copy.state(),
            condition: self.condition(copy, failure),
            node: Some(id),
            node_name: Some(node.name.clone()),
            generation: Some(report.generation),
            version: report.version,
            reason,
            exit: report.exit.clone(),
            request: report.request.clone(),
            sizing: report.sizing,
            image: report.image.clone(),
            digest: report.digest.clone(),
            report: Some(report.clone()),
            unlisted: 0,
            stopped: false,
        }
    }

    /// Describes the task's failures on another node before it moved here.
    fn came_from(&self, here: NodeId, wanted: &DesiredJob, report: &Report) -> Option<String> {
        let others = self.planner.nodes_with_failures(report.key.uid).filter(|id| *id != here);
        let others = others.filter_map(|id| self.view.nodes.get(&id));
        let all = others
            .flat_map(|node| node.info.iter().flat_map(|info| &info.failures).map(|bad| (&node.name, bad)));
        let failed =
            all.filter(|(_, bad)| bad.key == report.key && !bad.everywhere && is_current(bad, wanted));
        let failed = failed.filter(|(_, bad)| bad.version >= report.version);
        let (node, bad) = failed.max_by_key(|(_, bad)| bad.generation)?;
        if bad.reclaimed {
            return Some(format!("evicted from {node}"));
        }
        Some(format!("failed {} times on {node}, tried elsewhere until {}", bad.count, bad.until_text()))
    }

    /// The row of an index that the job has, with or without a copy.
    pub(crate) fn row_of_index(
        &self,
        wanted: &DesiredJob,
        index: u32,
        copy: Option<Located<'_>>,
        failure: Option<&FailureRecord>,
    ) -> TaskRow {
        let key = wanted.task(index);
        if let Some(done) = wanted.record.finished.get(&index) {
            let mut row = self.row_without_copy(wanted, index);
            let exit = Some(done.exit.clone());
            row.state = if done.success { State::Succeeded } else { State::Failed };
            row.condition = if done.success { Condition::Succeeded } else { Condition::Failed };
            if done.success {
                row.reason = None;
            } else if done.exit.cause == Cause::Stopped {
                row.reason = wanted.record.failure.as_ref().map(ToString::to_string);
            }
            if let Some(last) = &row.report {
                row.request = last.request.clone();
                row.sizing = last.sizing;
            }
            return TaskRow { exit, ..row };
        }
        let pending = self.plan.pending.get(&key);
        if let Some(seen) = copy {
            let mut row = self.row_of_copy(seen, failure);
            if wanted.record.stopped_indexes.contains(&index) && !seen.holds_resources() {
                row.condition = Condition::Stopped;
            }
            // If the copy's node is gone, also show why the task has not been rescheduled.
            if row.state != State::Lost || pending.is_none() {
                return row;
            }
            let obstacle = pending.and_then(|p| p.obstacles.first());
            // `VolumeUnavailable` already says that the node is gone.
            let gone = row
                .reason
                .filter(|_| !obstacle.is_some_and(|o| matches!(o.reason, Infeasible::VolumeUnavailable(_))));
            let reason = gone.into_iter().chain(obstacle.map(|o| o.text())).collect::<Vec<_>>().join("; ");
            return TaskRow { reason: Some(reason), ..row };
        }
        let mut row = self.row_without_copy(wanted, index);
        let preempted = row.reason.clone().filter(|_| row.preempted_by().is_some());
        row.exit = row.exit.filter(|_| preempted.is_some());
        row.node = None;
        row.node_name = None;
        if let Some(last) = &mut row.report {
            last.ports.clear();
            last.address = None;
        }
        row.version = wanted.version(index);
        match pending {
            Some(pending) => {
                row.state = if pending.unknown { State::Unknown } else { State::Pending };
                let obstacles = pending.obstacles.iter().take(MAX_REASON_OBSTACLES).map(|o| o.text());
                let texts: Vec<String> = preempted.into_iter().chain(obstacles).collect();
                row.reason = Some(truncate(texts.join("; "), MAX_REASON_BYTES));
            }
            None => {
                row.stopped = wanted.record.stopped_indexes.contains(&index);
                row.reason = match wanted.verdict(index) {
                    Verdict::Unmanaged(why) => Some(why.to_string()),
                    Verdict::Unwanted(_) => {
                        let job = &wanted.key;
                        let name = &wanted.key.name;
                        Some(format!("{job}/{index} was stopped; `covey restart {name}/{index}` starts it"))
                    }
                    Verdict::Wanted | Verdict::Finished => None,
                };
            }
        }
        row.condition =
            if row.stopped { Condition::Stopped } else { condition::without_copy(pending, failure) };
        row
    }

    /// The row of an index without a copy, from its last report and from the job.
    fn row_without_copy(&self, wanted: &DesiredJob, index: u32) -> TaskRow {
        let key = wanted.task(index);
        let last = self.last.get(key, &self.view);
        let template = wanted.template(index);
        let image = template.map(|t| t.image.clone()).unwrap_or_default();
        let report = last.map(|(_, r)| r);
        TaskRow {
            job: wanted.key.clone(),
            key,
            state: State::Pending,
            condition: Condition::Pending,
            node: last.map(|(node, _)| node),
            node_name: last.and_then(|(node, _)| self.view.nodes.get(&node)).map(|n| n.name.clone()),
            generation: report.map(|r| r.generation),
            version: report.map_or(wanted.version(index), |r| r.version),
            reason: report.and_then(|r| r.reason.clone()),
            exit: report.and_then(|r| r.exit.clone()),
            request: wanted.request(index),
            sizing: template.map(|t| Sizing::new(t.automatic)).unwrap_or_default(),
            digest: wanted.record.images.get(&image).map_or("", |it| Pinned(it).digest()).into(),
            image,
            report: report.cloned(),
            unlisted: 0,
            stopped: false,
        }
    }
}

/// Whether a copy without health checks runs, and its ports do not accept connections yet.
fn awaits_ports(wanted: &DesiredJob, copy: &Report) -> bool {
    let is_unchecked = || wanted.template(copy.key.index).is_some_and(|task| !task.is_checked());
    copy.state == State::Running && !copy.ready && !copy.ports.is_empty() && is_unchecked()
}
