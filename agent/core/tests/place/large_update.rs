//! The update of a large job, without Raft: the placer must always do something, or say what it waits for.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use agent_core::place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent};
use ledger::{Answer, Command, Completion, Entry, Expect, Ledger, UpdateState};
use model::{
    ids::{CellId, JobKey, NodeId, TaskKey},
    task::{Cause, Exit, State},
    time::Now,
};
use serde_json::json;
use wire::{AgentReport, FromAgent, PlacerCommand, SessionId, ToAgent};

use crate::place::models::NodeModel;

/// An unoptimised build takes minutes for the full size.
const NODES: u64 = if cfg!(debug_assertions) { 10 } else { 100 };
const TASKS: u32 = NODES as u32 * 10;
/// How long a task takes to end, to start, and until it counts as settled and as watched, in milliseconds.
const END_MS: u64 = 400;
const START_MS: u64 = 1_000;
const SETTLE_MS: u64 = 1_000;
const WATCH_MS: u64 = 10_000;
const STEP_MS: u64 = 100;

#[derive(Clone, Copy)]
enum Change {
    Gone,
    Runs,
    Settled,
    Watched,
}

struct Cell {
    now: u64,
    ledger: Ledger,
    core: PlacerCore,
    nodes: BTreeMap<NodeId, (NodeModel, u64)>,
    /// What happens to tasks, and when.
    due: BTreeMap<u64, Vec<(NodeId, TaskKey, Change)>>,
    proposed: Vec<Command>,
    wake: Option<u64>,
    /// Events that the placer has handled. It makes at least one plan for most of them.
    events: u32,
    /// The number of commands sent to nodes.
    orders: u32,
}

fn session(node: NodeId) -> SessionId {
    SessionId { placer: 1, agent: node.0 }
}

impl Cell {
    fn new() -> Cell {
        let mut cell = Cell {
            now: 1_000,
            ledger: Ledger::at_newest_level(),
            core: PlacerCore::new(PlacerConfig::default()),
            nodes: BTreeMap::new(),
            due: BTreeMap::new(),
            proposed: Vec::new(),
            wake: None,
            events: 0,
            orders: 0,
        };
        cell.entry(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for id in (1..=NODES).map(NodeId) {
            let name = format!("n{}", id.0);
            cell.entry(Command::Admit { node: id, name: name.clone() });
            let model = NodeModel::new(id, &name, 16, 64);
            cell.nodes.insert(id, (model, 0));
        }
        cell.entry(Command::Activate { node: NodeId(1) });
        let activation = cell.ledger.activation;
        let ledger = Arc::new(cell.ledger.clone());
        cell.event(PlacerEvent::Activated { activation, ledger });
        for node in (1..=NODES).map(NodeId) {
            cell.event(PlacerEvent::MemberAlive(node));
            cell.event(PlacerEvent::SessionOpened { node, session: session(node) });
            let full = cell.nodes[&node].0.full();
            cell.report(node, full);
        }
        cell
    }

    fn entry(&mut self, command: Command) {
        let entry = Entry::new(None, self.now, command);
        let answer = self.ledger.apply(self.ledger.applied + 1, &entry);
        assert!(!matches!(answer, Answer::Refused(_)), "{answer:?}");
    }

    fn submit(&mut self, args: &str) {
        let task = json!({"image": "hello:1", "command": ["/hello", args], "cpu": "100m", "memory": "64MiB"});
        let document = json!({"name": "web", "count": TASKS, "max_unavailable": "10%", "task": task});
        self.submit_document(document);
    }

    fn submit_document(&mut self, mut document: serde_json::Value) {
        document["band"] = json!("batch");
        let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
        let job = JobKey { name: document["name"].as_str().unwrap().into(), ..web() };
        let expect = Expect::Any;
        self.entry(Command::submit(job, document, images, expect));
        self.event(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
    }

    fn report(&mut self, node: NodeId, report: AgentReport) {
        let number = &mut self.nodes.get_mut(&node).unwrap().1;
        let message = FromAgent { session: session(node), number: *number, report, profiles: Vec::new() };
        *number += 1;
        self.event(PlacerEvent::Report { node, message: Box::new(message) });
    }

    fn event(&mut self, event: PlacerEvent) {
        self.events += 1;
        for action in self.core.handle(Now { mono_ms: self.now, wall_ms: self.now }, event) {
            match action {
                PlacerAction::Send { node, message } => self.obey(node, message),
                PlacerAction::Propose(command) => self.proposed.push(command),
                PlacerAction::SetTimer { mono_ms } => self.wake = Some(mono_ms),
                PlacerAction::CloseSession { node, .. } => panic!("the session with {node} ends"),
                PlacerAction::ViewChanged => {}
            }
        }
    }

    fn later(&mut self, after_ms: u64, node: NodeId, key: TaskKey, change: Change) {
        self.due.entry(self.now + after_ms).or_default().push((node, key, change));
    }

    fn obey(&mut self, node: NodeId, message: ToAgent) {
        match message.command {
            PlacerCommand::Offer(offer) => {
                let key = offer.key;
                self.nodes.get_mut(&node).unwrap().0.offers.insert(key, *offer);
                self.later(START_MS, node, key, Change::Runs);
            }
            PlacerCommand::Stop { key, .. } => self.later(END_MS, node, key, Change::Gone),
            _ => return,
        }
        self.orders += 1;
    }

    /// Advances by 100 ms. Returns whether the placer acted in that time.
    fn step(&mut self) -> bool {
        let orders = self.orders;
        self.now += STEP_MS;
        let accepted: Vec<(NodeId, TaskKey)> = self
            .nodes
            .iter()
            .flat_map(|(id, (model, _))| model.offers.keys().map(|key| (*id, *key)))
            .collect();
        for (node, key) in accepted {
            let report = self.nodes.get_mut(&node).unwrap().0.accepted(key).unwrap();
            self.report(node, report);
        }
        let mut changed: BTreeMap<NodeId, Vec<TaskKey>> = BTreeMap::new();
        while let Some(entry) = self.due.first_entry().filter(|entry| *entry.key() <= self.now) {
            for (node, key, change) in entry.remove() {
                self.change(node, key, change);
                changed.entry(node).or_default().push(key);
            }
        }
        for (node, keys) in changed {
            let delta = self.nodes[&node].0.delta(&keys);
            self.report(node, AgentReport::Delta(delta));
        }
        if self.wake.take_if(|at| *at <= self.now).is_some() {
            self.event(PlacerEvent::TimerFired);
        }
        let proposed = std::mem::take(&mut self.proposed);
        let acts = !proposed.is_empty() || self.orders > orders;
        for command in proposed {
            self.entry(command);
            self.event(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
        }
        acts
    }

    fn change(&mut self, node: NodeId, key: TaskKey, change: Change) {
        let model = &mut self.nodes.get_mut(&node).unwrap().0;
        match (change, model.tasks.get_mut(&key)) {
            (Change::Gone, _) => drop(model.tasks.remove(&key)),
            (Change::Runs, Some(task)) => {
                task.state = State::Running;
                task.ready = true;
                task.settling_ms = Some(SETTLE_MS);
            }
            (Change::Settled, Some(task)) => task.settling_ms = None,
            (Change::Watched, Some(task)) => task.watched = true,
            (_, None) => return,
        }
        if let Change::Runs = change {
            self.later(SETTLE_MS, node, key, Change::Settled);
            self.later(WATCH_MS, node, key, Change::Watched);
        }
    }
}

fn web() -> JobKey {
    JobKey { owner: "me".into(), name: "web".into() }
}

#[test]
fn an_update_of_a_thousand_tasks_never_waits_without_a_reason() {
    let mut cell = Cell::new();
    cell.submit("1");
    while !cell.ledger.jobs[&web()].versions[0].passed {
        cell.step();
        assert!(cell.now < 60_000, "the first version does not pass");
    }
    cell.submit("2");
    let begun = cell.now;
    let clock = Instant::now();
    let events = cell.events;
    let orders = cell.orders;
    let mut idle_since = cell.now;
    let mut longest = (0, String::new());
    loop {
        let acts = cell.step();
        let status = cell.core.update_status(&web()).unwrap();
        let update = cell.core.view().unwrap().0.jobs.get(&web()).unwrap().record.update.as_ref().unwrap();
        assert_eq!(
            (status.from, status.to, status.stage),
            (update.from.number, update.to.number, update.stage + 1)
        );
        if !status.state.is(UpdateState::Moving) {
            assert_eq!(status.state, UpdateState::Done.into(), "{status:?}");
            break;
        }
        assert!(status.unavailable.now <= TASKS / 10, "{status:?}");
        if acts || !status.unavailable.by.is_empty() || status.text.contains(": ") {
            idle_since = cell.now;
        }
        longest = longest.max((cell.now - idle_since, status.text));
        assert!(cell.now < begun + 600_000, "it does not end: {longest:?}");
    }
    println!(
        "{} s, {} events for the placer, {} orders, {} ms of CPU time; longest time without a reason: {} ms ({})",
        (cell.now - begun) / 1_000,
        cell.events - events,
        cell.orders - orders,
        clock.elapsed().as_millis(),
        longest.0,
        longest.1,
    );
    assert_eq!(longest.0, 0, "{}", longest.1);
}

#[test]
fn lists_count_pending_tasks_that_they_leave_out() {
    let mut cell = Cell::new();
    cell.submit_document(json!({"name": "web", "count": 100_000, "task": {"image": "hello:1", "cpu": 100, "memory": "128MiB"}}));
    let rows = cell.core.tasks();
    assert_eq!((rows.len(), cell.core.jobs()[0].pending), (10_000, 100_000));
    assert!(rows[9_999].reason.as_ref().unwrap().starts_with("and 90000 more, not listed: cpu"));
}

#[test]
fn a_job_that_starts_after_another_passes_as_soon_as_it_is_ready() {
    let mut cell = Cell::new();
    cell.submit_document(json!({"name": "db", "task": {"image": "hello:1"}}));
    cell.submit_document(json!({"name": "web", "after": ["db"], "task": {"image": "hello:1"}}));
    let late = cell.now + 2 * (START_MS + SETTLE_MS) + 10 * STEP_MS;
    while !cell.ledger.jobs[&web()].versions[0].passed {
        cell.step();
        assert!(cell.now < late, "an update would have no version to go back to");
    }
}

#[test]
fn lists_count_finished_tasks_that_they_leave_out() {
    let mut cell = Cell::new();
    for name in ["a", "b"] {
        let task = json!({"image": "hello:1", "cpu": 100, "memory": "128MiB"});
        cell.submit_document(json!({"name": name, "kind": "batch", "count": 10_000, "task": task}));
        let uid = cell.ledger.jobs[&JobKey { name: name.into(), ..web() }].uid;
        let exit = Exit { code: Some(0), signal: None, cause: Cause::Exited };
        let done = |index| Completion { uid, index, exit: exit.clone(), success: index != 7, restart_at: 0 };
        cell.entry(Command::Complete { done: (0..10_000).map(done).collect() });
    }
    cell.event(PlacerEvent::Ledger(Arc::new(cell.ledger.clone())));
    let rows = cell.core.tasks();
    let of_b = rows[10_000..].iter().map(|row| (row.key.index, row.state, row.reason.as_deref()));
    let wanted = [(0, State::Succeeded, Some("and 9998 more, not listed")), (7, State::Failed, None)];
    assert_eq!(of_b.collect::<Vec<_>>(), wanted);
    assert_eq!(cell.core.job_tasks(&rows[10_000].job).len(), 10_000);
}
