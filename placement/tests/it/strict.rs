//! When strict singletons are offered.

use placement::{
    ids::NodeId,
    ledger::{LEASE_LEVEL, level::LEVEL},
    plan::plan,
    view::NodeStatus,
};
use serde_json::json;

use crate::world::{World, pending, three};

fn cell() -> World {
    let mut world = three().at_newest_level();
    world.view.nodes.values_mut().flat_map(|node| &mut node.info).for_each(|info| info.ledger_level = LEVEL);
    world.submit("me", "db", json!({"singleton": "strict"}));
    world
}

#[test]
fn only_strict_singletons_wait_for_the_nodes_that_a_recovery_has_not_heard() {
    let mut world = cell();
    world.submit("me", "web", json!({}));
    (world.node(2).status, world.node(3).status) = (NodeStatus::Gone, NodeStatus::Gone);
    let mut intent = world.intent();
    intent.unheard = [NodeId(2), NodeId(3)].into();
    let waiting = plan(&intent, &world.view);
    assert_eq!(waiting.offers.iter().map(|offer| &offer.spec.job.name).collect::<Vec<_>>(), ["web"]);
    let text = "it is a strict singleton and may run on n2 and n3, which the recovery has not heard; \
                if they are off: `covey recover --off n2,n3`";
    assert_eq!(pending(&waiting, world.key("me", "db", 0)), [text]);
    assert_eq!(world.plan().offers.len(), 2);
}

#[test]
fn a_node_that_would_ignore_the_lease_gets_no_offer() {
    let mut world = cell();
    let nodes = world.view.nodes.values_mut().flat_map(|node| &mut node.info);
    nodes.for_each(|info| info.ledger_level = LEASE_LEVEL - 1);
    let text = "n1, n2 and n3 have a version of covey without strict singletons";
    assert_eq!(pending(&world.plan(), world.key("me", "db", 0)), [text]);
}
