//! The blocks of addresses that the ledger assigns to nodes.

use std::collections::BTreeSet;

use ledger::{Command, MemberNetwork};
use model::{
    ids::NodeId,
    network::{Blocks, Ipv4Net, MAX_BLOCKS, NodeNetwork, Reach, range_of},
};

use crate::world::{World, three};

fn net(text: &str) -> Ipv4Net {
    text.parse().unwrap()
}

fn with_key(key: u64) -> NodeNetwork {
    NodeNetwork { mesh_key: format!("{key:016x}").repeat(4), ..NodeNetwork::default() }
}

/// Records a node's report, and returns its blocks.
fn report(world: &mut World, node: u64, report: NodeNetwork) -> Blocks {
    world.entry(Command::Network { node: NodeId(node), report });
    world.ledger.roster[&NodeId(node)].network.blocks.clone()
}

fn set_range(range: &str) -> Command {
    Command::Set {
        images: Default::default(),
        lost_after_ms: None,
        range: Some(net(range)),
        node_loss: Default::default(),
        domains: Default::default(),
        logs: Default::default(),
    }
}

#[test]
fn blocks_are_distinct_and_bounded_and_a_full_range_is_followed_by_another() {
    let mut world = World::new(&[]);
    let mut all = BTreeSet::new();
    for node in 1..=17 {
        world.entry(Command::Admit { node: NodeId(node), name: format!("n{node}") });
        let greedy = NodeNetwork { wanted_blocks: 1_000, ..with_key(node) };
        all.extend(report(&mut world, node, greedy.clone()).active);
        assert!(!world.ledger.is_network_news(NodeId(node), &greedy));
    }
    assert_eq!(all.len(), 17 * MAX_BLOCKS);
    assert_eq!(world.ledger.network.ranges.len(), 2);
}

#[test]
fn a_node_cannot_claim_the_key_of_another() {
    let mut world = three();
    report(&mut world, 1, with_key(1));
    assert_eq!(report(&mut world, 2, with_key(1)), Blocks::default());
    let mut same_beginning = with_key(1);
    same_beginning.mesh_key.replace_range(63.., "f");
    assert_eq!(report(&mut world, 2, same_beginning), Blocks::default());
}

#[test]
fn the_range_avoids_the_routes_of_nodes() {
    let mut world = three();
    let route = net("10.0.0.0/8");
    let blocks = report(&mut world, 1, NodeNetwork { routes: vec![route], ..with_key(1) });
    assert!(!route.contains(&blocks.active[0]));
    for (range, why) in [
        ("10.61.0.0/16", "overlaps the route 10.0.0.0/8 of n1"),
        ("8.8.0.0/16", "cannot be the range"),
        ("192.168.0.0/24", "cannot be the range"),
    ] {
        let message = world.ledger.clone().try_command(0, set_range(range)).unwrap_err().to_string();
        assert!(message.contains(why), "{message}");
    }
}

#[test]
fn after_a_change_of_the_range_a_node_keeps_its_old_block_until_that_is_empty() {
    let mut world = three();
    let old = report(&mut world, 1, with_key(1)).active;
    world.entry(set_range("10.200.0.0/16"));
    let blocks = report(&mut world, 1, with_key(1));
    assert_eq!(range_of(blocks.active[0]), net("10.200.0.0/16"));
    assert_eq!(blocks.retired, old);
    assert!(report(&mut world, 1, NodeNetwork { emptied_blocks: old, ..with_key(1) }).retired.is_empty());
}

#[test]
fn a_snapshot_has_neither_keys_nor_blocks() {
    let mut world = three();
    report(&mut world, 1, with_key(1));
    let saved = world.ledger.without_members(&[(NodeId(1), NodeId(7))].into());
    assert_eq!(saved.roster[&NodeId(7)].network, MemberNetwork::default());
    assert!(saved.network.ranges.is_empty());
}

#[test]
fn a_published_reach_is_bounded_and_outlasts_other_reports() {
    let mut world = three();
    assert!(!world.ledger.needs_relays());
    let reach = Reach { is_closed: true, relays: (2..100).map(NodeId).collect(), ..Reach::default() };
    world.entry(Command::Reach { node: NodeId(1), reach });
    report(&mut world, 1, with_key(1));
    assert_eq!(world.ledger.roster[&NodeId(1)].network.reach.relays, [NodeId(2), NodeId(3)]);
    assert!(world.ledger.is_closed(NodeId(1)) && world.ledger.needs_relays());
}
