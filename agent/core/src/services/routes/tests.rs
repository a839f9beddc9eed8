#![allow(clippy::unwrap_used)]

use model::ids::{Generation, Version};

use super::*;
use crate::services::ServiceList;

fn job() -> JobKey {
    JobKey { owner: "ann".into(), name: "db".into() }
}

fn endpoint(node: u64, port: u16) -> Endpoint {
    Endpoint {
        node: NodeId(node),
        generation: Generation { cell: 1, activation: 1, seq: u64::from(port) },
        version: Version { cell: 1, number: 1 },
        ports: BTreeMap::from([("pg".to_string(), port)]),
        since_ms: 0,
    }
}

/// A service whose tasks listen at (node, port).
fn service(endpoints: &[(u64, u16)], starting: bool) -> Service {
    Service {
        job: job(),
        address: Some(7),
        ports: BTreeMap::from([("pg".to_string(), Some(5432)), ("admin".to_string(), None)]),
        endpoints: (0..).zip(endpoints.iter().map(|(node, port)| endpoint(*node, *port))).collect(),
        starting,
        unready_since_ms: None,
        stack: None,
        published: Vec::new(),
        moved_ports: Vec::new(),
        closed: true,
        reached: Vec::new(),
    }
}

/// What node 1 knows: its own tasks, and what the placer sent.
fn local(own: &[(u32, u16)], service: Option<Service>, assigned: &[u16]) -> LocalServices {
    LocalServices {
        list: Arc::new(service.into_iter().collect::<ServiceList>()),
        own: own.iter().map(|(index, port)| ((job(), *index), endpoint(1, *port))).collect(),
        assigned: assigned.iter().copied().collect(),
        ..LocalServices::default()
    }
}

/// Nodes 1 to 3, without those that are `dead`.
fn nodes(dead: &[u64]) -> BTreeMap<NodeId, NodeAddress> {
    let node = |id: u64| NodeAddress {
        addr: Ipv4Addr::new(10, 0, 0, id as u8),
        alive: !dead.contains(&id),
        suspected: false,
    };
    (1..=3).map(|id| (NodeId(id), node(id))).collect()
}

fn at(node: u8, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, node), port)
}

/// The endpoints of the only service, and whether connections wait.
fn only(changes: &RouteChanges) -> (Vec<SocketAddrV4>, bool) {
    let [service] = &changes.services[..] else { panic!("{changes:?}") };
    assert_eq!((service.address, service.ports.len()), (7, 1));
    let port = &service.ports[&5432];
    (port.endpoints.clone(), port.waiting)
}

#[test]
fn own_tasks_count_before_the_placer_has_heard_of_them() {
    let mut routes = Routes::new(NodeId(1));
    let listed = Some(service(&[(2, 20002)], false));
    assert_eq!(
        only(&routes.update(local(&[], listed.clone(), &[]), nodes(&[]), 0)),
        (vec![at(2, 20002)], false)
    );
    let changes = routes.update(local(&[(1, 20001)], listed, &[]), nodes(&[]), 0);
    assert_eq!(only(&changes), (vec![at(1, 20001), at(2, 20002)], false));
    // The placer's list now has both. Nothing changes.
    let listed = Some(service(&[(2, 20002), (1, 20001)], false));
    assert_eq!(routes.update(local(&[(1, 20001)], listed, &[]), nodes(&[]), 0), RouteChanges::default());
}

#[test]
fn own_new_tasks_of_a_large_job_wait_for_the_list_and_one_that_leaves_does_not() {
    let mut routes = Routes::new(NodeId(1));
    let listed = |ports: std::ops::Range<u16>| {
        local(&[], Some(service(&Vec::from_iter(ports.map(|port| (2, port))), false)), &[])
    };
    // The number of endpoints that are written, and the time of the next update.
    let mut update = |local, now_ms| {
        let changes = routes.update(local, nodes(&[]), now_ms);
        ((!changes.services.is_empty()).then(|| only(&changes).0.len()), routes.next_ms())
    };
    let with_own = |list: &LocalServices, count: u16| {
        let own = Vec::from_iter((20..20 + count).map(|n| (u32::from(n), n)));
        LocalServices { list: list.list.clone(), ..local(&own, None, &[]) }
    };
    let seven = listed(0..7);
    let eight = listed(0..8);
    assert_eq!(update(with_own(&seven, 0), 0), (Some(7), None));
    assert_eq!(update(with_own(&seven, 1), 1), (Some(8), None));
    assert_eq!(update(with_own(&seven, 2), 2), (None, Some(201)));
    assert_eq!(update(with_own(&seven, 2), 201), (Some(9), None));
    assert_eq!(update(with_own(&seven, 3), 202), (None, Some(401)));
    assert_eq!(update(with_own(&eight, 3), 203), (Some(11), None));
    assert_eq!(update(with_own(&eight, 2), 204), (Some(10), None));
}

#[test]
fn connections_avoid_a_suspected_node_unless_it_has_the_last_task() {
    let mut routes = Routes::new(NodeId(1));
    let listed = local(&[], Some(service(&[(2, 20002), (3, 20003)], false)), &[]);
    let mut update = |dead: &[u64], suspected: u64| {
        let mut nodes = nodes(dead);
        nodes.iter_mut().for_each(|(id, node)| node.suspected = id.0 == suspected);
        let changes = routes.update(listed.clone(), nodes, 0);
        assert_eq!(changes.lost, [], "open connections stay");
        (only(&changes).0, changes.left)
    };
    update(&[], 0);
    assert_eq!(update(&[], 2), (vec![at(3, 20003)], vec![at(2, 20002)]));
    assert_eq!(update(&[3], 2), (vec![at(2, 20002)], vec![at(3, 20003)]));
    assert_eq!(update(&[], 0), (vec![at(2, 20002), at(3, 20003)], vec![]));
}

#[test]
fn late_connections_follow_to_another_task_until_the_port_has_a_new_one() {
    let mut routes = Routes::new(NodeId(1));
    let listed = Some(service(&[(1, 20001), (2, 20002), (3, 20003)], false));
    routes.update(local(&[(0, 20001)], listed.clone(), &[]), nodes(&[]), 0);
    let left = routes.update(local(&[], listed.clone(), &[]), nodes(&[]), 0);
    assert_eq!(only(&left), (vec![at(2, 20002), at(3, 20003)], false));
    assert_eq!(left.redirects, BTreeMap::from([(20001, Some(at(2, 20002)))]));
    // That task leaves too.
    let turned = routes.update(local(&[], Some(service(&[(3, 20003)], false)), &[]), nodes(&[]), 0);
    assert_eq!(turned.redirects, BTreeMap::from([(20001, Some(at(3, 20003)))]));
    let taken = routes.update(local(&[], Some(service(&[(3, 20003)], false)), &[20001]), nodes(&[]), 0);
    assert_eq!(taken.redirects, BTreeMap::from([(20001, None)]));
}

#[test]
fn redirects_of_an_earlier_agent_end_with_the_next_task_of_their_port_or_after_a_minute() {
    let mut routes = Routes::new(NodeId(1));
    routes.inherit(BTreeMap::from([(20001, at(2, 20002)), (20005, at(2, 20002))]), 0);
    let mut ended = |assigned, now| routes.update(local(&[], None, assigned), nodes(&[]), now).redirects;
    assert_eq!(ended(&[], 0), BTreeMap::new());
    assert_eq!(ended(&[20001], 1), BTreeMap::from([(20001, None)]));
    assert_eq!(ended(&[], MIN_REDIRECT_MS), BTreeMap::from([(20005, None)]));
}

#[test]
fn a_stop_changes_a_bounded_number_of_redirects() {
    let mut routes = Routes::new(NodeId(1));
    let mut last = BTreeMap::new();
    for port in 1..=1_000 {
        let replaced = local(&[(0, port)], Some(service(&[], false)), &[]);
        last = routes.update(replaced, nodes(&[]), u64::from(port) * 1_000).redirects;
    }
    assert_eq!(last.pop_first(), Some((999 - MAX_REDIRECTS as u16, None)));
    assert_eq!(last.into_values().collect::<Vec<_>>(), [Some(at(1, 1_000)); MAX_REDIRECTS]);
}

#[test]
fn connections_wait_for_a_task_that_starts_but_not_for_ever() {
    let mut routes = Routes::new(NodeId(1));
    let ready = Some(service(&[(1, 20001)], false));
    routes.update(local(&[(0, 20001)], ready.clone(), &[]), nodes(&[]), 0);
    // The task stops, but the placer does not know yet.
    assert_eq!(only(&routes.update(local(&[], ready, &[]), nodes(&[]), 100)), (vec![], true));
    let starting = Arc::new([service(&[], true)].into_iter().collect::<ServiceList>());
    let starting = LocalServices { list: starting, ..LocalServices::default() };
    assert!(routes.update(starting.clone(), nodes(&[]), 200).services.is_empty());
    assert_eq!(routes.next_ms(), Some(200 + MAX_WAIT_MS));
    assert_eq!(only(&routes.update(starting.clone(), nodes(&[]), 200 + MAX_WAIT_MS)), (vec![], false));
    assert_eq!(
        (routes.next_ms(), routes.update(starting, nodes(&[]), 9_000)),
        (None, RouteChanges::default())
    );
    // Connections to a stopped job are refused immediately.
    let mut routes = Routes::new(NodeId(1));
    assert_eq!(
        only(&routes.update(local(&[], Some(service(&[], false)), &[]), nodes(&[]), 0)),
        (vec![], false)
    );
}

#[test]
fn connections_to_a_lost_node_are_ended_once_the_placer_says_so() {
    let mut routes = Routes::new(NodeId(1));
    let listed = local(&[], Some(service(&[(2, 20002), (3, 20003)], false)), &[]);
    routes.update(listed.clone(), nodes(&[]), 0);
    let dead = routes.update(listed, nodes(&[2]), 0);
    assert_eq!((only(&dead), dead.lost), ((vec![at(3, 20003)], false), vec![]));
    assert_eq!(dead.left, [at(2, 20002)], "connections that are not yet established find another endpoint");
    let mut without = service(&[(2, 20002), (3, 20003)], false);
    without.endpoints.remove(&0);
    // Without endpoints, a dead node has no address any more.
    let rest: BTreeMap<_, _> = nodes(&[]).into_iter().filter(|(id, _)| *id != NodeId(2)).collect();
    let gone = routes.update(local(&[], Some(without), &[]), rest.clone(), 0);
    assert_eq!((gone.lost, gone.left), (vec![at(2, 20002)], vec![]));
    // A task that was stopped on a living node: only its UDP flows are forgotten.
    let removed = routes.update(local(&[], None, &[]), rest, 0);
    assert_eq!((removed.lost, removed.left), (vec![], vec![at(3, 20003)]));
    assert!(removed.services[0].ports.is_empty());
}

#[test]
fn connections_to_a_task_that_was_stopping_on_a_lost_node_are_ended_too() {
    let mut routes = Routes::new(NodeId(1));
    routes.update(local(&[], Some(service(&[(2, 20002), (3, 20003)], false)), &[]), nodes(&[]), 0);
    let mut stopping = local(&[], Some(service(&[], false)), &[]);
    assert!(routes.update(stopping.clone(), nodes(&[]), 0).lost.is_empty());
    stopping.losses.insert(NodeId(2), 1);
    assert_eq!(routes.update(stopping, nodes(&[2]), 0).lost, [at(2, 20002)]);
}

#[test]
fn connections_from_a_lost_node_are_ended_once_the_placer_says_so() {
    let mut routes = Routes::new(NodeId(1));
    let mut known = local(&[], Some(service(&[(1, 20001)], false)), &[]);
    routes.update(known.clone(), nodes(&[]), 0);
    assert!(routes.update(known.clone(), nodes(&[2]), 0).lost_clients.is_empty());
    let node = Ipv4Addr::new(10, 0, 0, 2);
    for times in 1..=2 {
        known.losses.insert(NodeId(2), times);
        assert_eq!(routes.update(known.clone(), nodes(&[2]), 0).lost_clients, [node]);
        // The node comes back.
        for dead in [&[2][..], &[], &[2]] {
            assert!(routes.update(known.clone(), nodes(dead), 0).lost_clients.is_empty());
        }
    }
    // The node is unreachable only from the placer.
    known.losses.insert(NodeId(2), 3);
    assert!(routes.update(known, nodes(&[]), 0).lost_clients.is_empty());
}

#[test]
fn all_routes_are_repeated_when_the_packet_rules_may_lack_some() {
    let mut routes = Routes::new(NodeId(1));
    let services = Some(service(&[(1, 20001), (3, 20003)], false));
    routes.update(local(&[(0, 20001)], services.clone(), &[]), nodes(&[]), 0);
    let left = local(&[], services.clone(), &[]);
    assert_eq!(routes.update(left.clone(), nodes(&[]), 0).redirects[&20001], Some(at(3, 20003)));
    assert_eq!(routes.update(left.clone(), nodes(&[]), 0), RouteChanges::default());
    routes.repeat();
    assert_eq!(only(&routes.update(left, nodes(&[]), 0)), (vec![at(3, 20003)], false));
    // What was redirected is not forgotten: a new task at this port would lose its connections.
    let taken = routes.update(local(&[], services, &[20001]), nodes(&[]), 0);
    assert_eq!(taken.redirects, BTreeMap::from([(20001, None)]));
}

#[test]
fn each_version_gets_connections_at_its_own_port() {
    let mut listed = service(&[(2, 20002), (3, 20003)], false);
    listed.ports.insert("new".into(), Some(80));
    listed.endpoints.get_mut(&1).unwrap().ports.insert("new".into(), 20080);
    listed.published = vec!["8080:80".parse().unwrap()];
    listed.moved_ports = vec![(80, 5432)];
    let mut routes = Routes::new(NodeId(1));
    routes.update(local(&[(2, 20001)], Some(listed.clone()), &[]), nodes(&[]), 0);
    assert_eq!(routes.published()[0].1, [at(1, 20001), at(2, 20002), at(3, 20080)]);
    // Late clients of the last old task.
    listed.endpoints.remove(&0);
    let changes = routes.update(local(&[], Some(listed), &[]), nodes(&[]), 0);
    assert_eq!(changes.redirects[&20001], Some(at(3, 20080)));
}
