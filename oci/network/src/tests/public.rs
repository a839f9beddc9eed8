//! Published ports.

use std::net::Ipv4Addr;

use super::{cell::*, traffic::*};
use crate::*;

const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

#[testing::needs(root, tools)]
#[test]
fn a_public_port_answers_on_every_node_but_only_at_its_address_and_for_its_protocol() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = two.task(2);
    let port = |port, udp, address| PublicPort {
        port,
        is_open_here: true,
        udp,
        address,
        endpoints: vec![task.port(80)],
    };
    let idle = PublicPort { endpoints: Vec::new(), ..port(8083, false, None) };
    let ports = [port(8080, false, None), port(8081, true, None), port(8082, false, Some(LOCALHOST)), idle];
    for node in [&one, &two] {
        node.update(Update { public: Some(ports.to_vec()), ..Update::default() });
        let stranger = node.container(3, STRANGERS);
        let clients = [&cell.outside, &task, &stranger, node].map(|client| (client, node.uplink()));
        for (client, to) in clients.into_iter().chain([(&**node, LOCALHOST), (&stranger, node.address)]) {
            let errors = [8080, 8081, 8082, 8083].map(|port| client.ask_tcp(at(to, port)).err());
            let refused = REFUSED.err();
            let only_local = refused.filter(|_| to != LOCALHOST);
            assert_eq!(errors, [None, refused, only_local, refused], "{} to {to}", client.address);
            assert_eq!(client.ask_udp(at(to, 8081)).err(), None, "{} to {to}", client.address);
        }
    }
    assert_eq!(cell.outside.ask_tcp(at(two.uplink(), 8080)), task.sees(&cell.outside));
    assert_eq!(cell.outside.ask_tcp(at(one.uplink(), 8080)), task.sees(&one));
    one.update(Update { public: Some(Vec::new()), ..Update::default() });
    assert_eq!(cell.outside.ask_tcp(at(one.uplink(), 8080)), REFUSED);
}

#[testing::needs(root, tools)]
#[test]
fn a_task_on_the_host_network_can_be_published() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    two.serve(20001);
    for node in [&one, &two] {
        node.publish(8080, two.port(20001));
        assert_eq!(node.ask(at(LOCALHOST, 8080)), two.sees(node));
        for client in [&cell.outside, node, &node.task(2)] {
            client.ask_tcp(at(node.uplink(), 8080)).unwrap();
            client.ask_udp(at(node.uplink(), 8080)).unwrap();
        }
    }
    assert_eq!(cell.outside.ask_tcp(at(two.uplink(), 8080)), two.sees(&cell.outside));
}

#[testing::needs(root, tools)]
#[test]
fn a_udp_client_that_sent_before_the_task_was_ready_reaches_it() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    let client = cell.outside.udp(0);
    let to = at(one.uplink(), 5140);
    // The agent holds the port like this.
    let held = one.udp(5140);
    let reaches_agent = || client.send_to(b"?", to).and_then(|_| held.recv(&mut [0])).is_ok();
    assert!(reaches_agent());
    one.publish(5140, task.port(80));
    assert!(reaches_agent(), "the kernel keeps its first decision");
    let stale = StaleFlows { opened_udp_ports: [5140].into(), ..StaleFlows::default() };
    assert_eq!(one.sweep(&stale), 1);
    assert_eq!(exchange(&client, to), task.sees(&cell.outside));
    assert_eq!(one.sweep(&stale), 0, "it stays with the task");
}

#[testing::needs(root, tools)]
#[test]
fn incoming_connections_are_trimmed_on_each_node_that_they_pass() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = two.task(2);
    one.publish(8080, task.port(80));
    for _ in 0..5 {
        cell.outside.ask_udp(at(one.uplink(), 8080)).unwrap();
    }
    let by_port = [
        IncomingShare { udp_ports: [8081].into(), tcp_ports: [8080].into(), ..IncomingShare::default() },
        IncomingShare { udp_ports: [8080].into(), ceiling: 2, ..IncomingShare::default() },
    ];
    assert_eq!(one.agent(|_| ConnectionTable::trim_incoming(&by_port)), [0, 3]);
    assert_eq!(one.agent(|_| ConnectionTable::trim_incoming(&by_port)), [0, 0]);

    let by_address =
        [IncomingShare { addresses: [task.address].into(), ceiling: 1, ..IncomingShare::default() }];
    assert_eq!(two.agent(|_| ConnectionTable::trim_incoming(&by_address)), [4]);
}

#[testing::needs(root, tools)]
#[test]
fn incoming_connections_beyond_the_rate_get_no_entry_on_any_node_that_they_pass() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = two.task(2);
    one.publish(8080, task.port(80));
    let to = at(one.uplink(), 8080);
    let by_port = TrafficShare { udp_ports: [8080].into(), ..TrafficShare::default() };
    let by_address = TrafficShare { addresses: vec![task.address], ..TrafficShare::default() };
    let all = [IncomingShare { addresses: [task.address].into(), ..IncomingShare::default() }];
    for (node, share, client_port) in [(&one, &by_port, 5001), (&two, &by_address, 5002)] {
        // The second write keeps the rule with the rate.
        for _ in 0..2 {
            node.agent(|networks| networks.limit_traffic(std::slice::from_ref(share)));
        }
        cell.outside.udp(client_port).send_to(b"?", to).unwrap();
        wait_until(|| node.agent(Networks::dropped_traffic)[0].incoming > 0);
        assert_eq!(node.agent(|_| ConnectionTable::trim_incoming(&all)), [0]);

        let open = TrafficShare { incoming_per_second: 100, ..share.clone() };
        node.agent(|networks| networks.limit_traffic(&[open]));
    }
    assert_eq!(cell.outside.ask_udp(to), task.sees(&one));
}
