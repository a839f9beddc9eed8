//! A placer and nodes of 2 cores, in racks of 4.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use agent_core::{
    explain::{
        documents::Seen,
        summary::{MayRead, Survey},
    },
    place::{PlacerAction, PlacerCore, PlacerEvent},
};
use api::observe::summary::JobOverview;
use ledger::{Answer, Command, Entry, Expect, Ledger};
use model::{
    ids::{CellId, JobKey, NodeId, TaskKey},
    problem::Problem,
    time::Now,
};
use serde_json::{Value, json};
use wire::{AgentReport, Delta, FromAgent, PlacerCommand, SessionId};

use crate::place::models::NodeModel;

pub(super) const ALL: MayRead<'static> = &|_| true;
const SESSION: SessionId = SessionId { placer: 1, agent: 1 };

pub(super) fn key(name: &str) -> JobKey {
    JobKey { owner: "ann".into(), name: name.into() }
}

#[derive(Default)]
pub(super) struct Cell {
    pub(super) core: PlacerCore,
    ledger: Ledger,
    /// Each node, with the number of its next report.
    nodes: Vec<(NodeModel, u64)>,
    alive: BTreeSet<NodeId>,
    stale: bool,
    now_ms: u64,
}

impl Cell {
    pub(super) fn new(nodes: u64) -> Cell {
        let mut cell = Cell { now_ms: 1_000, alive: (0..nodes).map(NodeId).collect(), ..Cell::default() };
        cell.entry(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        (0..nodes).for_each(|id| cell.entry(Command::Admit { node: NodeId(id), name: format!("n{id}") }));
        cell.entry(Command::Activate { node: NodeId(0) });
        cell.handle(PlacerEvent::Activated {
            activation: cell.ledger.activation,
            ledger: Arc::new(cell.ledger.clone()),
        });
        for node in (0..nodes).map(NodeId) {
            let mut model = NodeModel::new(node, &format!("n{}", node.0), 2, 8);
            model.info.labels =
                [("zone".into(), "z".into()), ("rack".into(), format!("r{}", node.0 / 4))].into();
            cell.handle(PlacerEvent::SessionOpened { node, session: SESSION });
            let full = model.full();
            cell.nodes.push((model, 0));
            let report = cell.report(node, full);
            cell.handle(report);
        }
        cell
    }

    /// Submits a job with the extra keys in `document`. The band defaults to production.
    pub(super) fn submit(&mut self, name: &str, count: u32, cpu: &str, mut document: Value) {
        (document["name"], document["count"]) = (name.into(), count.into());
        document["band"] = document["band"].as_str().unwrap_or("production").into();
        for (key, value) in [("image", "hello:1"), ("cpu", cpu), ("memory", "64MiB")] {
            document["task"][key] = value.into();
        }
        match document["kind"].as_str() {
            Some("system") => drop(document.as_object_mut().unwrap().remove("count")),
            Some("alloc") => drop(document["task"].as_object_mut().unwrap().remove("image")),
            _ => {}
        }
        let images = [("hello:1".into(), "sha256:00".into())].into();
        self.entry(Command::submit(key(name), document, images, Expect::Any));
    }

    pub(super) fn entry(&mut self, command: Command) {
        let event = self.apply(command);
        self.handle(event);
    }

    /// Like `entry`, but nothing that the placer decides in response takes effect.
    pub(super) fn entry_without_effects(&mut self, command: Command) {
        let event = self.apply(command);
        let _ = self.core.handle(self.now(), event);
    }

    /// Changes the node of a task, which then reports. Returns the node.
    pub(super) fn change(
        &mut self,
        job: &str,
        index: u32,
        change: impl FnOnce(&mut NodeModel, TaskKey),
    ) -> NodeId {
        let (task, model) =
            self.nodes.iter_mut().find_map(|(model, _)| Some((model.key(&key(job), index)?, model))).unwrap();
        change(model, task);
        let mut delta = Delta { node: Some(model.info.clone()), ..model.delta(&[task]) };
        let node = model.info.id;
        model.tasks.values().for_each(|task| delta.usage.add(&task.usage));
        let report = self.report(node, AgentReport::Delta(delta));
        self.handle(report);
        node
    }

    /// The nodes end all tasks, as at the end of a lease, and tell no placer.
    pub(super) fn fail_unreported(&mut self) {
        let tasks = self.nodes.iter_mut().flat_map(|(model, _)| model.tasks.values_mut());
        tasks.for_each(|task| task.state = model::task::State::Failed);
    }

    pub(super) fn kill(&mut self, nodes: Range<u64>) {
        for node in nodes.map(NodeId) {
            self.alive.remove(&node);
            self.handle(PlacerEvent::SessionClosed { node, session: SESSION });
        }
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.handle(PlacerEvent::TimerFired);
    }

    /// Only the first nodes answer, with their snapshots.
    pub(super) fn without_placer(&mut self, nodes: usize) {
        let parts = self.nodes[..nodes].iter().map(|(model, _)| {
            let part = json!({"node": model.info, "allocations": model.books(), "usage": {}, "applied": 0,
                "tasks": Vec::from_iter(model.tasks.values()), "promise": self.ledger.activation});
            serde_json::from_value(part).unwrap()
        });
        self.core = PlacerCore::from_node_reports(self.seen().ledger, parts.collect(), self.now());
        self.stale = true;
    }

    pub(super) fn seen(&self) -> Seen {
        Seen {
            ledger: Arc::new(self.ledger.clone()),
            stale: self.stale,
            placer: (!self.stale).then_some(NodeId(0)),
            voters: (0..3).map(NodeId).collect(),
            alive: self.alive.clone(),
            addresses: Default::default(),
            round_trips_us: Default::default(),
            now: self.now(),
        }
    }

    /// Takes a survey, and checks that it agrees with `covey show` on each job.
    pub(super) fn survey(&self) -> Survey {
        let survey = Survey::new(&self.core, self.seen()).unwrap();
        for line in survey.find_jobs(&self.core, &Default::default()).items {
            assert_eq!(line.job, self.core.job(&key(&line.job.name)).unwrap());
        }
        survey
    }

    pub(super) fn job(&self, name: &str, index: Option<u32>, may_read: MayRead<'_>) -> JobOverview {
        self.survey().job(&self.core, &self.seen(), &key(name), index, may_read).unwrap()
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let line = |Problem { severity, subject, tasks, cause, fixes, .. }| {
            format!("{severity} {subject}, {tasks} tasks: {cause} => {}", fixes[0].command)
        };
        self.survey().problems(ALL).items.into_iter().map(line).inspect(|line| println!("{line}")).collect()
    }

    pub(super) fn only_problem(&self) -> String {
        let [problem] = self.problems().try_into().unwrap();
        problem
    }

    fn now(&self) -> Now {
        Now { mono_ms: self.now_ms, wall_ms: self.now_ms }
    }

    fn apply(&mut self, command: Command) -> PlacerEvent {
        let answer = self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, self.now_ms, command));
        assert!(!matches!(answer, Answer::Refused(_)), "{answer:?}");
        PlacerEvent::Ledger(Arc::new(self.ledger.clone()))
    }

    fn report(&mut self, node: NodeId, report: AgentReport) -> PlacerEvent {
        let next = &mut self.nodes[node.0 as usize].1;
        *next += 1;
        let message =
            Box::new(FromAgent { session: SESSION, number: *next - 1, report, profiles: Vec::new() });
        PlacerEvent::Report { node, message }
    }

    /// Handles an event, and all that follow from it.
    fn handle(&mut self, event: PlacerEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for action in self.core.handle(self.now(), event) {
                match action {
                    PlacerAction::Propose(command) => events.push_back(self.apply(command)),
                    PlacerAction::Send { node, message } => events.extend(self.obey(node, message.command)),
                    _ => {}
                }
            }
        }
    }

    fn obey(&mut self, node: NodeId, command: PlacerCommand) -> Option<PlacerEvent> {
        let model = &mut self.nodes.get_mut(node.0 as usize)?.0;
        let key = match command {
            PlacerCommand::Offer(offer) => {
                let key = offer.key;
                model.offers.insert(key, *offer);
                model.take(key);
                model.becomes(key, &["running"]);
                model.tasks.get_mut(&key)?.watched = true;
                key
            }
            PlacerCommand::Stop { key, .. } | PlacerCommand::Forget { key } => model.tasks.remove(&key)?.key,
            _ => return None,
        };
        let delta = model.delta(&[key]);
        Some(self.report(node, AgentReport::Delta(delta)))
    }
}
