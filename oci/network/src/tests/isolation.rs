//! What containers do not reach, and what a node does not forward.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::ErrorKind::{ConnectionRefused, TimedOut},
    net::UdpSocket,
    time::Duration,
};

use super::{
    services::{Node, ask_udp_at, ask_within, command, nodes, ping, serve},
    within,
};
use crate::*;

const TIMEOUT: Duration = Duration::from_secs(5);

fn is_set(node: &Node, setting: &str) -> bool {
    within(&node.path, || fs::read_to_string(format!("/proc/sys/net/ipv4/{setting}")).unwrap() == "1\n")
}

/// A machine with a server, on another link of the node. The caller has a route to it through the node.
fn behind(node: &Node, link: &str, at: Ipv4Addr) -> Namespace {
    let mut machine = Namespace::create().unwrap();
    let gateway = Ipv4Addr::from_bits(at.to_bits() + 1);
    node.agent(|_| links::connect(&mut host_socket()?, link, &mut machine, gateway, at, 1500)).unwrap();
    command("ip", &format!("route add {at} via {}", node.address));
    serve(&machine.path(), 80, 'm');
    machine
}

#[testing::needs(root, tools)]
#[test]
fn a_container_reaches_only_the_open_ports_of_its_node_and_no_agent() {
    let [mut node, other] = nodes();
    let access = NodeAccess { ports: vec![20000..=31999], agent_port: Some(25000), metadata: false };
    node.networks = Networks::new(1, None).with_access(access);
    let container = node.container("task", 20001);
    let gateway = node.networks.state.lock().attached["task"].gateway();
    for (port, open) in [(53, true), (19999, false), (20000, true), (31999, true), (32000, false)] {
        serve(&node.path, port, 'n');
        let errors = within(&container.path(), || {
            [
                ask_within(TIMEOUT, (node.address, port)),
                ask_within(TIMEOUT, (gateway, port)),
                ask_udp_at((gateway, port)),
            ]
        });
        assert_eq!(errors.map(Result::err), [(!open).then_some(ConnectionRefused); 3], "{port}");
    }
    for node in [&node, &other] {
        serve(&node.path, 25000, 'a');
        assert!(ask_udp_at((node.address, 25000)).is_ok());
        within(&container.path(), || {
            assert_eq!(ask_udp_at((node.address, 25000)), Err(ConnectionRefused));
            ping(node.address);
        });
    }
    let ipv6 =
        within(&node.path, || fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default());
    assert!(!ipv6.contains("cv"), "{ipv6}");
}

#[testing::needs(root, tools)]
#[test]
fn a_container_cannot_send_as_its_neighbour() {
    let [node] = nodes();
    let server = node.agent(|_| {
        for links in ["all", "default"] {
            forwarding::set(&format!("net/ipv4/conf/{links}/rp_filter"), "0").unwrap();
        }
        UdpSocket::bind("0.0.0.0:53").unwrap()
    });
    let containers = [node.container("a", 20001), node.container("b", 20002)];
    let [own, neighbour] = ["a", "b"].map(|run| node.networks.address(run).unwrap());
    within(&containers[0].path(), || {
        ping(node.address);
        command("ip", &format!("addr add {neighbour}/32 dev lo"));
        for from in [neighbour, own] {
            UdpSocket::bind((from, 0)).unwrap().send_to(b"?", (node.address, 53)).unwrap();
        }
    });
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(server.recv_from(&mut [0]).unwrap().1.ip(), own);
}

#[testing::needs(root, tools)]
#[test]
fn only_coveys_packets_are_forwarded_as_long_as_nobody_else_wants_forwarding() {
    let [mut node] = nodes();
    let container = node.container("task", 20001);
    serve(&container.path(), 80, 'c');
    // A link that is added later, such as Docker's.
    let at = Ipv4Addr::new(10, 88, 0, 1);
    let _machine = behind(&node, "lan", at);
    node.agent(Networks::restore).unwrap();
    let only_own = |node: &Node| {
        assert!(!is_set(node, "ip_forward"));
        assert!(within(&container.path(), || ask_within(TIMEOUT, (at, 80))).is_ok());
        assert!(ask_within(TIMEOUT, (node.address, 20001)).is_ok());
        assert_eq!(ask_within(Duration::from_millis(300), (at, 80)), Err(TimedOut));
    };
    only_own(&node);

    // The next agent knows it, too.
    let attached = node.networks.state.lock().attached["task"].clone();
    node.networks = Networks::new(1, None);
    node.agent(|networks| networks.adopt([("task".into(), attached, true)])).unwrap();
    only_own(&node);

    let others_set = |value| {
        node.agent(|networks| {
            let mut monitor = Monitor::new().unwrap();
            forwarding::set("net/ipv4/ip_forward", value).unwrap();
            monitor.wait().unwrap();
            networks.restore().unwrap();
        })
    };
    others_set("1");
    assert!(ask_within(TIMEOUT, (at, 80)).is_ok());
    others_set("0");
    only_own(&node);
    others_set("1");
    node.agent(|networks| networks.detach("task")).unwrap();
    assert!(ask_within(TIMEOUT, (at, 80)).is_ok());
}

#[testing::needs(root, tools)]
#[test]
fn the_last_agent_of_a_machine_disables_forwarding() {
    let [node] = nodes();
    let _container = node.container("task", 20001);
    let second = Networks::new(2, None);
    let mut namespace = Namespace::create().unwrap();
    node.agent(|_| second.attach("task", &mut namespace, Vec::new(), 0)).unwrap();
    node.agent(|first| first.detach("task")).unwrap();
    assert!(is_set(&node, "conf/eth0/forwarding"));
    node.agent(|_| second.detach("task")).unwrap();
    assert!(!is_set(&node, "conf/eth0/forwarding"));
}
