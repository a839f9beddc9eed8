//! Computes the condition of every task, as input for `problems` and `summary`. It borrows reports instead of
//! cloning them, which makes it far cheaper than `rows`.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    documents::job::{JobState, JobSummary, JobUpdate},
    observe::summary::Condition,
};
use model::{
    ids::{JobKey, NodeId, TaskKey, Uid},
    node::FailureRecord,
    obstacle::Obstacle,
    task::{GateReport, Report, State},
};
use placement::{
    intent::{DesiredJob, Intent, Verdict},
    plan::{Pending, is_current},
    timed::{self, BlockingRun},
    view::{NodeStatus, NodeView},
    why::Fix,
};

use super::condition;
use crate::place::{Active, PlacerCore, TaskRow, jobs::is_outdated};

/// The tasks of one job.
pub(crate) struct Census<'a> {
    active: &'a Active,
    pub(crate) wanted: &'a DesiredJob,
    /// The tasks, sorted by index.
    pub(crate) tasks: Vec<Counted<'a>>,
}

/// One task, or a range of consecutive tasks that have no copy and are pending for the same reason.
pub(crate) struct Counted<'a> {
    pub(crate) index: u32,
    pub(crate) count: u32,
    pub(crate) condition: Condition,
    /// The newest copy.
    pub(crate) copy: Option<Located<'a>>,
    pub(crate) pending: Option<&'a Pending>,
    /// The newest record of its repeated failures, on any node.
    pub(crate) failure: Option<&'a FailureRecord>,
}

/// A copy and its node.
#[derive(Clone, Copy)]
pub(crate) struct Located<'a> {
    pub(crate) id: NodeId,
    pub(crate) node: &'a NodeView,
    pub(crate) report: &'a Report,
}

impl PlacerCore {
    /// Returns the census of every job, sorted by name.
    pub(crate) fn census(&self) -> Vec<Census<'_>> {
        let Some(active) = &self.active else { return Vec::new() };
        let mut copies: BTreeMap<Uid, Vec<Located<'_>>> = BTreeMap::new();
        for (id, node) in &active.view.nodes {
            for (key, report) in &node.tasks {
                copies.entry(key.uid).or_default().push(Located { id: *id, node, report });
            }
        }
        let jobs = active.intent.jobs.values();
        jobs.map(|wanted| active.census(wanted, copies.remove(&wanted.uid()).unwrap_or_default())).collect()
    }

    pub(crate) fn job_census(&self, job: &JobKey) -> Option<Census<'_>> {
        let active = self.active.as_ref()?;
        let wanted = active.intent.jobs.get(job)?;
        let copies = active.view.nodes.iter().flat_map(|(id, node)| {
            let reports = node.tasks.range(wanted.task(0)..=wanted.task(u32::MAX));
            reports.map(move |(_, report)| Located { id: *id, node, report })
        });
        Some(active.census(wanted, copies.collect()))
    }

    /// The copies that a node has reported last.
    pub(crate) fn node_tasks(&self, id: NodeId) -> Vec<TaskRow> {
        let Some(active) = &self.active else { return Vec::new() };
        let Some(node) = active.view.nodes.get(&id) else { return Vec::new() };
        let row = |(key, report): (&TaskKey, _)| {
            let failure =
                active.intent.by_uid(key.uid).and_then(|job| active.failures(job).remove(&key.index));
            let copy = Located { id, node, report };
            active.row_of_copy(copy, failure)
        };
        node.tasks.iter().map(row).collect()
    }

    /// Returns the monotonic time at which a disconnected node was last heard from. Returns `None` if it is
    /// connected or has never reported to this placer.
    pub(crate) fn last_heard_ms(&self, id: NodeId) -> Option<u64> {
        let active = self.active.as_ref()?;
        let (node, link) = active.view.nodes.get(&id).zip(active.links.get(&id))?;
        (node.info.is_some() && node.status != NodeStatus::Live).then_some(link.heard_ms)
    }
}

impl Active {
    fn census<'a>(&'a self, wanted: &'a DesiredJob, mut copies: Vec<Located<'a>>) -> Census<'a> {
        copies
            .sort_unstable_by_key(|copy| (copy.report.key.index, std::cmp::Reverse(copy.report.generation)));
        copies.dedup_by_key(|copy| copy.report.key.index);
        let record = &wanted.record;
        let failures = self.failures(wanted);
        let listed = if record.stopped || record.schedule.is_some() { 0 } else { record.count() };
        let mut tasks = Vec::with_capacity(copies.len());
        let mut copies = copies.into_iter().peekable();
        let mut ranges = self.plan.pending.ranges_of(wanted.uid()).peekable();
        let mut index = 0;
        while index < listed {
            while ranges.next_if(|(indexes, _)| indexes.end <= index).is_some() {}
            let range = ranges.peek().filter(|(indexes, _)| indexes.start <= index);
            let pending = range.map(|(_, pending)| *pending);
            let failure = failures.get(&index).copied();
            let copy = copies.next_if(|copy| copy.report.key.index == index);
            let failure = failure.filter(|it| copy.is_none_or(|copy| it.version >= copy.report.version));
            let is_absent = !copy.is_some_and(Located::holds_resources);
            if record.nodes.is_inactive(index) && is_absent {
                index += 1;
                continue;
            }
            let condition = match (record.finished.get(&index), copy) {
                (Some(done), _) if done.success => Condition::Succeeded,
                (Some(_), _) => Condition::Failed,
                _ if record.stopped_indexes.contains(&index) && is_absent => Condition::Stopped,
                (None, Some(copy)) => self.condition(copy, failure),
                (None, None) => condition::without_copy(pending, failure),
            };
            let next_copy = copies.peek().map_or(listed, |copy| copy.report.key.index.min(listed));
            // A task with a failure record has its own condition, so it is never part of a range.
            let next_failure = failures.range(index..).next().map_or(listed, |(at, _)| (*at).max(index + 1));
            let end = next_copy.min(next_failure);
            let count =
                range.filter(|_| copy.is_none()).map_or(1, |(indexes, _)| indexes.end.min(end) - index);
            tasks.push(Counted { index, count, condition, copy, pending, failure });
            index += count;
        }
        // Copies of indexes that the job does not have any more.
        tasks.extend(copies.filter(|copy| copy.holds_resources()).map(|copy| Counted {
            index: copy.report.key.index,
            count: 1,
            condition: self.condition(copy, None),
            copy: Some(copy),
            pending: None,
            failure: None,
        }));
        Census { active: self, wanted, tasks }
    }

    /// Returns the newest failure record of each index, considering only its current version.
    pub(super) fn failures(&self, wanted: &DesiredJob) -> BTreeMap<u32, &FailureRecord> {
        let nodes = self.planner.nodes_with_failures(wanted.uid());
        let records =
            nodes.filter_map(|id| self.view.nodes.get(&id)?.info.as_ref()).flat_map(|info| &info.failures);
        let mut records: Vec<_> =
            records.filter(|record| !record.reclaimed && is_current(record, wanted)).collect();
        records.sort_by_key(|record| record.generation);
        records.into_iter().map(|record| (record.key.index, record)).collect()
    }
}

impl Located<'_> {
    pub(crate) fn holds_resources(self) -> bool {
        self.node.status != NodeStatus::Gone && self.report.state.holds_resources()
    }

    /// Returns the reported state, corrected by what the placer knows about the node.
    pub(crate) fn state(self) -> State {
        let Located { node, report, .. } = self;
        match node.status {
            _ if report.state.is_final() => report.state,
            NodeStatus::Gone => State::Lost,
            NodeStatus::Disconnected | NodeStatus::NotReported => State::Unknown,
            NodeStatus::Live if node.is_stopping(report.key, report.generation) => State::Stopping,
            NodeStatus::Live => report.state,
        }
    }
}

impl<'a> Census<'a> {
    /// What the ledger asks for, for all jobs.
    pub(crate) fn intent(&self) -> &Intent {
        &self.active.intent
    }

    /// For a scheduled run, returns the job that defines the schedule.
    pub(crate) fn parent(&self) -> Option<Uid> {
        self.wanted.record.run.as_ref()?;
        Some(self.active.intent.jobs.get(&self.wanted.key.base())?.uid())
    }

    /// Whether it is a scheduled run, and a later one has succeeded or failed.
    pub(crate) fn is_superseded(&self) -> bool {
        let is_later = |run: &DesiredJob| run.uid() > self.wanted.uid() && run.record.is_finished();
        self.wanted.record.run.is_some() && self.active.intent.runs(&self.wanted.key.base()).any(is_later)
    }

    /// For a job with a schedule, returns the run that is blocking later ones.
    pub(crate) fn blocking_run(&self, wall_ms: u64) -> Option<BlockingRun<'a>> {
        timed::blocking_run(&self.active.intent, self.wanted, wall_ms)
    }

    /// Why a system job or a schedule gets no tasks.
    pub(crate) fn blocked(&self) -> Option<String> {
        match self.active.schedule_state(self.wanted) {
            Some((state, why)) => (state == JobState::Blocked).then_some(why),
            None => self.active.lacks_nodes(self.wanted),
        }
    }

    /// Why the copy of a task cannot be replaced now.
    pub(crate) fn obstacles_to_replace(&self, task: &Counted<'_>) -> &'a [Obstacle] {
        self.active.plan.blocked.get(&self.wanted.task(task.index)).map_or(&[], |obstacles| obstacles)
    }

    /// The row of one of the indexes that `task` stands for.
    pub(crate) fn row(&self, task: &Counted<'_>, index: u32) -> TaskRow {
        self.active.row_of_index(self.wanted, index, task.copy, task.failure)
    }

    /// The node and the report of a task's copy, or of its last one.
    pub(crate) fn last_report(&self, task: &Counted<'a>) -> Option<(NodeId, &'a Report)> {
        let last = || self.active.last.get(self.wanted.task(task.index), &self.active.view);
        task.copy.map(|copy| (copy.id, copy.report)).or_else(last)
    }

    /// Returns what the proxies' metrics say about the job's open update.
    pub(crate) fn proxy_gate(&self) -> Option<&GateReport> {
        self.active.view.proxy_gate(self.wanted.uid(), self.wanted.record.open_update()?)
    }

    /// Suggests a higher limit for a task that was OOM-killed at its memory limit.
    pub(crate) fn more_memory(&self, task: &Counted<'_>) -> Option<Fix> {
        self.active.more_memory(self.wanted.task(task.index))
    }

    /// Returns the results of `PlacerCore::job` and `update_status` more cheaply. Unless an update is open,
    /// it builds only the rows that determine the job's state.
    pub(crate) fn status(&self) -> (JobSummary, Option<JobUpdate>) {
        let Census { active, wanted, tasks } = self;
        let desired = || tasks.iter().filter(|task| wanted.verdict(task.index) == Verdict::Wanted);
        let is_outdated =
            |task: &&Counted<'_>| self.last_report(task).is_some_and(|(_, copy)| is_outdated(wanted, copy));
        let row = |task: &Counted<'_>| self.row(task, task.index);
        let is_open = wanted.record.open_update().is_some();
        let rows: Vec<TaskRow> = if is_open {
            tasks.iter().map(row).collect()
        } else {
            let pending = desired().find(|task| task.pending.is_some_and(|pending| !pending.is_held_back()));
            let mut seen = BTreeSet::new();
            let mut deciding: Vec<_> = desired().filter(|task| seen.insert(task.condition)).collect();
            deciding.extend(pending);
            deciding.extend(desired().find(is_outdated));
            deciding.sort_by_key(|task| task.index);
            deciding.into_iter().map(row).collect()
        };
        let mut update = active.update_status(wanted, if is_open { &rows } else { &[] });
        if let Some(update) = update.as_mut().filter(|_| is_open) {
            update.unavailable.now += desired().map(|task| task.count - 1).sum::<u32>();
        }
        let runs = |task: &&Counted<'_>| {
            task.copy.is_some_and(|copy| copy.state().with_sleep(copy.report.sleep) == State::Running)
        };
        let waits = |task: &&Counted<'_>| {
            task.copy.is_none()
                || matches!(task.condition, Condition::Pending | Condition::Unknown | Condition::Lost)
        };
        let running = tasks.iter().filter(runs).count() as u32;
        let pending = desired().filter(waits).map(|task| task.count).sum();
        let is_ready = |task: &&Counted<'_>| {
            task.copy.is_some_and(|copy| condition::is_ready(task.condition, copy.report))
        };
        let ready = desired().filter(is_ready).count() as u32;
        let reports = tasks.iter().filter_map(|task| self.last_report(task));
        let restarts = reports.map(|(_, report)| report.all_restarts()).fold(0, u32::saturating_add);
        (JobSummary { running, ready, pending, restarts, ..active.job_row(wanted, &rows) }, update)
    }
}
