//! Exchange of usage profiles: what one node measures of a job reaches the node that gets the job's next task. Two real node
//! cores under the real placer, without lost messages.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use agent_core::{
    event::{Action, Event, RunEvent, RunId},
    node::{EstimatorConfig, NodeConfig, NodeCore},
    place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent},
};
use api::PROTOCOL;
use estimate::{Preset, Settings};
use ledger::{Command, Entry, Expect, Ledger};
use model::{
    ids::{CellId, JobKey, NodeId},
    resources::{CPU, MEMORY, Resources},
    task::Report,
    time::Now,
};
use serde_json::json;
use wire::{Hello, Welcome};

use crate::place::cell::node::config;

const MIB: u64 = 1 << 20;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

struct Node {
    core: NodeCore,
    runs: Vec<RunId>,
    alive: bool,
}

struct Cell {
    now: u64,
    ledger: Ledger,
    place: PlacerCore,
    nodes: BTreeMap<NodeId, Node>,
    nonce: u64,
    to_placer: VecDeque<PlacerEvent>,
}

impl Cell {
    fn new() -> Cell {
        let mut cell = Cell {
            now: 1_000,
            ledger: Ledger::at_newest_level(),
            place: PlacerCore::new(PlacerConfig::default()),
            nodes: BTreeMap::new(),
            nonce: 0,
            to_placer: VecDeque::new(),
        };
        cell.entry(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for id in 1..=2 {
            cell.entry(Command::Admit { node: NodeId(id), name: format!("n{id}") });
            cell.nodes.insert(NodeId(id), node(NodeId(id)));
        }
        cell.activate();
        cell
    }

    fn time(&self) -> Now {
        Now { mono_ms: self.now, wall_ms: self.now }
    }

    fn entry(&mut self, command: Command) {
        let index = self.ledger.applied + 1;
        self.ledger.apply(index, &Entry::new(None, self.now, command));
        self.placer(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
    }

    /// A new placer without profiles. Every node opens a session with it.
    fn activate(&mut self) {
        self.placer(PlacerEvent::Deposed);
        self.entry(Command::Activate { node: NodeId(1) });
        let activation = self.ledger.activation;
        self.placer(PlacerEvent::Activated { activation, ledger: Arc::new(self.ledger.clone()) });
        for id in self.alive() {
            self.nonce += 1;
            let hello = Hello { protocol: PROTOCOL.into(), placer: NodeId(1), activation, nonce: self.nonce };
            self.node(id, Event::Hello { hello, nonce: self.nonce });
        }
        self.placer_hears();
    }

    fn alive(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.alive).map(|(id, _)| *id).collect()
    }

    fn placer(&mut self, event: PlacerEvent) {
        self.to_placer.push_back(event);
        self.placer_hears();
    }

    fn placer_hears(&mut self) {
        while let Some(event) = self.to_placer.pop_front() {
            for action in self.place.handle(self.time(), event) {
                if let PlacerAction::Send { node, message: order } = action {
                    self.node(node, Event::Command(order));
                }
            }
        }
    }

    fn node(&mut self, id: NodeId, event: Event) {
        let mut events = VecDeque::from([event]);
        let mut news = Vec::new();
        let now = self.time();
        let node = self.nodes.get_mut(&id).unwrap();
        while let Some(event) = events.pop_front() {
            for action in node.core.handle(event, now) {
                match action {
                    Action::Store { ticket, .. } => {
                        events.push_back(Event::Stored { ticket, result: Ok(()) })
                    }
                    Action::Start(start) => {
                        node.runs.push(start.run);
                        events.push_back(Event::Run { run: start.run, event: RunEvent::Started { pid: 7 } });
                    }
                    Action::Welcome(Welcome::Open { session, .. }) => {
                        news.push(PlacerEvent::SessionOpened { node: id, session });
                    }
                    Action::Send(from) => news.push(PlacerEvent::Report { node: id, message: from }),
                    _ => {}
                }
            }
        }
        self.to_placer.extend(news);
    }

    /// Measures all tasks every ten seconds.
    fn run(&mut self, for_ms: u64) {
        let end = self.now + for_ms;
        while self.now < end {
            self.now += 10_000;
            for id in self.alive() {
                let used = |run: &RunId| (*run, usage(run.key.index, self.now));
                let usage = self.nodes[&id].runs.iter().map(used).collect();
                self.node(id, Event::UsageMeasured(usage));
            }
            self.placer(PlacerEvent::TimerFired);
        }
    }

    fn lose(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).unwrap().alive = false;
        self.placer(PlacerEvent::MemberDead(id));
    }

    /// Where an index runs, and what is reserved for it there.
    fn reserved(&self, index: u32) -> (NodeId, [u64; 2]) {
        let here = |(id, node): (&NodeId, &Node)| Some((*id, find_task(node, &job(), index)?));
        let (id, report) = self.nodes.iter().filter(|(_, n)| n.alive).find_map(here).expect("it runs");
        (id, [report.reservation.get(CPU), report.reservation.get(MEMORY)])
    }
}

fn job() -> JobKey {
    JobKey { owner: "ann".into(), name: "web".into() }
}

fn find_task(node: &Node, job: &JobKey, index: u32) -> Option<Report> {
    node.core.reports().into_iter().rfind(|report| report.job == *job && report.key.index == index)
}

/// A wave without a period.
fn usage(index: u32, now: u64) -> Resources {
    let wave = 0.5 + 0.5 * ((now / MINUTE) as f64 * (0.7 + 0.13 * f64::from(index))).sin();
    Resources::new((50.0 + 50.0 * wave) as u64, ((300.0 + 40.0 * wave) * MIB as f64) as u64)
}

fn node(id: NodeId) -> Node {
    let estimate = EstimatorConfig { settings: Settings::for_preset(Preset::Normal, 24 * HOUR), saved: None };
    let config = NodeConfig { estimator: Some(estimate), ..config(id, Resources::new(2_000, 8 << 30)) };
    Node { core: NodeCore::new(config), runs: Vec::new(), alive: true }
}

/// Compares with a tolerance of 25 %, because the margin of a new task is still missing.
fn near(now: [u64; 2], settled: [u64; 2]) -> bool {
    (0..2).all(|at| now[at].abs_diff(settled[at]) * 4 <= settled[at])
}

#[test]
fn an_index_that_moves_and_a_new_sibling_begin_where_the_job_had_settled() {
    let mut cell = Cell::new();
    let document = json!({"name": "web", "band": "batch", "count": 1, "task": {"image": "hello:1", "cpu": "500m", "memory": "1GiB"}});
    let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
    cell.entry(Command::submit(job(), document, images, Expect::Any));
    cell.run(MINUTE);
    let (first, limit) = cell.reserved(0);
    assert_eq!(limit, [500, 1 << 30]);
    cell.run(24 * HOUR);
    let (_, settled) = cell.reserved(0);
    assert!(settled[0] < 200 && settled[1] < 500 * MIB, "{settled:?}");
    // A new placer gets the profile from the node.
    cell.activate();
    cell.run(MINUTE);

    cell.entry(Command::Scale { job: job(), count: 2, expect: Expect::Any });
    let (other, sibling) = cell.reserved(1);
    assert_ne!(first, other, "spread over the nodes");
    assert!(near(sibling, settled), "at once: {sibling:?}, settled {settled:?}");

    cell.lose(first);
    cell.run(MINUTE);
    let (now, moved) = cell.reserved(0);
    assert!(now == other && near(moved, settled), "{moved:?}, settled {settled:?}");

    // There is no profile of another job.
    let stranger = JobKey { owner: "bob".into(), name: "web".into() };
    let document = json!({"name": "web", "band": "batch", "count": 1, "task": {"image": "hello:1", "cpu": "500m", "memory": "1GiB"}});
    let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
    cell.entry(Command::submit(stranger.clone(), document, images, Expect::Any));
    cell.run(MINUTE);
    let report = find_task(&cell.nodes[&other], &stranger, 0).unwrap();
    assert_eq!(report.reservation, report.request, "other people's job of the same name");
}
