//! Public ports between simulated nodes. Needs root.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    time::Duration,
};

use super::{
    services::{Node, ask_udp_at, ask_within, nft, nodes, serve},
    within,
};
use crate::{Namespace, PublicPort};

const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

/// The letter of the server that answers.
fn ask(to: (Ipv4Addr, u16), udp: bool) -> Result<char, ErrorKind> {
    let answer = if udp { ask_udp_at(to) } else { ask_within(Duration::from_secs(5), to) };
    answer.map(|answer| answer.chars().next().unwrap())
}

#[testing::needs(root, tools)]
#[test]
fn a_public_port_answers_on_every_node_but_only_at_its_address_and_for_its_protocol() {
    let nodes: [Node; 3] = nodes();
    let [here, there, outside] = &nodes;
    let container = there.container("task", 20002);
    serve(&container.path(), 80, 'a');
    let endpoints = vec![SocketAddrV4::new(there.address, 20002)];
    let port = |port, udp, address| PublicPort { port, udp, address, endpoints: endpoints.clone() };
    let idle = PublicPort { endpoints: Vec::new(), ..port(8083, false, None) };
    let ports = [port(8080, false, None), port(8081, true, None), port(8082, false, Some(LOCALHOST)), idle];
    for node in [here, there] {
        node.enable();
        node.agent(|networks| networks.set_public_ports(&ports)).unwrap();
    }
    let refused = Err(ErrorKind::ConnectionRefused);
    for node in [here, there] {
        for (client, to) in
            [(&node.path, LOCALHOST), (&node.path, node.address), (&outside.path, node.address)]
        {
            let asked = [(8080, false), (8081, true), (8081, false), (8082, false), (8083, false)];
            let answers = within(client, || asked.map(|(port, udp)| ask((to, port), udp)));
            let only_local = if to == LOCALHOST { Ok('a') } else { refused };
            assert_eq!(answers, [Ok('a'), Ok('a'), refused, only_local, refused], "{client:?} to {to}");
        }
        assert_eq!(within(&container.path(), || ask((node.address, 8080), false)), Ok('a'));
    }
    let seen = within(&outside.path, || ask_within(Duration::from_secs(5), (there.address, 8080)));
    assert_eq!(seen, Ok(format!("a {}", outside.address)), "on its own node a task sees the client");

    // A ruleset that an operator saves can be loaded again.
    let rules = here.agent(|_| nft("list ruleset"));
    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(saved.path(), &rules).unwrap();
    within(&Namespace::create().unwrap().path(), || {
        nft(&format!("-f {}", saved.path().display()));
        assert_eq!(nft("list ruleset"), rules);
    });
    here.agent(|networks| networks.set_public_ports(&[])).unwrap();
    assert_eq!(within(&outside.path, || ask((here.address, 8080), false)), refused);
}

#[testing::needs(root, tools)]
#[test]
fn a_udp_client_that_sent_before_the_task_was_ready_reaches_it() {
    let [node, outside]: [Node; 2] = nodes();
    let container = node.container("task", 20002);
    serve(&container.path(), 80, 'a');
    node.enable();
    let client = within(&outside.path, || UdpSocket::bind("0.0.0.0:0").unwrap());
    // The agent holds the port like this.
    let held = within(&node.path, || UdpSocket::bind("0.0.0.0:5140").unwrap());
    let receive = |socket: &UdpSocket| {
        let mut letter = [0];
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        socket.recv(&mut letter).map(|_| char::from(letter[0])).unwrap()
    };
    let ask = |receiver: &UdpSocket| {
        client.send_to(b"?", (node.address, 5140)).unwrap();
        receive(receiver)
    };
    assert_eq!(ask(&held), '?');
    let endpoints = vec![SocketAddrV4::new(node.address, 20002)];
    let ports = [PublicPort { port: 5140, udp: true, address: None, endpoints }];
    node.agent(|networks| networks.set_public_ports(&ports)).unwrap();
    assert_eq!(ask(&held), '?', "the kernel keeps its first decision");
    assert_eq!(node.agent(|networks| networks.admit_clients(&ports)).unwrap(), 1);
    assert_eq!(ask(&client), 'a');
    assert_eq!(node.agent(|networks| networks.admit_clients(&ports)).unwrap(), 0, "it stays with the task");
}
