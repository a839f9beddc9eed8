//! The placer's work grows with the change, not with the cell. Allocations stand in for work.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use agent_core::{
    cell::standby::MIN_LARGE_CELL_MEMBERS,
    place::{PlacerAction, PlacerConfig, PlacerCore, PlacerEvent},
};
use ledger::{Answer, Command, Entry, Expect, Ledger};
use model::{
    ids::{CellId, JobKey, NodeId},
    time::Now,
};
use serde_json::json;
use wire::{AgentReport, FromAgent, Offer, PlacerCommand, SessionId, ToAgent};

use crate::place::models::NodeModel;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: passes all calls on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        unsafe { System.dealloc(at, layout) }
    }
}

const SESSION: SessionId = SessionId { placer: 1, agent: 1 };
/// A node has room for two tasks, and there is a job for every ten nodes.
const JOB_TASKS: usize = 16;

/// A placer and its ledger, with nodes that accept every offer.
#[derive(Default)]
struct TestCell {
    core: PlacerCore,
    ledger: Ledger,
    nodes: BTreeMap<NodeId, NodeModel>,
    next_reports: BTreeMap<NodeId, u64>,
    events: VecDeque<PlacerEvent>,
    now_ms: u64,
    /// The time that passes before each event.
    step_ms: u64,
    offers: usize,
}

impl TestCell {
    fn filled(nodes: usize) -> TestCell {
        let mut cell = TestCell::default();
        cell.commit(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for node in (1..=nodes as u64).map(NodeId) {
            let name = format!("n{}", node.0);
            cell.nodes.insert(node, NodeModel::new(node, &name, 2, 8));
            cell.commit(Command::Admit { node, name });
        }
        cell.fail_over();
        for _ in 0..nodes / 10 {
            cell.submit();
        }
        cell
    }

    fn commit(&mut self, command: Command) {
        let answer = self.ledger.apply(self.ledger.applied + 1, &Entry::new(None, self.now_ms, command));
        assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
        self.events.push_back(PlacerEvent::Ledger(Arc::new(self.ledger.clone())));
    }

    fn report(&mut self, node: NodeId, report: AgentReport) {
        let next = self.next_reports.entry(node).or_default();
        let message = Box::new(FromAgent { session: SESSION, number: *next, report, profiles: Vec::new() });
        *next += 1;
        self.events.push_back(PlacerEvent::Report { node, message });
    }

    fn accept(&mut self, id: NodeId, offer: Offer) {
        let key = offer.key;
        let node = self.nodes.get_mut(&id).unwrap();
        node.offers.insert(key, offer);
        let accepted = node.accepted(key).unwrap();
        node.becomes(key, &["running"]);
        let running = AgentReport::Delta(node.delta(&[key]));
        self.report(id, accepted);
        self.report(id, running);
        self.offers += 1;
    }

    /// Handles each event in a step of its own, which is the most expensive way.
    fn deliver(&mut self) {
        while let Some(event) = self.events.pop_front() {
            self.now_ms += self.step_ms;
            for action in self.core.handle(Now { mono_ms: self.now_ms, wall_ms: self.now_ms }, event) {
                match action {
                    PlacerAction::Propose(command) => self.commit(command),
                    PlacerAction::Send {
                        node,
                        message: ToAgent { command: PlacerCommand::Offer(offer), .. },
                    } => {
                        self.accept(node, *offer);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Runs for long enough that a dead node is gone, and that delayed work is done.
    fn settle(&mut self) {
        self.deliver();
        for _ in 0..3 {
            self.now_ms += self.ledger.settings.lost_after_ms;
            self.events.push_back(PlacerEvent::TimerFired);
            self.deliver();
        }
    }

    fn fail_over(&mut self) {
        self.commit(Command::Activate { node: NodeId(1) });
        let ledger = Arc::new(self.ledger.clone());
        self.events = [PlacerEvent::Activated { activation: ledger.activation, ledger }].into();
        self.next_reports.clear();
        let reports: Vec<_> = self.nodes.iter().map(|(id, node)| (*id, node.full())).collect();
        for (node, report) in reports {
            self.events.push_back(PlacerEvent::SessionOpened { node, session: SESSION });
            self.report(node, report);
        }
        self.settle();
    }

    fn submit(&mut self) {
        let job = JobKey { owner: "ann".into(), name: format!("job{}", self.ledger.jobs.len()) };
        let document = json!({"name": job.name, "band": "production", "count": JOB_TASKS,
            "task": {"image": "hello:1", "cpu": "1", "memory": "1GiB"}});
        let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
        self.commit(Command::submit(job, document, images, Expect::Any));
        self.settle();
    }

    fn lose_a_full_node(&mut self) {
        let node = *self.nodes.iter().rfind(|(_, node)| node.tasks.len() == 2).unwrap().0;
        self.nodes.remove(&node);
        self.events
            .extend([PlacerEvent::SessionClosed { node, session: SESSION }, PlacerEvent::MemberDead(node)]);
        self.settle();
    }

    fn report_usage(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let node = self.nodes.get_mut(&id).unwrap();
            node.tasks.values_mut().for_each(|task| task.usage.add(&task.request));
            let delta = node.delta(&node.tasks.keys().copied().collect::<Vec<_>>());
            self.report(id, AgentReport::Delta(delta));
        }
        self.settle();
    }

    /// Counts the allocations of a change that follows a round of usage reports, and checks its number of offers.
    fn measure(&mut self, change: fn(&mut TestCell), offers: usize) -> u64 {
        self.report_usage();
        self.offers = 0;
        let before = ALLOCATIONS.get();
        change(self);
        assert_eq!(self.offers, offers);
        ALLOCATIONS.get() - before
    }
}

fn costs(mut cell: TestCell) -> [(&'static str, u64); 3] {
    let nodes = cell.nodes.len() as u64;
    [
        ("a submission", cell.measure(TestCell::submit, JOB_TASKS)),
        ("a lost node", cell.measure(TestCell::lose_a_full_node, 2)),
        ("a failover, for each node", cell.measure(TestCell::fail_over, 0) / nodes),
    ]
}

#[test]
fn a_submission_a_lost_node_and_a_first_report_cost_the_same_in_a_larger_cell() {
    let small = costs(TestCell::filled(MIN_LARGE_CELL_MEMBERS));
    let large = costs(TestCell::filled(3 * MIN_LARGE_CELL_MEMBERS));
    for ((what, small), (_, large)) in small.into_iter().zip(large) {
        assert!(large < small * 3 / 2, "{what}: {small} allocations, and {large} with three times the nodes");
    }
}

#[test]
fn extended_service_entries_equal_those_built_from_all_nodes() {
    let mut cell = TestCell::filled(20);
    cell.core = PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() });
    cell.step_ms = 10;
    cell.fail_over();
    cell.measure(TestCell::lose_a_full_node, 2);
}

#[test]
fn tasks_are_unknown_exactly_until_their_node_has_reported() {
    let mut cell = TestCell::filled(20);
    let silent = cell.nodes.split_off(&NodeId(11));
    cell.core = PlacerCore::new(PlacerConfig {
        checks_plans: true,
        silent_after_ms: u64::MAX,
        ..PlacerConfig::default()
    });
    cell.fail_over();
    let mut unknown: Vec<_> = silent.values().flat_map(|node| node.tasks.keys().copied()).collect();
    unknown.sort();
    let pending = &cell.core.plan().unwrap().pending;
    assert_eq!(pending.keys().collect::<Vec<_>>(), unknown);
    assert!(unknown.iter().all(|key| pending.get(key).unwrap().unknown));
    assert!(cell.nodes.values().flat_map(|node| node.tasks.keys()).all(|key| !pending.contains_key(key)));
}
