//! Records decisions with the inputs that have changed (`crate::decision`). It only copies: the agent serializes them in another
//! thread.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::Arc,
};

use placement::{
    ids::{JobKey, NodeId, TaskKey},
    ledger::{JobRecord, Recoveries, TimedStep},
    plan::Plan,
    shared_map::SharedMap,
    task::Report,
    view::{NodeView, View},
};
use wire::AgentReport;

use super::{Active, PlacerCore, session::delta_of};
use crate::decision::{CellInputs, Decision, Inputs, NodeChange, Outcome};

/// What one activation has recorded, and what has changed since.
#[derive(Debug, Default)]
pub(super) struct Recording {
    /// The number of the next decision in its segment. While it is 0, no changes need to be noted.
    next: u64,
    is_paused: bool,
    unrecorded: u64,
    jobs: SharedMap<JobKey, Arc<JobRecord>>,
    recoveries: Arc<Recoveries>,
    nodes: BTreeMap<NodeId, Changed>,
    decisions: Vec<Decision>,
}

/// The large parts of a node's view that have changed. The others are always recorded.
#[derive(Debug, Default)]
struct Changed {
    is_whole: bool,
    has_info: bool,
    tasks: BTreeSet<TaskKey>,
}

impl PlacerCore {
    /// The decisions since the last call. None are recorded without `PlacerConfig::records`.
    pub fn take_decisions(&mut self) -> Vec<Decision> {
        self.active.as_mut().map(|active| take(&mut active.recording.decisions)).unwrap_or_default()
    }

    /// During a pause, decisions are only counted. The next one after it has all that changed meanwhile.
    pub fn pause_recording(&mut self, is_paused: bool) {
        self.active.iter_mut().for_each(|active| active.recording.is_paused = is_paused);
    }

    /// The next decision gets the whole state.
    pub fn begin_segment(&mut self) {
        self.active.iter_mut().for_each(|active| active.recording.next = 0);
    }
}

impl Recording {
    /// Must be called before a report is applied to `node`.
    pub(super) fn note_report(&mut self, id: NodeId, node: &NodeView, report: &AgentReport) {
        if self.next == 0 {
            return;
        }
        if let AgentReport::Full { .. } = report {
            self.nodes.entry(id).or_default().is_whole = true;
        }
        let Some(delta) = delta_of(report) else { return };
        let changed = self.nodes.entry(id).or_default();
        changed.has_info |= delta.node.is_some();
        delta.gone.iter().for_each(|key| _ = changed.tasks.remove(key));
        for new in &delta.tasks {
            let is_news = |old: &Report| delta.gone.contains(&new.key) || differs_for_plans(old, new);
            if !changed.tasks.contains(&new.key) && node.tasks.get(&new.key).is_none_or(is_news) {
                changed.tasks.insert(new.key);
            }
        }
    }

    /// The placer itself has changed the report of a task.
    pub(super) fn note_task(&mut self, id: NodeId, key: TaskKey) {
        if self.next > 0 {
            self.nodes.entry(id).or_default().tasks.insert(key);
        }
    }
}

/// No plan reads the measurements, which are new in each report. With them, each decision would contain all tasks of the cell.
fn differs_for_plans(old: &Report, new: &Report) -> bool {
    old.reservation != new.reservation
        || *old != Report { usage: old.usage.clone(), pressure: old.pressure, ..new.clone() }
}

impl Active {
    /// Must be called before each plan, which makes the planner forget which nodes have changed.
    pub(super) fn note_changed_nodes(&mut self) {
        if self.recording.next > 0 {
            self.planner
                .changed_nodes()
                .iter()
                .for_each(|id| _ = self.recording.nodes.entry(*id).or_default());
        }
    }

    /// Must be called before the view changes.
    pub(super) fn record_plan(&mut self) {
        if !self.plan.is_empty()
            && let Some(inputs) = self.inputs()
        {
            let reasons = (take(&mut self.plan.pending), take(&mut self.plan.blocked));
            let outcome = Outcome::Plan(Box::new(Plan::clone(&self.plan)));
            (self.plan.pending, self.plan.blocked) = reasons;
            self.recording.decisions.push(Decision { inputs, outcome });
        }
    }

    pub(super) fn record_timed(&mut self, steps: &[TimedStep]) {
        self.note_changed_nodes();
        if let Some(inputs) = self.inputs() {
            let (inputs, outcome) = (Inputs { timed: true, ..inputs }, Outcome::Timed(steps.to_vec()));
            self.recording.decisions.push(Decision { inputs, outcome });
        }
    }

    /// None: this decision is not recorded.
    fn inputs(&mut self) -> Option<Inputs> {
        let Active { recording, intent, view, ledger, config, .. } = self;
        if !config.records || recording.is_paused {
            recording.unrecorded += 1;
            return None;
        }
        let is_first = recording.next == 0;
        if is_first {
            let whole = |id: &NodeId| (*id, Changed { is_whole: true, ..Changed::default() });
            (recording.jobs, recording.nodes) = (SharedMap::new(), view.nodes.keys().map(whole).collect());
        }
        let jobs = ledger.jobs.changes_since(&recording.jobs).into_iter();
        let jobs = jobs.map(|(key, _, record)| (key.clone(), record.cloned())).collect();
        let nodes = take(&mut recording.nodes).into_iter();
        let nodes =
            nodes.map(|(id, changed)| (id, view.nodes.get_mut(&id).map(|node| changed.copy(node)))).collect();
        let has_recoveries = is_first || !Arc::ptr_eq(&recording.recoveries, &intent.recoveries);
        let inputs = Inputs {
            number: recording.next,
            timed: false,
            unrecorded: take(&mut recording.unrecorded),
            cell: CellInputs {
                generation: intent.cell,
                applied: intent.applied,
                level: intent.level,
                unheard: intent.unheard.clone(),
                freeze: intent.freeze.clone(),
                thawed_ms: intent.thawed_ms,
            },
            recoveries: has_recoveries.then(|| intent.recoveries.clone()),
            view: without_nodes(view, is_first),
            jobs,
            nodes,
        };
        (recording.jobs, recording.recoveries) = (ledger.jobs.clone(), intent.recoveries.clone());
        recording.next += 1;
        Some(inputs)
    }
}

/// The large fields are taken out and put back, so that a new field is recorded without a change here.
fn without_nodes(view: &mut View, is_first: bool) -> View {
    let large = (take(&mut view.nodes), take(&mut view.older_jobs));
    let older_jobs = if is_first { large.1.clone() } else { BTreeSet::new() };
    let copy = View { older_jobs, ..view.clone() };
    (view.nodes, view.older_jobs) = large;
    copy
}

impl Changed {
    fn copy(&self, node: &mut NodeView) -> NodeChange {
        let (tasks, info) = (take(&mut node.tasks), node.info.take());
        let mut change = NodeChange { node: node.clone(), kept: Vec::new() };
        change.node.info = info.as_ref().filter(|_| self.is_whole || self.has_info).cloned();
        for (key, report) in &tasks {
            match self.is_whole || self.tasks.contains(key) {
                true => drop(change.node.tasks.insert(*key, report.clone())),
                false => change.kept.push(*key),
            }
        }
        (node.tasks, node.info) = (tasks, info);
        change
    }
}
