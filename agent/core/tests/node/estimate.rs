//! Reservations and the predicted peak in the node's core, and when changes are reported.

mod sizing;

use agent_core::{
    event::{Action, Event, RunEvent, RunId},
    node::{EstimatorConfig, NodeCore},
};
use api::PROTOCOL;
use estimate::{Preset, SavedState, Settings};
use model::{
    ids::{Activation, Generation, NodeId, TaskKey, Uid, Version},
    job::{Band, Kind},
    node::Allocations,
    resources::{CPU, MEMORY, Resources},
    task::TaskSpec,
    time::Now,
};
use wire::{AgentReport, FromAgent, Hello, Offer, OfferRefusal, PlacerCommand, SessionId, ToAgent, Welcome};

use crate::node::{script::config, spec::spec};

const MIB: u64 = 1 << 20;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// The limit of each task. The node has one core and 1 GiB.
const LIMIT: [u64; 2] = [200, 200 * MIB];

struct Node {
    core: NodeCore,
    now: Now,
    session: SessionId,
    seq: u64,
    runs: Vec<RunId>,
    /// The newest allocations that the placer has, and the number of its messages.
    books: Allocations,
    heard: usize,
    refused: Vec<OfferRefusal>,
}

fn estimates(learned: Option<SavedState>) -> Option<EstimatorConfig> {
    Some(EstimatorConfig { settings: Settings::for_preset(Preset::Normal, 24 * HOUR), saved: learned })
}

impl Node {
    fn new(learned: Option<SavedState>, mono_ms: u64) -> Node {
        let mut config = agent_core::node::NodeConfig { estimator: estimates(learned), ..config() };
        // The capacity is five task limits plus the headroom for prod.
        config.node.capacity = Resources::new(1000, 5 * LIMIT[1] + 64 * MIB);
        let session = SessionId { placer: 1, agent: 1 };
        let mut node = Node {
            core: NodeCore::new(config),
            now: Now { mono_ms, wall_ms: 1 },
            session,
            seq: 0,
            runs: Vec::new(),
            books: Allocations::default(),
            heard: 0,
            refused: Vec::new(),
        };
        let hello = Hello {
            protocol: PROTOCOL.into(),
            placer: NodeId(1),
            activation: Activation { cell: 1, index: 3 },
            nonce: 1,
        };
        node.tell(Event::Hello { hello, nonce: 1 });
        node
    }

    fn tell(&mut self, event: Event) {
        for action in self.core.handle(event, self.now) {
            match action {
                Action::Store { ticket, .. } => self.tell(Event::Stored { ticket, result: Ok(()) }),
                Action::Welcome(Welcome::Open { session, .. }) => self.session = session,
                Action::Start(start) => {
                    self.runs.push(start.run);
                    self.tell(Event::Run { run: start.run, event: RunEvent::Started { pid: 7 } });
                }
                Action::Send(from) => self.hear(*from),
                _ => {}
            }
        }
    }

    fn hear(&mut self, from: FromAgent) {
        self.heard += 1;
        self.books = match from.report {
            AgentReport::Full { allocations, .. } => allocations,
            AgentReport::AskLease(_) => return,
            AgentReport::Delta(delta)
            | AgentReport::Accepted { delta, .. }
            | AgentReport::StillReady { delta, .. }
            | AgentReport::UpdateRefused { delta, .. } => delta.allocations,
            AgentReport::Refused { refused, delta, .. } => {
                self.refused.push(refused);
                delta.allocations
            }
        };
    }

    fn offer(&mut self, job: &str, index: u32, band: Band, estimate: bool) {
        let mut spec = spec(job, Kind::Service);
        spec.band = band;
        spec.estimate = estimate;
        spec.request = Resources::new(LIMIT[0], LIMIT[1]);
        self.offer_spec(index, spec);
    }

    fn offer_spec(&mut self, index: u32, spec: TaskSpec) {
        self.seq += 1;
        let uid = Uid { cell: 1, index: 10 + u64::from(spec.job.name.as_bytes()[0]), part: 0 };
        let offer = Offer::new(
            TaskKey { uid, index },
            Generation { cell: 1, activation: 3, seq: self.seq },
            Version { cell: 1, number: 1 },
            spec,
        );
        self.tell(Event::Command(ToAgent::new(self.session, PlacerCommand::Offer(Box::new(offer)))));
    }

    /// Measures all running tasks every two seconds.
    fn run(&mut self, for_ms: u64, usage: impl Fn(usize, u64) -> Resources) {
        let end = self.now.mono_ms + for_ms;
        while self.now.mono_ms < end {
            self.now.mono_ms += 2_000;
            self.now.wall_ms += 2_000;
            let usage = self.runs.iter().enumerate().map(|(at, run)| (*run, usage(at, self.now.mono_ms)));
            let measured = Event::UsageMeasured(usage.collect());
            self.tell(measured);
        }
    }

    fn reservation(&self, at: usize) -> [u64; 2] {
        let report = self.core.report(self.runs[at].key).unwrap();
        [report.reservation.get(CPU), report.reservation.get(MEMORY)]
    }

    fn peak(&self) -> [u64; 2] {
        let peak = &self.books.predicted.as_ref().unwrap().peak;
        [peak.get(CPU), peak.get(MEMORY)]
    }
}

fn steady(_: usize, _: u64) -> Resources {
    Resources::new(20, 40 * MIB)
}

#[test]
fn a_reservation_starts_at_the_limit_falls_slowly_and_rises_at_once() {
    let mut node = Node::new(None, 5_000);
    node.offer("web", 0, Band::Production, true);
    node.run(5 * MINUTE, steady);
    assert_eq!((node.reservation(0), node.peak()), (LIMIT, LIMIT), "held while tasks start");
    node.run(12 * HOUR, steady);
    let [cpu, memory] = node.reservation(0);
    assert!((20..40).contains(&cpu) && (40 * MIB..60 * MIB).contains(&memory), "{cpu} {memory}");
    let band = node.books.bands[&Band::Production].clone();
    assert_eq!([band.request.get(CPU), band.reservation.get(CPU)], [LIMIT[0], cpu], "the placer knows");
    let confidence = node.books.predicted.as_ref().unwrap().confidence_permille.get(CPU);
    assert!((500..=1000).contains(&confidence), "{confidence}");
    // One measurement is enough.
    node.run(2_000, |_, _| Resources::new(150, 190 * MIB));
    let [cpu, memory] = node.reservation(0);
    assert!(cpu >= 150 && memory >= 190 * MIB, "{cpu} {memory}");
    assert!(node.peak()[1] >= 190 * MIB, "{:?}", node.peak());
}

#[test]
fn a_quiet_node_says_next_to_nothing() {
    let mut node = Node::new(None, 0);
    for index in 0..4 {
        node.offer("web", index, Band::Production, true);
    }
    // The usage fluctuates, with occasional bursts.
    let usage = |at: usize, now: u64| {
        let dice = (now / 2_000 + 7 * at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56;
        Resources::new(20 + dice % 7, 40 * MIB + dice * 4096)
    };
    node.run(12 * HOUR, usage);
    let before = node.heard;
    node.run(HOUR, usage);
    assert!(
        node.heard - before <= 30,
        "{} messages in an hour of {} looks",
        node.heard - before,
        HOUR / 2_000
    );
}

/// The node has capacity for five limits. Four prod tasks with low usage leave capacity for more than one batch task.
#[test]
fn the_others_may_have_what_is_predicted_to_be_left_and_prod_counts_limits() {
    let mut node = Node::new(None, 0);
    for index in 0..4 {
        node.offer("web", index, Band::Production, true);
    }
    node.offer("batch", 0, Band::Batch, true);
    node.offer("batch", 1, Band::Batch, true);
    assert!(matches!(&node.refused[..], [OfferRefusal::Short { .. }]), "{:?}", node.refused);
    node.run(12 * HOUR, steady);
    for index in 2..5 {
        node.offer("batch", index, Band::Batch, true);
    }
    assert_eq!((node.refused.len(), node.runs.len()), (1, 8), "{:?}", node.refused);
    // Prod is allocated by limits only: there is capacity for one more.
    node.offer("db", 0, Band::Production, true);
    node.offer("web", 4, Band::Production, true);
    assert_eq!((node.refused.len(), node.runs.len()), (2, 9), "{:?}", node.refused);
    // The newest task counts at its limit; another one of a known job starts with the job's usage.
    node.run(2 * MINUTE, steady);
    assert_eq!(node.reservation(8), LIMIT);
    assert!(node.reservation(7)[0] < LIMIT[0] / 4, "{:?}", node.reservation(7));
}

/// Row B05. Prod has all of the CPU as its limits, and uses it by day.
#[test]
fn batch_tasks_get_the_cpu_that_prod_leaves_at_night() {
    let mut node = Node::new(None, 0);
    for index in 0..5 {
        node.offer("web", index, Band::Production, true);
    }
    let load = |cpu| move |at, _| Resources::new(if at < 5 { cpu } else { LIMIT[0] }, 10 * MIB);
    node.run(12 * HOUR, load(190));
    node.offer("batch", 0, Band::Batch, true);
    assert_eq!(node.refused.len(), 1, "no room by day");
    node.run(5 * MINUTE, load(50));
    assert!(node.peak()[0] >= 950, "{:?}", node.peak());
    for index in 1..5 {
        node.offer("batch", index, Band::Batch, true);
    }
    assert_eq!((node.refused.len(), node.runs.len()), (2, 8), "three fit beside 250m: {:?}", node.refused);
}

#[test]
fn without_estimation_a_task_counts_with_its_limit() {
    let mut node = Node::new(None, 0);
    node.offer("web", 0, Band::Production, false);
    node.offer("api", 0, Band::Production, true);
    node.run(12 * HOUR, steady);
    assert_eq!(node.reservation(0), LIMIT);
    assert!(node.reservation(1)[0] < LIMIT[0] / 4);
    assert!(node.peak()[0] >= LIMIT[0] + 20 && node.peak()[0] < 2 * LIMIT[0], "{:?}", node.peak());
}

#[test]
fn unmeasured_usage_counts_as_the_limit() {
    let mut node = Node::new(None, 0);
    node.offer("web", 0, Band::Production, true);
    node.run(12 * HOUR, steady);
    // For a moment the usage cannot be measured.
    node.run(2_000, |_, _| Resources::default());
    node.run(MINUTE, |_, _| Resources::from_iter([(CPU, 20)]));
    assert_eq!(node.reservation(0)[1], LIMIT[1]);
    for odd in [0, u64::MAX, 1 << 53] {
        node.run(MINUTE, |_, _| Resources::new(odd, odd));
        let need = node.reservation(0);
        assert!(need[0] <= LIMIT[0] && need[1] <= LIMIT[1], "{odd}: {need:?}");
        assert!(node.peak()[0] <= LIMIT[0] && node.peak()[1] <= LIMIT[1], "{odd}: {:?}", node.peak());
    }
}

#[test]
fn the_next_agent_goes_on_where_this_one_stopped_though_the_machine_was_started_again() {
    let mut node = Node::new(None, 90 * 24 * HOUR);
    node.offer("web", 0, Band::Production, true);
    node.run(12 * HOUR, steady);
    let text = serde_json::to_vec(&node.core.estimator_state().unwrap()).unwrap();
    println!("{} bytes for one task", text.len());
    let mut next = Node::new(Some(SavedState::read(&text).unwrap()), 3_000);
    next.offer("web", 0, Band::Production, true);
    for _ in 0..2 {
        let before = node.reservation(0);
        let after = next.reservation(0);
        assert!((0..2).all(|at| after[at].abs_diff(before[at]) <= LIMIT[at] / 50), "{before:?} {after:?}");
        next.run(10 * MINUTE, steady);
    }
}

#[test]
fn a_node_reports_its_headroom_before_its_first_task() {
    let mut node = Node::new(None, 0);
    let before = node.books.predicted.clone().unwrap();
    assert_eq!(before.peak, Resources::default());
    node.offer("web", 0, Band::Production, true);
    assert_eq!(node.books.predicted.unwrap().kept, before.kept);
}
