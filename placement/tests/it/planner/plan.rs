//! Where the planner places new tasks.

use ledger::{Command, Expect};
use model::{ids::NodeId, node::PredictedUsage, resources::Resources};
use placement::{
    plan::Plan,
    view::{NodeRefusal, NodeStatus},
};
use serde_json::json;

use crate::world::{DIGEST, World, indexes, job, pending, three};

#[test]
fn a_job_spreads_over_nodes_and_then_over_racks() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 3})).settle();
    assert_eq!(world.at("me", "web"), [(0, 1), (1, 2), (2, 3)]);

    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4), ("n4", 4, 4)]);
    for (node, rack) in [(1, "r1"), (2, "r1"), (3, "r2"), (4, "r2")] {
        world.label(node, "rack", rack);
    }
    world.submit("me", "web", json!({"count": 2})).settle();
    assert_eq!(world.at("me", "web"), [(0, 1), (1, 3)]);
}

/// The spread must hold regardless of node sizes, rack sizes and other tasks.
#[test]
fn six_tasks_on_three_racks_are_two_on_each() {
    let sizes = [(4, 4), (2, 3), (8, 16), (3, 2), (16, 64), (1, 1)];
    // Which rack each node is in; every rack has a node.
    for arrangement in 0..3u64.pow(6) {
        let racks: Vec<u64> = (0..6).map(|i| arrangement / 3u64.pow(i) % 3).collect();
        if (0..3).any(|rack| !racks.contains(&rack)) {
            continue;
        }
        let names: Vec<String> = (1..=6).map(|i| format!("n{i}")).collect();
        let nodes: Vec<_> = sizes.iter().zip(&names).map(|((c, g), name)| (name.as_str(), *c, *g)).collect();
        let mut world = World::new(&nodes);
        for (id, rack) in (1..).zip(&racks) {
            world.label(id, "rack", &format!("r{rack}"));
        }
        if arrangement % 2 == 0 {
            // Other tasks, at random places.
            world.submit("you", "one", json!({"count": 3, "spread": ["node"], "task.cpu": "100m"}));
            world.submit("you", "two", json!({"count": 2, "require": ["node=n5"], "task.memory": "8GiB"}));
            world.settle();
        }
        let spread = [json!([]), json!(["rack"]), json!(["node", "rack"])][arrangement as usize % 3].clone();
        world.submit("me", "web", json!({"count": 6, "spread": spread, "task.memory": "64MiB"})).settle();
        let spread: Vec<usize> = world.spread("me", "web", "rack").into_values().collect();
        assert_eq!(spread, [2, 2, 2], "racks {racks:?}, tasks at {:?}", world.at("me", "web"));
        // The loss of a rack stops two tasks. The other racks take them, evenly again.
        for (id, _) in (1..).zip(&racks).filter(|(_, rack)| **rack == 0) {
            world.node(id).status = NodeStatus::Gone;
        }
        let plan = world.plan();
        let mine = plan.offers.iter().filter(|o| o.spec.job.owner == "me");
        let mut to: Vec<u64> = mine.map(|o| racks[o.node.0 as usize - 1]).collect();
        to.sort_unstable();
        assert_eq!(to, [1, 2]);
    }
}

#[test]
fn a_rack_without_room_keeps_nobody_waiting() {
    let mut world = three();
    for (node, rack) in [(1, "r1"), (2, "r2"), (3, "r3")] {
        world.label(node, "rack", rack);
    }
    world.submit("you", "big", json!({"require": ["rack=r3"], "task.cpu": 4})).settle();
    world.submit("me", "web", json!({"count": 6})).settle();
    assert_eq!(world.spread("me", "web", "rack"), [("r1".to_string(), 3), ("r2".to_string(), 3)].into());
}

#[test]
fn nodes_without_a_rack_are_together_one_domain() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4), ("n4", 4, 4)]);
    world.label(1, "rack", "r1");
    world.label(2, "rack", "r2");
    world.submit("me", "web", json!({"count": 6})).settle();
    assert_eq!(world.spread("me", "web", "rack").into_values().collect::<Vec<_>>(), [2, 2, 2]);
}

#[test]
fn what_operators_say_outweighs_what_the_agent_detects() {
    let mut world = three();
    world.label(1, "disk", "ssd");
    world.operator_label(1, "disk", Some("hdd"));
    world.operator_label(2, "disk", Some("ssd"));
    world.submit("me", "db", json!({"require": ["disk=ssd"]})).settle();
    assert_eq!(world.at("me", "db"), [(0, 2)]);
    assert_eq!(world.view.nodes[&NodeId(1)].all_labels()["disk"], "hdd");
    // When it is removed, the detected label applies again.
    world.operator_label(1, "disk", None);
    world.submit("me", "db2", json!({"require": ["disk=ssd"], "spread": ["disk"]}));
    world.node(2).status = NodeStatus::Gone;
    assert_eq!(world.plan().offers[0].node.0, 1);
}

#[test]
fn a_draining_node_loses_its_tasks_one_at_a_time_and_gets_none() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 6})).settle();
    assert_eq!(world.at("me", "web").iter().filter(|(_, node)| *node == 3).count(), 2);
    world.node(3).draining = true;
    let plan = world.plan();
    assert_eq!(plan.stops.len(), 1);
    assert!(plan.stops[0].reason.contains("n3 is being drained"), "{}", plan.stops[0].reason);
    world.settle();
    let on: Vec<u64> = world.at("me", "web").iter().map(|(_, node)| *node).collect();
    assert_eq!((on.len(), on.contains(&3)), (6, false));
    assert!(world.plan().is_empty());
    // There is no other node: tasks keep running, with an explanation.
    world.node(1).status = NodeStatus::Gone;
    world.node(2).draining = true;
    let plan = world.plan();
    assert!(plan.offers.is_empty() && plan.stops.is_empty(), "{plan:?}");
}

/// The last free slot goes to the task that was stopped first. The other task keeps running where it is.
#[test]
fn a_drain_stops_no_task_for_a_place_that_another_one_gets() {
    let mut world = three();
    world.submit("me", "a", json!({"task.memory": "3GiB", "require": ["node!=n2"]})).settle();
    world.submit("me", "b", json!({"task.memory": "3GiB", "require": ["node!=n1"]})).settle();
    assert_eq!([world.at("me", "a"), world.at("me", "b")], [[(0, 1)], [(0, 2)]]);
    world.node(1).draining = true;
    world.node(2).draining = true;
    let plan = world.plan();
    assert_eq!(plan.stops.len(), 1, "{plan:?}");
    let stop = &plan.stops[0];
    world.node(stop.node.0).stops.insert(stop.key, stop.generation);
    assert_eq!(world.plan().stops, [], "the place on n3 is taken");
}

#[test]
fn a_task_that_was_stopped_to_move_returns_if_all_nodes_are_drained_meanwhile() {
    let mut world = three();
    world.submit("me", "web", json!({})).settle();
    (1..=3).for_each(|node| world.node(node).draining = true);
    let key = world.key("me", "web", 0);
    world.end(NodeId(1), key);
    assert_eq!(pending(&world.plan(), key), ["n1, n2 and n3 are being drained"], "a new task gets no place");
    world.view.moving.insert(key, NodeId(2));
    assert_eq!(world.plan().offers[0].node, NodeId(2));
}

#[test]
fn without_its_label_a_node_keeps_what_runs_and_gets_nothing_new() {
    // The placer also proposes to note that the first version has passed, which concerns no task.
    let plan_for_tasks = |world: &World| Plan { steps: Vec::new(), ..world.plan() };
    let mut world = three();
    world.operator_label(3, "disk", Some("ssd"));
    world.submit("me", "db", json!({"count": 2, "require": ["disk=ssd"]})).start_unproven();
    assert_eq!(world.at("me", "db"), [(0, 3), (1, 3)]);
    world.operator_label(3, "disk", None);
    assert!(plan_for_tasks(&world).is_empty());
    world.entry(Command::Scale { job: job("me", "db"), count: 3, expect: Expect::Any });
    let plan = plan_for_tasks(&world);
    assert!(plan.is_empty());
    let key = world.key("me", "db", 2);
    assert_eq!(pending(&plan, key), ["no node has disk=ssd"]);
    // A new version waits, too: running tasks are not stopped for it.
    world.submit("me", "db", json!({"count": 2, "require": ["disk=ssd"], "task.env": {"A": "b"}}));
    let plan = plan_for_tasks(&world);
    assert!(plan.is_empty());
    let stuck: Vec<String> = plan.blocked.values().flat_map(|o| o.iter().map(|o| o.text())).collect();
    assert_eq!(stuck, ["no node has disk=ssd", "no node has disk=ssd"]);
    world.operator_label(3, "disk", Some("ssd"));
    world.settle();
    assert_eq!(world.at("me", "db"), [(0, 3), (1, 3)]);
}

#[test]
fn what_it_prefers_is_taken_while_there_is_room_and_not_missed_without() {
    let mut world = three();
    world.operator_label(1, "disk", Some("ssd"));
    world.submit("you", "full", json!({"require": ["node=n1"], "task.memory": "4GiB"})).settle();
    world.submit("me", "soft", json!({"count": 4, "prefer": ["disk=ssd"]}));
    world.submit("me", "hard", json!({"count": 1, "require": ["disk=ssd"]}));
    world.settle();
    assert_eq!(world.at("me", "soft").iter().filter(|(_, node)| *node == 1).count(), 0);
    let text = "memory: needs 128 MiB, 0 of 4 GiB free on n1";
    assert!(pending(&world.plan(), world.key("me", "hard", 0)).contains(&text.to_string()));
    world.entry(Command::Stop { job: job("you", "full"), index: None });
    world.settle();
    world.entry(Command::Scale { job: job("me", "soft"), count: 24, expect: Expect::Any });
    world.settle();
    assert_eq!(world.at("me", "soft").iter().filter(|(_, node)| *node == 1).count(), 20, "all new ones");
    assert_eq!(world.at("me", "hard"), [(0, 1)]);
}

#[test]
fn with_equal_fit_the_node_that_holds_the_image_comes_first() {
    // Equal machines differ slightly in capacity.
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4)]);
    for (id, less) in [(1, 0), (2, 5 << 20), (3, 3 << 20)] {
        let info = world.node(id).info.as_mut().unwrap();
        info.capacity.sub(&Resources::new(0, less));
    }
    for id in 1..=3 {
        let mut world = world.clone();
        world.node(id).info.as_mut().unwrap().images.insert(DIGEST.into());
        world.submit("me", "web", json!({})).settle();
        assert_eq!(world.at("me", "web"), [(0, id)]);
        // Spreading and a much better fit are more important.
        world.submit("me", "web", json!({"count": 3})).settle();
        assert_eq!(world.spread("me", "web", "node").len(), 3);
    }
    world.node(1).info.as_mut().unwrap().images.insert(DIGEST.into());
    world.submit("you", "big", json!({"require": ["node=n2"], "task.cpu": 2})).settle();
    world.submit("me", "web", json!({"task.memory": "1GiB"})).settle();
    assert_eq!(world.at("me", "web"), [(0, 2)]);
}

#[test]
fn what_it_prefers_comes_before_spread_and_fit() {
    let mut world = three();
    world.label(2, "disk", "ssd");
    world.submit("me", "db", json!({"count": 2, "prefer": ["disk=ssd"]})).settle();
    assert_eq!(world.at("me", "db"), [(0, 2), (1, 2)]);
}

#[test]
fn fills_the_fuller_node_first() {
    let mut world = three();
    world.submit("me", "big", json!({"task.cpu": 2, "task.memory": "2GiB"})).settle();
    world.submit("me", "web", json!({})).settle();
    assert_eq!(world.at("me", "web"), world.at("me", "big"));
}

#[test]
fn idle_cpu_is_used_only_when_no_node_has_room_at_its_peak() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    for (node, peak, idle_cpu) in [(1, 4000, 2000), (2, 2000, 0)] {
        let usage = PredictedUsage { peak: Resources::new(peak, 0), idle_cpu, ..Default::default() };
        world.node(node).allocations.predicted = Some(usage);
    }
    let plan = world.submit("me", "work", json!({"count": 5, "task.cpu": 1})).plan();
    assert_eq!(plan.offers.iter().map(|offer| offer.node.0).collect::<Vec<_>>(), [2, 2, 1, 1]);
}

#[test]
fn a_node_with_a_thousand_tasks_takes_only_prod() {
    let mut world = World::new(&[("n1", 4, 64)]);
    world.submit("eve", "tiny", json!({"count": 1000, "task.cpu": "1m", "task.memory": "16MiB"})).settle();
    let plan =
        world.submit("me", "low", json!({})).submit("me", "high", json!({"band": "production"})).plan();
    assert_eq!(plan.offers.iter().map(|offer| &offer.spec.job.name).collect::<Vec<_>>(), ["high"]);
    assert_eq!(pending(&plan, world.key("me", "low", 0)), ["tasks: needs 1, 0 of 1000 free on n1"]);
}

#[test]
fn higher_priority_first_then_owners_in_turn() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("a", "many", json!({"count": 100, "task.memory": "1GiB"}));
    world.submit("b", "few", json!({"count": 5, "task.memory": "1GiB"}));
    world.submit("c", "prod", json!({"band": "production", "count": 2, "task.memory": "1GiB"}));
    let plan = world.plan();
    let order: Vec<String> = plan.offers.iter().map(|o| format!("{}/{}", o.spec.job, o.key.index)).collect();
    assert_eq!(order, ["c/prod/0", "c/prod/1", "a/many/0", "b/few/0"]);
    assert_eq!(plan.pending.len(), 103);
}

#[test]
fn every_no_says_what_is_short_and_where() {
    let mut world = three();
    world.label(1, "disk", "hdd");
    world.label(2, "disk", "ssd");
    world.node(3).status = NodeStatus::Gone;
    world.submit("me", "web", json!({"task.memory": "9GiB", "task.cpu": 8, "require": ["disk=ssd"]}));
    let plan = world.plan();
    assert_eq!(
        pending(&plan, world.key("me", "web", 0)),
        [
            "cpu: needs 8 cores, at most 4 of 4 cores free on n1 and n2",
            "memory: needs 9 GiB, at most 4 of 4 GiB free on n1 and n2",
            "it requires disk=ssd, but disk is hdd on n1",
            "n3 is gone",
        ]
    );
}

#[test]
fn a_cell_without_nodes_says_so() {
    let mut world = World::new(&[]);
    world.submit("me", "web", json!({}));
    assert_eq!(pending(&world.plan(), world.key("me", "web", 0)), ["the cell has no node"]);
}

#[test]
fn a_refusal_counts_for_its_time_and_its_version() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({}));
    let key = world.key("me", "web", 0);
    let version = world.ledger.jobs[&job("me", "web")].version;
    let why = "it could not write the task down: no space".to_string();
    let refusal =
        NodeRefusal { reason: why, version, restart_at: 0, until_ms: 2_000, count: 1, for_capacity: false };
    world.node(1).refusals.insert(key, refusal);
    assert_eq!(pending(&world.plan(), key), ["n1: it could not write the task down: no space"]);

    let mut later = world.clone();
    later.view.now_ms = 2_000;
    assert_eq!(indexes(later.plan().offers.iter().map(|o| o.key)), [0]);
    world.submit("me", "web", json!({"task.cpu": "50m"}));
    assert_eq!(indexes(world.plan().offers.iter().map(|o| o.key)), [0]);
}
