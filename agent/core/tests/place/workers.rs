//! The placer with one worker, and the ledger between them.

use std::sync::Arc;

use agent_core::place::{PlacerAction, PlacerCore, PlacerEvent};
use ledger::{Answer, Command, Entry, Expect, Ledger, Role, WorkerStep};
use model::{
    ids::{CellId, JobKey, NodeId, TaskKey},
    resources::{CPU, Resources},
    time::Now,
};
use serde_json::{Value, json};
use wire::{AgentReport, Delta, FromAgent, LeaseRequest, PlacerCommand, SessionId};

use crate::place::models::NodeModel;

/// The full node has no room.
const FULL: NodeId = NodeId(0);
const WORKER: NodeId = NodeId(1);
const SESSION: SessionId = SessionId { placer: 1, agent: 1 };

struct Cell {
    core: PlacerCore,
    ledger: Ledger,
    worker: NodeModel,
    number: u64,
    now_ms: u64,
    proposed: Vec<Command>,
    /// The commands sent to the worker.
    sent: Vec<PlacerCommand>,
    is_closed: bool,
}

fn key(name: &str) -> JobKey {
    JobKey { owner: "ann".into(), name: name.into() }
}

fn join(name: &str) -> Command {
    Command::Join { node: WORKER, name: name.into(), token_hash: "a".repeat(64), addr: None }
}

impl Cell {
    fn new() -> Cell {
        let (core, ledger, proposed, sent) = Default::default();
        let worker = NodeModel::new(WORKER, "w", 2, 8);
        let mut cell =
            Cell { core, ledger, worker, number: 0, now_ms: 1_000, proposed, sent, is_closed: false };
        cell.entry(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        cell.entry(Command::Admit { node: FULL, name: "n".into() });
        cell.entry(Command::Token {
            hash: "a".repeat(64),
            role: Role::Worker,
            name: None,
            uses: 1,
            ttl_ms: 1,
        });
        cell.entry(join("w"));
        cell.entry(Command::Activate { node: FULL });
        cell.handle(PlacerEvent::Activated {
            activation: cell.ledger.activation,
            ledger: Arc::new(cell.ledger.clone()),
        });
        cell.handle(PlacerEvent::SessionOpened { node: FULL, session: SESSION });
        let report = NodeModel::new(FULL, "n", 0, 0).full();
        let message = Box::new(FromAgent { session: SESSION, number: 0, report, profiles: Vec::new() });
        cell.handle(PlacerEvent::Report { node: FULL, message });
        cell.connect();
        cell.commit();
        cell
    }

    fn connect(&mut self) {
        self.number = 0;
        self.is_closed = false;
        self.handle(PlacerEvent::SessionOpened { node: WORKER, session: SESSION });
        self.report(self.worker.full());
    }

    fn handle(&mut self, event: PlacerEvent) {
        for action in self.core.handle(Now { mono_ms: self.now_ms, wall_ms: self.now_ms }, event) {
            match action {
                PlacerAction::Propose(command) => self.proposed.push(command),
                PlacerAction::Send { node: WORKER, message } => self.sent.push(message.command),
                PlacerAction::CloseSession { node: WORKER, .. } => self.is_closed = true,
                _ => {}
            }
        }
    }

    fn entry(&mut self, command: Command) -> Answer {
        let answer = self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, 0, command));
        self.handle(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
        answer
    }

    fn commit(&mut self) {
        std::mem::take(&mut self.proposed).into_iter().for_each(|command| drop(self.entry(command)));
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.handle(PlacerEvent::TimerFired);
    }

    fn report(&mut self, report: AgentReport) {
        let message =
            Box::new(FromAgent { session: SESSION, number: self.number, report, profiles: Vec::new() });
        self.number += 1;
        self.handle(PlacerEvent::Report { node: WORKER, message });
    }

    fn submit(&mut self, name: &str, keys: Value) {
        let task = json!({"image": "hello:1", "cpu": 0.1, "memory": "128MiB"});
        let mut document = json!({"name": name, "band": "batch", "task": task});
        model::job::document::merge(&mut document, keys);
        let images = [("hello:1".into(), "sha256:00".into())].into();
        let submit = Command::submit(key(name), document, images, Expect::Any);
        assert!(matches!(self.entry(submit), Answer::Done { .. }));
    }

    /// The worker accepts all that it was offered.
    fn accept(&mut self) -> Vec<TaskKey> {
        let mut keys = Vec::new();
        for command in std::mem::take(&mut self.sent) {
            let PlacerCommand::Offer(offer) = command else { continue };
            keys.push(offer.key);
            self.worker.offers.insert(offer.key, *offer);
        }
        for key in &keys {
            let accepted = self.worker.accepted(*key).unwrap();
            self.report(accepted);
        }
        keys
    }

    fn run(&mut self, name: &str, document: Value) -> TaskKey {
        self.submit(name, document);
        self.commit();
        self.accept()[0]
    }

    fn is_entrusted(&self, task: TaskKey) -> bool {
        self.ledger.entrusted_to(WORKER).tasks.contains_key(&task)
    }
}

#[test]
fn an_offer_waits_for_its_entry_and_a_task_that_has_left_is_withdrawn() {
    let mut cell = Cell::new();
    cell.submit("web", json!({}));
    assert_eq!(cell.accept(), []);
    // The first proposal is lost.
    cell.proposed.clear();
    cell.pass(1_000);
    cell.commit();
    let task = cell.accept()[0];
    cell.pass(60_000);
    cell.commit();
    assert!(cell.is_entrusted(task));

    cell.entry(Command::Stop { job: key("web"), index: None });
    let generation = cell.worker.tasks.remove(&task).unwrap().generation;
    cell.report(AgentReport::Delta(Delta { gone: vec![task], ..Delta::default() }));
    cell.pass(1_000);
    cell.commit();
    assert!(!cell.is_entrusted(task) && cell.ledger.entrusted_to(WORKER).has_had(task, generation));
    assert!(cell.ledger.part_for(WORKER).jobs.is_empty());
}

#[test]
fn a_worker_that_ignores_a_stop_loses_the_task_after_its_grace() {
    let mut cell = Cell::new();
    let task = cell.run("web", json!({"task": {"grace": "60s"}}));
    cell.entry(Command::Stop { job: key("web"), index: None });
    for (ms, is_entrusted) in [(1_000, true), (60_000, true), (31_000, false)] {
        cell.pass(ms);
        cell.commit();
        assert_eq!(cell.is_entrusted(task), is_entrusted);
    }
    cell.pass(1_000);
    assert!(cell.is_closed);
    cell.connect();
    assert_eq!(cell.core.tasks(), []);
}

#[test]
fn a_task_that_nothing_has_replaced_goes_on_when_its_worker_is_back() {
    let mut cell = Cell::new();
    let task = cell.run("web", json!({}));
    cell.handle(PlacerEvent::SessionClosed { node: WORKER, session: SESSION });
    for _ in 0..4 {
        cell.pass(60_000);
        cell.commit();
    }
    cell.connect();
    assert!(
        cell.is_entrusted(task) && !cell.sent.iter().any(|sent| matches!(sent, PlacerCommand::Stop { .. }))
    );
}

#[test]
fn a_worker_that_claims_to_be_large_and_empty_gets_no_more_than_fits() {
    let mut cell = Cell::new();
    cell.worker.info.capacity = Resources::new(64_000, 8 << 30);
    cell.connect();
    cell.submit("web", json!({"count": 10, "band": "production", "task": {"cpu": 1}}));
    cell.commit();
    assert_eq!(cell.accept().len(), 2);
    cell.worker.tasks.values_mut().for_each(|task| task.request = Resources::default());
    cell.connect();
    cell.commit();
    assert_eq!(cell.accept(), []);

    cell.entry(Command::Worker(WORKER, WorkerStep::SetCapacity([(CPU, 3_000)].into_iter().collect())));
    assert!(cell.is_closed);
    cell.connect();
    cell.commit();
    assert_eq!(cell.accept().len(), 1);
}

#[test]
fn a_worker_gets_no_longer_lease_than_its_task_has() {
    let mut cell = Cell::new();
    let key = cell.run("db", json!({"singleton": "strict", "lease": "5s"}));
    let generation = cell.worker.tasks[&key].generation;
    cell.report(AgentReport::AskLease(LeaseRequest {
        key,
        generation,
        lease_ms: u64::MAX,
        asked_ms: 0,
        is_renewal: false,
    }));
    cell.commit();
    assert_eq!(
        cell.ledger.leases.iter().map(|(_, lease)| lease.holder.lease_ms).collect::<Vec<_>>(),
        [5_000]
    );
}

#[test]
fn the_proxy_and_jobs_that_say_so_stay_off_workers_whatever_labels_those_report() {
    let mut cell = Cell::new();
    cell.worker.info.labels = [("node.role".into(), "full".into()), ("zone".into(), "safe".into())].into();
    cell.connect();
    cell.submit("covey-proxy", json!({"kind": "system"}));
    cell.submit("picky", json!({"require": ["node.role!=worker"]}));
    cell.submit("zoned", json!({"require": ["zone=safe"]}));
    (0..3).for_each(|_| cell.commit());
    assert_eq!(cell.accept(), []);
}

#[test]
fn the_ledger_keeps_a_workers_name_and_role_and_one_full_node() {
    let mut cell = Cell::new();
    cell.entry(Command::Token {
        hash: "c".repeat(64),
        role: Role::Worker,
        name: None,
        uses: 1,
        ttl_ms: 1 << 30,
    });
    let unlabel = Command::Label { node: WORKER, labels: [("node.role".into(), None)].into() };
    for command in [
        join("db1"),
        Command::Join { node: FULL, name: "n".into(), token_hash: "c".repeat(64), addr: None },
        unlabel,
        Command::Activate { node: WORKER },
        Command::Worker(FULL, WorkerStep::GiveUpVote),
    ] {
        assert!(matches!(cell.entry(command.clone()), Answer::Refused(_)), "{command:?}");
    }
    cell.entry(Command::Token { hash: "b".repeat(64), role: Role::Node, name: None, uses: 1, ttl_ms: 1 });
    cell.entry(Command::Join { node: WORKER, name: "w".into(), token_hash: "b".repeat(64), addr: None });
    assert!(cell.ledger.is_worker(WORKER));
    cell.entry(Command::Remove { node: WORKER, proof: None });
    assert!(cell.ledger.is_worker(WORKER) && cell.ledger.part_for(FULL).is_worker(WORKER));
}
