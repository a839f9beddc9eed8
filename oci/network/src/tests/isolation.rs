//! What containers and neighbours do not reach, and what does not leave the cell.

use std::{io::ErrorKind, net::Ipv4Addr};

use super::{cell::*, traffic::*};
use crate::*;

#[testing::needs(root, tools)]
#[test]
fn a_container_reaches_only_the_open_ports_of_its_node_and_no_agent() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = one.task(2);
    for (port, is_open) in [(7399, false), (7400, true), (7499, true), (7500, false)] {
        one.serve(port);
        let expected = if is_open { one.sees(&task) } else { REFUSED };
        assert_eq!(task.ask(one.port(port)), expected);
        assert_eq!(task.ask_tcp(at(one.uplink(), port)), expected);
    }
    for node in [&one, &two] {
        node.serve(7411);
        assert!(cell.outside.ask_udp(at(node.uplink(), 7411)).is_ok());
        assert_eq!(task.ask_udp(at(node.uplink(), 7411)), REFUSED);
        task.ping(node.uplink()).unwrap();
    }
    assert_eq!(task.ask_udp(one.port(7411)), REFUSED);
    task.is_ignored(two.port(7411));
    let link = one.ip(&format!("addr show dev {}0001", links::prefix(one.id())));
    assert!(!link.contains("inet6"), "{link}");
}

#[testing::needs(root, tools)]
#[test]
fn a_container_reaches_no_metadata_service() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    let metadata = Ipv4Addr::new(169, 254, 169, 254);
    cell.outside.ip(&format!("addr add {metadata} dev lo"));
    cell.outside.serve(80);
    cell.outside.serve(53);
    assert!(one.ask_tcp(at(metadata, 80)).is_ok());
    assert_eq!(task.ask_tcp(at(metadata, 80)), REFUSED);
    assert!(task.ask_tcp(at(metadata, 53)).is_ok(), "a cloud's name server");
}

#[testing::needs(root, tools)]
#[test]
fn a_container_can_neither_forge_its_source_nor_reach_the_nodes_loopback() {
    let cell = Cell::new();
    let one = cell.node(1);
    one.set("conf/all/rp_filter", "0");
    one.set("conf/all/route_localnet", "1");
    let task = one.task(2);
    let server = one.udp(7400);
    for from in [one.task(3).address, Ipv4Addr::new(10, 61, 2, 2), cell.outside.address] {
        task.send_as(from, one.port(7400));
    }
    task.set("conf/eth0/route_localnet", "1");
    task.ip("addr del 127.0.0.1/8 dev lo");
    task.send_as(task.address, at(Ipv4Addr::LOCALHOST, 7400));
    assert_silent(&server);
    task.send_as(task.address, one.port(7400));
    server.recv(&mut [0]).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_neighbour_can_neither_route_into_the_cell_nor_forge_its_addresses() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let near = one.task(2);
    let stopping = one.task(3);
    let far = two.task(2);
    one.set("conf/all/rp_filter", "0");
    // As with Docker, so that the rule for uplinks does not help.
    one.set("ip_forward", "1");
    one.agent(Networks::restore);
    one.set_service(db(&[&near]));
    one.redirect(stopping.port(ALL_PORTS), near.port(ALL_PORTS), false);
    one.publish(8080, near.port(90));
    let servers = [&near, &stopping, &far, &one].map(|host| host.udp(90));
    let outside = &cell.outside;
    outside.ip(&format!("route add default via {}", one.uplink()));
    for to in [near.address, stopping.address, far.address, one.address, DB] {
        outside.send_as(outside.address, at(to, 90));
        outside.send_as(two.address, at(to, 90));
    }
    outside.send_as(far.address, at(one.uplink(), 90));
    outside.send_as(far.address, at(one.uplink(), 8080));
    servers.iter().for_each(assert_silent);
    outside.send_as(outside.address, at(one.uplink(), 8080));
    servers[0].recv(&mut [0]).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn nothing_leaves_in_plain_text_while_the_mesh_device_is_missing() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let client = one.task(2);
    let server = two.task(2);
    one.allow(&[server.address, DB]);
    one.set_service(db(&[&server]));
    cell.outside.ip(&format!("addr add {} dev lo", server.address));
    let spy = cell.outside.udp(80);
    one.ip(&format!("link del {}", mesh_device(one.id())));
    assert_eq!(one.ask(server.port(80)), Err(ErrorKind::HostUnreachable));
    for host in [&client, &one] {
        for to in [server.address, DB] {
            let _ = host.udp(0).send_to(b"?", at(to, 80));
        }
    }
    assert_silent(&spy);

    let mut monitor = one.agent(|_| Monitor::new());
    cell.add_mesh_device(&one);
    assert!(monitor.take_changes().unwrap());
    one.agent(Networks::restore);
    assert_eq!(client.ask(server.port(80)), server.sees(&client));
}

#[testing::needs(root, tools)]
#[test]
fn a_narrow_route_inside_the_range_works_but_gets_no_packets_for_tasks() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    let printer = Ipv4Addr::new(10, 61, 200, 5);
    cell.outside.ip(&format!("addr add {printer} dev lo"));
    cell.outside.serve(80);
    let mut monitor = one.agent(|_| Monitor::new());
    one.ip(&format!("route add 10.61.200.0/24 via {}", cell.outside.address));
    assert!(monitor.take_changes().unwrap());
    one.agent(Networks::restore);
    task.ask_tcp(at(printer, 80)).unwrap();

    // A task of another node gets the same address.
    one.allow(&[printer, DB]);
    one.set_service(db_at(at(printer, 80)));
    task.is_ignored(at(printer, 80));
    task.is_ignored(at(DB, 80));
    one.is_ignored(at(DB, 80));
    one.ask_tcp(at(printer, 80)).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_hostile_route_does_not_divert_a_connection_between_mesh_addresses() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let _server = two.udp(80);
    let peer = two.topology.address;
    let socket = one.udp(0);
    socket.connect(at(peer, 80)).unwrap();
    socket.send(b"?").unwrap();
    one.ip(&format!("route add {peer} via {}", cell.outside.address));
    assert_eq!(socket.send(b"?").unwrap_err().kind(), ErrorKind::PermissionDenied);
}

#[testing::needs(root, tools)]
#[test]
fn two_cells_on_one_machine_are_apart() {
    let cell = Cell::new();
    let one = cell.node(1);
    let mut other = Node::new(one.host.clone(), 2);
    other.topology.address = Ipv4Addr::new(10, 62, 0, 1);
    other.topology.blocks = vec![net("10.62.0.0/24")];
    other.topology.ranges = vec![net("10.62.0.0/16")];
    other.topology.services = net("240.4.0.0/16");
    other.enable().unwrap();
    let server = one.task(2);
    let friend = one.task(3);
    // It has the same group number.
    let stranger = other.task(2);
    one.allow(&[server.address, DB]);
    one.set_service(db(&[&server]));
    one.redirect(friend.port(ALL_PORTS), server.port(ALL_PORTS), false);
    one.publish(8080, server.port(80));
    for to in [server.address, friend.address, DB] {
        stranger.is_ignored(at(to, 80));
    }
    assert_eq!(friend.ask(at(DB, 80)), server.sees(&friend));
    assert_eq!(stranger.ask(at(one.uplink(), 8080)), server.sees(&stranger));
    assert!(other.ask(stranger.port(80)).is_ok());
    assert_eq!(one.agent(|_| machine_routes()).of_cells, [net("10.61.0.0/16"), net("10.62.0.0/16")].into());
}

#[testing::needs(root, tools)]
#[test]
fn only_coveys_packets_are_forwarded_as_long_as_nobody_else_wants_forwarding() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    // A link that is added later, such as Docker's.
    let behind = Host::new(Ipv4Addr::new(172, 17, 0, 2));
    one.ip(&format!(
        "link add lan up type veth peer name eth0 netns {}
         addr add 172.17.0.1/16 dev lan",
        behind.namespace.path().display()
    ));
    behind.ip("link set eth0 up\naddr add 172.17.0.2/16 dev eth0\nroute add default via 172.17.0.1");
    behind.serve(80);
    cell.outside.ip(&format!("route add default via {}", one.uplink()));
    one.agent(Networks::restore);
    let forwards_only_own = || {
        assert!(!one.is_set("ip_forward"));
        task.ask(behind.port(80)).unwrap();
        cell.outside.is_ignored(behind.port(80));
    };
    forwards_only_own();
    let later = one.successor();
    later.enable().unwrap();
    later.update(Update { is_complete: true, ..Update::default() });
    forwards_only_own();

    let others_set = |value| {
        let mut monitor = later.agent(|_| Monitor::new());
        later.set("ip_forward", value);
        assert!(monitor.wait(PATIENCE).unwrap());
        later.agent(Networks::restore);
    };
    others_set("1");
    cell.outside.ask(behind.port(80)).unwrap();
    task.ask(behind.port(80)).unwrap();
    behind.is_ignored(task.port(80));
    others_set("0");
    forwards_only_own();
    others_set("1");
    later.agent(Networks::disable);
    cell.outside.ask(behind.port(80)).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_tenant_at_their_limit_opens_no_connection_while_others_do() {
    let cell = Cell::new();
    let one = cell.node(1);
    let tenant = one.task(2);
    let other = one.task(3);
    one.serve(7400);
    let limit = |connections_per_second| {
        let share = TrafficShare {
            addresses: vec![tenant.address],
            connections_per_second,
            ..TrafficShare::default()
        };
        one.agent(|networks| networks.limit_traffic(&[share]));
    };
    let entries = |departed: &[Ipv4Addr]| {
        let counts = one.agent(|_| ConnectionTable::count_by_client(&departed.iter().copied().collect()));
        counts.get(&tenant.address).copied()
    };
    limit(100);
    assert_eq!(tenant.ask_udp(one.port(7400)), one.sees(&tenant));
    assert_eq!(one.agent(Networks::dropped_traffic), [Dropped::default()]);
    assert_eq!(entries(&[]), Some(1));
    entries(&[tenant.address]);

    limit(0);
    tenant.is_ignored(one.port(7400));
    assert_eq!(other.ask(one.port(7400)), one.sees(&other));
    wait_until(|| one.agent(Networks::dropped_traffic)[0].connections > 0);
    assert_eq!(entries(&[]), None);

    let socket = tenant.udp(5000);
    wait_until(|| {
        for _ in 0..100 {
            socket.send_to(&[0; 30_000], one.port(53)).unwrap();
        }
        one.agent(Networks::dropped_traffic)[0].queries > 0
    });
    one.agent(|networks| networks.limit_traffic(&[]));
    assert_eq!(tenant.ask(one.port(7400)), one.sees(&tenant));
}
