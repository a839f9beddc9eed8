//! A new placer with more members than it opens sessions with at once (PROTOCOL paced-failover).

use std::sync::Arc;

use agent_core::{
    network::services::ServiceList,
    place::{MAX_OPENING_SESSIONS, PlacerAction, PlacerConfig, PlacerCore, PlacerEvent},
};
use ledger::{Command, Entry, Expect, Ledger};
use model::{
    ids::{CellId, Generation, JobKey, NodeId, Version},
    time::Now,
};
use placement::view::NodeStatus;
use serde_json::json;
use wire::{
    AgentReport, FromAgent, PlacerCommand, SessionId,
    service::{Endpoint, Service},
};

use crate::place::models::NodeModel;

/// A cell with `nodes` nodes and the entries of `more`, in which node 1 has just been activated.
fn activated(nodes: usize, more: Option<Command>) -> PlacerEvent {
    let create = Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 };
    let admit = (1..=nodes as u64).map(|id| Command::Admit { node: NodeId(id), name: format!("n{id}") });
    let mut ledger = Ledger::at_newest_level();
    for command in
        [create].into_iter().chain(admit).chain(more).chain([Command::Activate { node: NodeId(1) }])
    {
        ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command));
    }
    PlacerEvent::Activated { activation: ledger.activation, ledger: Arc::new(ledger) }
}

fn web() -> JobKey {
    JobKey { owner: "ann".into(), name: "web".into() }
}

fn submit(job: &JobKey) -> Command {
    let document = json!({"name": "web", "band": "batch", "task": {"image": "hello:1", "cpu": "1", "memory": "1GiB", "ports": ["http"]}});
    let images = [("hello:1".to_string(), format!("sha256:{}", "0".repeat(64)))].into();
    Command::submit(job.clone(), document, images, Expect::Any)
}

/// Returns the receivers and the sizes of the changes to the service list when the first task becomes ready.
fn messages_for_one_task(nodes: usize) -> Vec<(NodeId, usize)> {
    let session = SessionId { placer: 1, agent: 1 };
    let report = |node, number, report| {
        let message = Box::new(FromAgent { session, number, report, profiles: Vec::new() });
        PlacerEvent::Report { node, message }
    };
    let host = NodeId(2);
    let model =
        |node: NodeId| NodeModel::new(node, &format!("n{}", node.0), if node == host { 4 } else { 0 }, 4);
    let mut events = vec![activated(nodes, Some(submit(&web())))];
    for node in (1..=nodes as u64).map(NodeId) {
        events.extend([PlacerEvent::SessionOpened { node, session }, report(node, 0, model(node).full())]);
    }
    let mut core = PlacerCore::new(PlacerConfig { checks_plans: true, ..PlacerConfig::default() });
    let mut model = model(host);
    for action in core.handle_all(Now { mono_ms: 1, wall_ms: 1 }, events) {
        if let PlacerAction::Send { message, .. } = action
            && let PlacerCommand::Offer(offer) = message.command
        {
            model.offers.insert(offer.key, *offer);
        }
    }
    let key = model.key(&web(), 0).unwrap();
    let accepted = report(host, 1, model.accepted(key).unwrap());
    model.becomes(key, &["running"]);
    let running = report(host, 2, AgentReport::Delta(model.delta(&[key])));
    let actions = core.handle_all(Now { mono_ms: 1_000, wall_ms: 1_000 }, [accepted, running]);
    let sizes = actions.into_iter().filter_map(|action| match action {
        PlacerAction::Send { node, message } if !message.services.is_empty() => {
            Some((node, serde_json::to_vec(&message.services).unwrap().len()))
        }
        _ => None,
    });
    sizes.collect()
}

/// PROTOCOL relayed-services.
#[test]
fn the_placer_of_a_large_cell_sends_a_changed_task_only_to_its_own_node() {
    assert_eq!(messages_for_one_task(5).len(), 5);
    let sent = messages_for_one_task(256);
    assert!(matches!(sent[..], [(NodeId(1), _)]), "{sent:?}");
    assert_eq!(messages_for_one_task(900), sent);
}

/// PROTOCOL service-list. The list is made anew only every 0.3 ms for each node, and the first reports arrive
/// sooner.
#[test]
fn the_first_nodes_of_a_large_cell_keep_the_endpoints_on_those_that_have_not_reported() {
    let job = web();
    let generation = Generation::default();
    let version = Version { cell: 1, number: 1 };
    let endpoint = Endpoint {
        node: NodeId(2),
        generation,
        version,
        address: Some([10, 64, 2, 2].into()),
        ports: [("http".into(), 80)].into(),
        since_ms: 0,
    };
    let earlier = Service {
        job,
        address: None,
        ports: [("http".into(), None)].into(),
        endpoints: [(0, endpoint.clone())].into(),
        ..Service::default()
    };
    let node = NodeId(1);
    let session = SessionId { placer: 1, agent: 1 };
    let report = NodeModel::new(node, "n1", 1, 1).full();
    let message = Box::new(FromAgent { session, number: 0, report, profiles: Vec::new() });
    let events = [
        activated(1_000, Some(submit(&web()))),
        PlacerEvent::EarlierServices([earlier].into_iter().collect()),
        PlacerEvent::SessionOpened { node, session },
        PlacerEvent::Report { node, message },
    ];
    let mut core = PlacerCore::new(PlacerConfig::default());
    let mut list = ServiceList::default();
    for action in events.into_iter().flat_map(|event| core.handle(Now { mono_ms: 1, wall_ms: 1 }, event)) {
        if let PlacerAction::Send { message, .. } = action {
            list.apply(message.services);
        }
    }
    assert_eq!(list.iter().flat_map(|service| service.endpoints.values()).collect::<Vec<_>>(), [&endpoint]);
}

#[test]
fn a_node_that_waits_for_its_first_session_is_gone_only_after_the_others_have_had_their_turn() {
    let nodes = (1..=MAX_OPENING_SESSIONS as u64 + 1).map(NodeId);
    let mut core = PlacerCore::new(PlacerConfig::default());
    let mut last_node_after = |ms: u64, events: Vec<PlacerEvent>| {
        core.handle_all(Now { mono_ms: ms, wall_ms: ms }, events);
        core.view().unwrap().1.nodes.values().last().unwrap().status
    };
    let activated = activated(MAX_OPENING_SESSIONS + 1, None);
    last_node_after(1_000, [activated].into_iter().chain(nodes.map(PlacerEvent::MemberAlive)).collect());
    let opened = PlacerEvent::SessionOpened { node: NodeId(1), session: SessionId { placer: 1, agent: 1 } };
    last_node_after(9_000, vec![opened]);
    assert_eq!(last_node_after(18_999, vec![PlacerEvent::TimerFired]), NodeStatus::NotReported);
    assert_eq!(last_node_after(19_000, vec![PlacerEvent::TimerFired]), NodeStatus::Gone);
}
