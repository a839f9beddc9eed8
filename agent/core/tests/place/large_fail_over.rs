//! A new placer with more members than it opens sessions with at once (PROTOCOL 137).

use std::sync::Arc;

use agent_core::place::{MAX_OPENING_SESSIONS, PlacerConfig, PlacerCore, PlacerEvent};
use placement::{
    ids::{CellId, NodeId},
    ledger::{Command, Entry, Ledger},
    time::Now,
    view::NodeStatus,
};
use wire::SessionId;

#[test]
fn a_node_that_waits_for_its_first_session_is_gone_only_after_the_others_have_had_their_turn() {
    let nodes = (1..=MAX_OPENING_SESSIONS as u64 + 1).map(NodeId);
    let create = Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 };
    let admit = nodes.clone().map(|node| Command::Admit { node, name: format!("n{}", node.0) });
    let mut ledger = Ledger::default();
    for command in [create].into_iter().chain(admit).chain([Command::Activate { node: NodeId(1) }]) {
        ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command));
    }
    let mut core = PlacerCore::new(PlacerConfig::default());
    let mut last_node_after = |ms: u64, events: Vec<PlacerEvent>| {
        core.handle_all(Now { mono_ms: ms, wall_ms: ms }, events);
        core.view().unwrap().1.nodes.values().last().unwrap().status
    };
    let activated = PlacerEvent::Activated { activation: ledger.activation, ledger: Arc::new(ledger) };
    last_node_after(1_000, [activated].into_iter().chain(nodes.map(PlacerEvent::MemberAlive)).collect());
    let opened = PlacerEvent::SessionOpened { node: NodeId(1), session: SessionId { placer: 1, agent: 1 } };
    last_node_after(9_000, vec![opened]);
    assert_eq!(last_node_after(18_999, vec![PlacerEvent::TimerFired]), NodeStatus::NotReported);
    assert_eq!(last_node_after(19_000, vec![PlacerEvent::TimerFired]), NodeStatus::Gone);
}
