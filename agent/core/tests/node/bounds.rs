//! Tests that the state a user can make a node hold is bounded.

use agent_core::{
    event::{Action, Event, Fault, RunEvent, StoreChange},
    node::NodeCore,
};
use api::PROTOCOL;
use model::{
    ids::{Activation, Generation, NodeId, TaskKey, Uid, Version},
    job::{Band, Kind},
    node::FailureRecord,
    resources::Resources,
    task::{TaskSpec, symptom::SymptomKind},
    time::Now,
};
use wire::{AgentReport, Hello, Offer, OfferRefusal, PlacerCommand, SessionId, ToAgent, Welcome};

use crate::node::{script::config, spec::spec};

/// A node on which every start fails.
struct Node {
    core: NodeCore,
    session: SessionId,
    seq: u64,
    refused: Vec<OfferRefusal>,
    failures: Vec<FailureRecord>,
    starts: usize,
    are_ports_taken: bool,
}

impl Node {
    fn new() -> Node {
        let mut config = config();
        config.ports = 20_000..=31_999;
        let core = NodeCore::new(config);
        let session = SessionId { placer: 1, agent: 1 };
        let mut node = Node {
            core,
            session,
            seq: 0,
            refused: Vec::new(),
            failures: Vec::new(),
            starts: 0,
            are_ports_taken: false,
        };
        let activation = Activation { cell: 1, index: 3 };
        let hello = Hello { protocol: PROTOCOL.into(), placer: NodeId(1), activation, nonce: 1 };
        node.tell(Event::Hello { hello, nonce: 1 });
        node
    }

    fn tell(&mut self, event: Event) {
        for action in self.core.handle(event, Now { mono_ms: 1, wall_ms: 1 }) {
            match action {
                Action::Store { ticket, changes } => {
                    if let [StoreChange::Failures(all)] = &changes[..] {
                        self.failures.clone_from(all);
                    }
                    self.tell(Event::Stored { ticket, result: Ok(()) });
                }
                Action::Welcome(Welcome::Open { session, .. }) => self.session = session,
                Action::Start(start) => {
                    self.starts += 1;
                    let event = match start.ports.values().next().filter(|_| self.are_ports_taken) {
                        Some(port) => RunEvent::PortBusy { port: *port },
                        None => RunEvent::StartFailed {
                            reason: "x".repeat(2_000),
                            fault: Fault::Job,
                            symptom: Some(SymptomKind::MissingProgram { program: "x".into(), similar: None }),
                        },
                    };
                    self.tell(Event::Run { run: start.run, event });
                }
                Action::Send(from) => {
                    if let AgentReport::Refused { refused, .. } = from.report {
                        self.refused.push(refused);
                    }
                }
                _ => {}
            }
        }
    }

    fn offer(&mut self, job: u64, index: u32, kind: Kind, band: Band) {
        let mut spec = spec(&format!("j{job}"), kind);
        spec.band = band;
        spec.request = Resources::new(0, 1);
        self.offer_spec(job, index, spec);
    }

    fn offer_spec(&mut self, job: u64, index: u32, spec: TaskSpec) {
        self.seq += 1;
        let key = TaskKey { uid: Uid { cell: 1, index: job, part: 0 }, index };
        let generation = Generation { cell: 1, activation: 3, seq: self.seq };
        let offer = Offer::new(key, generation, Version { cell: 1, number: 1 }, spec);
        self.tell(Event::Command(ToAgent::new(self.session, PlacerCommand::Offer(Box::new(offer)))));
    }
}

#[test]
#[ignore = "slow: run by make long"]
fn a_node_with_a_thousand_allocs_accepts_only_prod() {
    let mut node = Node::new();
    (0..=1_000).for_each(|index| node.offer(1, index, Kind::Alloc, Band::Batch));
    node.offer(2, 0, Kind::Alloc, Band::Production);
    assert_eq!(node.refused, [OfferRefusal::Short { resource: "tasks".into(), wanted: 1, free: 0 }]);
}

#[test]
fn many_failures_of_one_job_do_not_displace_that_of_another() {
    let mut node = Node::new();
    node.offer(1, 0, Kind::Service, Band::Batch);
    (0..220).for_each(|index| node.offer(2, index, Kind::Service, Band::Batch));
    assert_eq!((node.failures.len(), node.failures[0].key.uid.index), (200, 1));
    assert!(node.failures.iter().all(|record| record.reason.len() < 600));
}

#[test]
fn the_symptom_of_a_failed_start_is_reported_and_remembered_with_a_limited_size() {
    let mut node = Node::new();
    node.offer(1, 0, Kind::Service, Band::Batch);
    let reported = node.core.reports()[0].symptom.clone().unwrap();
    let remembered = node.failures[0].symptom.clone().unwrap();
    assert!(matches!(reported.kind, SymptomKind::MissingProgram { .. }));
    assert_eq!(remembered.kind, reported.kind);
    assert!(reported.cause.len() < 1_100 && remembered.cause.len() < 600);
}

#[test]
fn a_published_port_is_not_allotted() {
    let mut node = Node::new();
    let service = serde_json::json!({
        "job": {"owner": "bob", "name": "shop"}, "ports": {}, "endpoints": {}, "published": [{"port": 20000, "target": 80}],
        "count": 1, "groups": [],
    });
    let mut message = ToAgent::new(node.session, PlacerCommand::Heartbeat);
    message.services.changed.push(serde_json::from_value(service).unwrap());
    node.tell(Event::Command(message));
    node.offer_spec(1, 0, TaskSpec { ports: vec!["http".into()], ..spec("web", Kind::Service) });
    assert_eq!(node.core.reports()[0].ports["http"], 20001);
}

#[test]
fn a_node_asks_for_another_block_when_three_quarters_of_its_addresses_are_taken() {
    let mut node = Node::new();
    let mut private = spec("web", Kind::Service);
    private.container.network = model::job::container::Network::Private;
    private.request.set(model::resources::CPU, 1);
    (0..189).for_each(|index| node.offer_spec(1, index, private.clone()));
    assert_eq!(node.core.node_info().network.wanted_blocks, 0);
    node.offer_spec(1, 189, private);
    assert_eq!(node.core.node_info().network.wanted_blocks, 2);
}

#[test]
fn a_task_whose_ports_are_all_taken_backs_off_and_becomes_a_problem() {
    let mut node = Node::new();
    node.are_ports_taken = true;
    assert_eq!(node.core.busy_ports_warning(), None);
    let mut spec = spec("web", Kind::Service);
    spec.ports = vec!["http".into()];
    node.offer_spec(1, 0, spec);
    assert_eq!(node.starts, 13);
    assert!(node.core.busy_ports_warning().is_some_and(|warning| warning.stuck));
}
