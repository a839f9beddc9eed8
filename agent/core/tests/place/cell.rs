//! A random test of a whole cell: real node cores under changing placers, with models of machines, disks and links. Messages
//! are lost only when a session ends; agents crash, machines lose power, members are declared dead, rightly or not. The checks
//! run after each event; at the end, without faults, everything must be as users asked for. `SEED=n` runs and prints one seed,
//! `SEEDS=n` sets the number of seeds.
//!
//! The jobs have no network. Otherwise most random steps would go into delivering the service list.

mod allocs;
mod checks;
mod contention;
pub(crate) mod node;
mod rest;

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use agent_core::place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent};
use ledger::{Answer, Command, Entry, Expect, Ledger};
use model::{
    ids::{CellId, JobKey, NodeId},
    time::Now,
};
use placement::view::NodeStatus;
use serde_json::json;

use self::{checks::Checks, contention::Contention, node::Node};
use crate::node::random::dice::Dice;

const SEEDS: u64 = 100;
const STEPS: u32 = 600;
const NODES: u64 = 3;

#[test]
fn random_cell() {
    if let Ok(seed) = env::var("SEED") {
        play(seed.parse().unwrap(), true);
        return;
    }
    let seeds = env::var("SEEDS").map_or(SEEDS, |n| n.parse().unwrap());
    let mut reached: BTreeMap<String, u32> = BTreeMap::new();
    for seed in 0..seeds {
        let played = catch_unwind(AssertUnwindSafe(|| play(seed, false)));
        for (what, n) in played.unwrap_or_else(|_| panic!("SEED={seed} plays it alone")) {
            *reached.entry(what).or_default() += n;
        }
    }
    // Without this check, a cell that does nothing would pass.
    let wanted = [
        "offer",
        "stop",
        "keep",
        "forget",
        "restart",
        "amend",
        "changed",
        "not_changed",
        "commit",
        "gone",
        "activation",
        "accepted",
        "refused",
        "started",
        "succeeded",
        "failed",
    ];
    for what in wanted {
        assert!(reached.get(what).is_some_and(|n| *n > 5), "{what} is rare: {reached:?}");
    }
}

/// In this run, a node refuses an update in place while a restart of the task has to wait.
#[test]
fn a_refused_update_is_not_repeated_without_end() {
    play(731, false);
}

fn play(seed: u64, print: bool) -> BTreeMap<String, u32> {
    let mut cell = Cell::new(seed, print);
    for _ in 0..STEPS {
        cell.step(Cell::people);
    }
    cell.settle();
    cell.reached
}

struct Cell {
    print: bool,
    dice: Dice,
    now: u64,
    ledger: Ledger,
    place: PlacerCore,
    wake: Option<u64>,
    proposed: VecDeque<Command>,
    nodes: BTreeMap<NodeId, Node>,
    nonce: u64,
    standing: BTreeMap<NodeId, NodeStatus>,
    checks: Checks,
    /// Set if jobs of different priorities contend for the nodes.
    contention: Option<Contention>,
    reached: BTreeMap<String, u32>,
}

impl Cell {
    fn new(seed: u64, print: bool) -> Cell {
        let mut cell = Cell {
            print,
            dice: Dice::new(seed),
            now: 1_000,
            ledger: Ledger::at_newest_level(),
            place: PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() }),
            wake: None,
            proposed: VecDeque::new(),
            nodes: BTreeMap::new(),
            nonce: 0,
            standing: BTreeMap::new(),
            checks: Checks::default(),
            contention: None,
            reached: BTreeMap::new(),
        };
        cell.entry(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for id in 1..=NODES {
            cell.entry(Command::Admit { node: NodeId(id), name: format!("n{id}") });
            cell.nodes.insert(NodeId(id), Node::new(NodeId(id)));
        }
        cell.activate();
        cell
    }

    fn step(&mut self, people: fn(&mut Cell)) {
        let id = NodeId(1 + self.dice.below(NODES as usize) as u64);
        match self.dice.below(100) {
            0..10 => people(self),
            10..28 => self.agent_hears(id),
            28..46 => self.placer_hears(id),
            46..62 => self.on_node(id, |node, _| node.stored()),
            62..80 => self.on_node(id, |node, dice| node.moves(dice)),
            80..85 => self.pass(10),
            85..88 => self.pass(500),
            88..92 => self.commit(),
            92 => self.on_node(id, |node, dice| Some(node.resize(dice.chance(50)))),
            93 => self.pass(2_500),
            94 if self.dice.chance(20) => self.activate(),
            95 => self.hang_up(id),
            96 if self.dice.chance(50) => self.crash(id, false),
            97 if self.dice.chance(20) => self.crash(id, true),
            98 => self.membership(id),
            _ => self.connect(id),
        }
        self.check();
    }

    fn people(&mut self) {
        let kinds = ["service", "service", "batch"];
        let at = self.dice.below(kinds.len());
        let job = JobKey { owner: "me".into(), name: ["a", "b", "c"][at].into() };
        let index = self.dice.chance(60).then(|| self.dice.below(3) as u32);
        let count = self.dice.below(4) as u32;
        let command = match self.dice.below(10) {
            0..5 => {
                let cpu = [300, 400, 1500][self.dice.below(3)];
                let document = json!({
                    "name": job.name, "kind": kinds[at], "count": count, "band": "batch",
                    "task": {"image": "hello:1", "network": "none", "cpu": format!("{cpu}m"), "memory": "128MiB",
                        "env": {"A": if self.dice.chance(40) { "b" } else { "c" }}},
                });
                let images = BTreeMap::from([("hello:1".to_string(), "sha256:00".to_string())]);
                Command::submit(job, document, images, Expect::Any)
            }
            5..7 => Command::Scale { job, count, expect: Expect::Any },
            7 => Command::Restart { job, index },
            _ => Command::Stop { job, index },
        };
        self.entry(command);
    }

    fn entry(&mut self, command: Command) {
        self.say(|| format!("{command:?}"));
        let index = self.ledger.applied + 1;
        let answer = self.ledger.apply(index, &Entry::new(None, self.now, command));
        if !matches!(answer, Answer::Refused(_)) {
            self.event(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
        }
    }

    fn commit(&mut self) {
        if let Some(command) = self.proposed.pop_front() {
            self.reach("commit");
            self.entry(command);
        }
    }

    /// Another placer takes over. The previous one has stopped sending by then (PROTOCOL placer-lease).
    fn activate(&mut self) {
        self.reach("activation");
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids.into_iter().for_each(|id| self.hang_up(id));
        self.event(PlacerEvent::Deposed);
        self.proposed.clear();
        self.entry(Command::Activate { node: NodeId(1) });
        self.standing.clear();
        self.event(PlacerEvent::Activated {
            activation: self.ledger.activation,
            ledger: Arc::new(self.ledger.clone()),
        });
    }

    fn event(&mut self, event: PlacerEvent) {
        self.say(|| format!("placer: {event:?}"));
        let actions = self.place.handle(self.time(), event);
        for action in actions {
            self.say(|| format!("    {action:?}"));
            match action {
                PlacerAction::Send { node: id, message: order } => {
                    self.checks.told(&order.command, &self.ledger);
                    self.reach(node::word(&order.command));
                    let node = self.nodes.get_mut(&id).unwrap();
                    assert_eq!(node.session, Some(order.session), "an order on no session of its");
                    match (&mut self.contention, self.place.view()) {
                        (Some(contention), Some((_, view))) => {
                            node.orders.extend(contention.sent(order, view, &self.ledger))
                        }
                        _ => node.orders.push_back(order),
                    }
                }
                PlacerAction::CloseSession { node: id, session } => {
                    if self.nodes[&id].session == Some(session) {
                        self.hang_up(id);
                    }
                }
                PlacerAction::Propose(command) => self.proposed.push_back(command),
                PlacerAction::ViewChanged => {}
                PlacerAction::SetTimer { mono_ms } => self.wake = Some(mono_ms),
            }
        }
        let rows = self.place.nodes();
        for row in rows {
            if self.standing.insert(row.id, row.status) != Some(NodeStatus::Gone)
                && row.status == NodeStatus::Gone
            {
                self.reach("gone");
                self.checks.declared_gone(row.id);
                self.contention.iter_mut().for_each(|c| c.checks.node_lost = true);
            }
        }
    }

    fn time(&self) -> Now {
        Now { mono_ms: self.now, wall_ms: self.now }
    }

    fn pass(&mut self, ms: u64) {
        self.now += ms;
        if self.wake.is_some_and(|at| at <= self.now) {
            self.wake = None;
            self.event(PlacerEvent::TimerFired);
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let now = self.time();
        ids.into_iter().for_each(|id| self.on_node(id, |node, _| node.wakes(now)));
    }

    /// Passes an event to a node's core, and carries out the actions.
    fn on_node(
        &mut self,
        id: NodeId,
        what: impl FnOnce(&mut Node, &mut Dice) -> Option<agent_core::event::Event>,
    ) {
        let now = self.time();
        let Some(event) = what(self.nodes.get_mut(&id).unwrap(), &mut self.dice) else { return };
        self.say(|| format!("{id}: {event:?}"));
        let node = self.nodes.get_mut(&id).unwrap();
        let told = node.handle(event, now);
        self.heed(id, told);
    }

    fn heed(&mut self, id: NodeId, told: node::Told) {
        if let Some(contention) = &mut self.contention {
            contention.checks.observe(id, &self.nodes[&id], &told.started);
        }
        for run in &told.started {
            self.say(|| format!("    starts {run}"));
            let node = &self.nodes[&id];
            let copy = &node.runs[run];
            self.checks.starts(id, *run, copy.batch, &self.ledger);
        }
        for kind in told.notes {
            self.reach(&kind);
        }
        if let Some(session) = told.opened {
            let node = self.nodes.get_mut(&id).unwrap();
            if node.greeting.take() != Some(session.placer) {
                // The stream that carries this response is already closed.
                node.reports.clear();
                return self.on_node(id, |_, _| Some(agent_core::event::Event::SessionClosed(session)));
            }
            node.session = Some(session);
            self.event(PlacerEvent::SessionOpened { node: id, session });
        }
    }

    fn agent_hears(&mut self, id: NodeId) {
        let Some(order) = self.nodes.get_mut(&id).unwrap().orders.pop_front() else { return };
        let events = match &mut self.contention {
            Some(contention) => contention.delivered(order, &self.nodes[&id]),
            None => vec![agent_core::event::Event::Command(order)],
        };
        events.into_iter().for_each(|event| self.on_node(id, |_, _| Some(event)));
    }

    fn placer_hears(&mut self, id: NodeId) {
        let from = self.nodes.get_mut(&id).unwrap().reports.pop_front();
        if let Some(mut from) = from {
            if let Some(contention) = &self.contention {
                contention.reported(&mut from, self.nodes.get_mut(&id).unwrap());
            }
            self.event(PlacerEvent::Report { node: id, message: Box::new(from) });
        }
    }

    fn connect(&mut self, id: NodeId) {
        if self.nodes[&id].session.is_some() || self.nodes[&id].cut {
            return;
        }
        // Repeated only if it seems lost.
        if self.nodes[&id].greeting.is_some() && !self.dice.chance(5) {
            return;
        }
        let Some(activation) = self.place.activation() else { return };
        self.nonce += 1;
        self.nodes.get_mut(&id).unwrap().greeting = Some(self.nonce);
        let nonce = self.nonce;
        self.on_node(id, |node, _| Some(node.hello(activation, nonce)));
    }

    /// Ends a session. Messages in both directions are lost.
    fn hang_up(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.orders.clear();
        node.reports.clear();
        node.greeting = None;
        let Some(session) = node.session.take() else { return };
        self.on_node(id, |_, _| Some(agent_core::event::Event::SessionClosed(session)));
        self.nodes.get_mut(&id).unwrap().reports.clear();
        self.event(PlacerEvent::SessionClosed { node: id, session });
    }

    fn crash(&mut self, id: NodeId, power: bool) {
        self.say(|| format!("{id}: crashes, power: {power}"));
        let session = self.nodes[&id].session;
        let now = self.time();
        let told = self.nodes.get_mut(&id).unwrap().restart(power, &mut self.dice, now);
        if let Some(session) = session {
            self.event(PlacerEvent::SessionClosed { node: id, session });
        }
        self.heed(id, told);
    }

    /// Cuts a node off, which may or may not be noticed, or reconnects it.
    fn membership(&mut self, id: NodeId) {
        let cut = !self.nodes[&id].cut;
        self.nodes.get_mut(&id).unwrap().cut = cut;
        match cut {
            true => {
                self.hang_up(id);
                if self.dice.chance(70) {
                    self.event(PlacerEvent::MemberDead(id));
                }
            }
            false => self.event(PlacerEvent::MemberAlive(id)),
        }
    }

    fn reach(&mut self, what: &str) {
        *self.reached.entry(what.to_string()).or_default() += 1;
    }

    fn say(&self, text: impl FnOnce() -> String) {
        if self.print {
            println!("{} {}", self.now, text());
        }
    }

    fn check(&self) {
        self.checks.now(&self.nodes);
        if let Some((_, view)) = self.place.view() {
            checks::one_offer_each(view);
        }
    }
}
