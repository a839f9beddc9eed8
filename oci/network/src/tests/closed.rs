//! Closed ports between simulated nodes. Needs root.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream},
    path::PathBuf,
    time::Duration,
};

use super::{
    services::{DB, Node, PORT, ask_udp_at, ask_within, command, nft, nodes, serve, service},
    within,
};
use crate::{ClosedPorts, Namespace, Networks, PublicPort, TrustedNetwork};

const REFUSED: Result<(), ErrorKind> = Err(ErrorKind::ConnectionRefused);

/// The result, which must be the same for TCP and UDP.
fn ask(client: &PathBuf, to: (Ipv4Addr, u16)) -> Result<(), ErrorKind> {
    let answers = within(client, || [ask_within(Duration::from_secs(5), to), ask_udp_at(to)]);
    let [tcp, udp] = answers.map(|answer| answer.map(drop));
    assert_eq!(tcp, udp, "to {to:?}");
    tcp
}

fn close(node: &Node, ports: &[u16], members: &[&Node]) {
    let nodes = members.iter().map(|node| node.address.into()).collect();
    let closed = ClosedPorts { ports: ports.iter().copied().collect(), nodes };
    node.agent(|networks| networks.close_ports(|_, _| closed)).unwrap();
}

fn trusting(networks: &[&str]) -> Networks {
    Networks::new(1, None).with_trusted(networks.iter().map(|text| text.parse().unwrap()).collect())
}

#[testing::needs(root, tools)]
#[test]
fn a_closed_port_answers_only_the_cell_and_trusted_networks() {
    let [mut here, member, outside, friend]: [Node; 4] = nodes();
    here.networks = trusting(&["10.77.0.4/30", "fd00::/8"]);
    let container = here.container("task", 20002);
    serve(&container.path(), 80, 'a');
    serve(&here.path, 20001, 'b');
    serve(&here.path, 22222, 'c');
    here.enable();
    let endpoints = vec![SocketAddrV4::new(here.address, 20002)];
    here.set(&[service(DB, &endpoints)]);
    let published =
        [false, true].map(|udp| PublicPort { port: 8080, udp, address: None, endpoints: endpoints.clone() });
    here.agent(|networks| networks.set_public_ports(&published)).unwrap();
    // The router sends packets for service addresses to the node.
    command("ip", "route add 240.3.0.0/16 via 10.77.0.1 dev n0 onlink");
    let closed = [(here.address, 20001), (here.address, 20002), (DB, PORT)];
    assert_eq!(closed.map(|to| ask(&outside.path, to)), [Ok(()); 3]);

    close(&here, &[20001, 20002], &[&member]);
    assert_eq!(closed.map(|to| ask(&outside.path, to)), [REFUSED; 3]);
    for client in [&here.path, &member.path, &friend.path] {
        assert_eq!(closed.map(|to| ask(client, to)), [Ok(()); 3], "{client:?}");
    }
    assert_eq!(ask(&container.path(), (here.address, 20002)), Ok(()));
    assert_eq!([8080, 22222].map(|port| ask(&outside.path, (here.address, port))), [Ok(()); 2]);

    // A ruleset that an operator saves can be loaded again.
    let rules = here.agent(|_| nft("list ruleset"));
    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(saved.path(), &rules).unwrap();
    within(&Namespace::create().unwrap().path(), || {
        nft(&format!("-f {}", saved.path().display()));
        assert_eq!(nft("list ruleset"), rules);
    });
    here.agent(|_| nft("flush ruleset"));
    assert!(here.agent(Networks::restore).unwrap());
    assert_eq!(ask(&outside.path, (here.address, 20001)), REFUSED);

    close(&here, &[20002], &[]);
    assert_eq!([20001, 20002].map(|port| ask(&member.path, (here.address, port))), [Ok(()), REFUSED]);
}

#[testing::needs(root, tools)]
#[test]
fn a_node_without_closed_ports_does_not_lead_strangers_to_the_tasks_of_others() {
    let [here, there, outside]: [Node; 3] = nodes();
    serve(&there.path, 20001, 'a');
    close(&there, &[20001], &[&here]);
    here.enable();
    let endpoints = vec![SocketAddrV4::new(there.address, 20001)];
    here.set(&[service(DB, &endpoints)]);
    // The node forwards packets as soon as any port is published.
    let published = PublicPort { port: 8080, udp: false, address: None, endpoints: Vec::new() };
    here.agent(|networks| networks.set_public_ports(&[published])).unwrap();
    command("ip", "route add 240.3.0.0/16 via 10.77.0.1 dev n0 onlink");
    assert_eq!(ask(&outside.path, (DB, PORT)), Ok(()));

    close(&here, &[], &[&there]);
    assert_eq!([&outside, &here].map(|client| ask(&client.path, (DB, PORT))), [REFUSED, Ok(())]);
}

#[testing::needs(root, tools)]
#[test]
fn ports_are_closed_for_ipv6_too() {
    let [mut here]: [Node; 1] = nodes();
    command("ip", "link add six type veth peer name far");
    command("ip", &format!("link set far netns {}", here.path.display()));
    let connect = |link: &str, address: &str| {
        // The simulated nodes use container namespaces, which start with IPv6 disabled.
        crate::forwarding::set(&format!("net/ipv6/conf/{link}/disable_ipv6"), "0").unwrap();
        command("ip", &format!("link set {link} up"));
        command("ip", &format!("address add {address}/64 dev {link} nodad"));
    };
    connect("six", "fd07::2");
    here.agent(|_| connect("far", "fd07::1"));
    let _server = here.agent(|_| TcpListener::bind("[::]:20001").unwrap());
    let ask = || TcpStream::connect("[fd07::1]:20001").map(drop).map_err(|error| error.kind());
    close(&here, &[20001], &[]);
    assert_eq!(ask(), REFUSED);
    let closed = ClosedPorts { ports: [20001].into(), nodes: ["fd07::2".parse().unwrap()].into() };
    here.agent(|networks| networks.close_ports(|_, _| closed)).unwrap();
    assert_eq!(ask(), Ok(()));
    for (trusted, answer) in [("0.0.0.0/0", REFUSED), ("fd08::/16", REFUSED), ("fd06::/15", Ok(()))] {
        here.networks = trusting(&[trusted]);
        close(&here, &[20001], &[]);
        assert_eq!(ask(), answer, "{trusted}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn the_next_agent_finds_the_closed_ports_and_leaves_nothing() {
    let [mut here]: [Node; 1] = nodes();
    let tables = |node: &Node| node.agent(|_| nft("list tables"));
    close(&here, &[], &[]);
    assert_eq!(tables(&here), "");
    close(&here, &[20001], &[]);
    here.networks = trusting(&[]);
    let keep = |ports: std::collections::BTreeSet<u16>| {
        assert_eq!(ports, [20001].into());
        ClosedPorts { ports, ..ClosedPorts::default() }
    };
    here.agent(|networks| networks.close_ports(|ports, _| keep(ports))).unwrap();
    here.agent(|_| trusting(&[]).open_all_ports()).unwrap();
    assert_eq!(tables(&here), "");

    close(&here, &[20002], &[]);
    assert_ne!(tables(&here), "");
    here.networks = trusting(&["0.0.0.0/0", "::/0"]);
    close(&here, &[20002], &[]);
    assert_eq!(tables(&here), "");
}

#[testing::needs(root, tools)]
#[test]
fn what_is_no_network_is_not_trusted() {
    for text in ["", "lan", "10.0.0.0/33", "10.0.0.0/", "10.0.0.5/8", "10.0.0.1/0", "fd00::1/64", "::/129"] {
        assert!(text.parse::<TrustedNetwork>().is_err_and(|why| why.contains(text)), "{text}");
    }
    assert_eq!("10.0.0.5".parse::<TrustedNetwork>(), "10.0.0.5/32".parse());
}
