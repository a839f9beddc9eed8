//! Trapping and replaying the connections of sleeping tasks. The tasks stay trapped, so a client's own retry cannot
//! make these tests pass.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddrV4, TcpStream},
    os::fd::AsRawFd as _,
};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, connect, setsockopt, socket, sockopt};

use super::{cell::*, traffic::*};
use crate::*;

/// The address of task 2 on node 1.
const ASLEEP: Ipv4Addr = Ipv4Addr::new(10, 61, 1, 2);

fn set_trap(node: &Node, sleeper: Sleeper) {
    let all = BTreeSet::from([sleeper]);
    node.agent(|networks| networks.set_sleepers(&all, &all));
}

/// A connection whose SYN has been trapped.
struct Caught {
    stream: TcpStream,
    syn: Syn,
}

/// Connects from this port, which must differ from that of all earlier connections.
fn catch(trap: &Trap, client: &Host, port: u16, to: SocketAddrV4) -> Caught {
    let stream = client.begin(port, to);
    let mut found = None;
    wait_until(|| {
        found = trap.receive().unwrap_or_default().into_iter().find(|syn| syn.client.port() == port);
        found.is_some()
    });
    assert!(stream.peer_addr().is_err(), "{to} has accepted");
    Caught { stream, syn: found.unwrap() }
}

/// Checks all paths to an endpoint on node 1, which `start` makes listen.
fn assert_all_paths_wake(sleeper: Sleeper, endpoint: SocketAddrV4, start: fn(&Node) -> Option<Host>) {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    for node in [&one, &two] {
        node.allow(&[DB, *endpoint.ip()]);
        node.set_service(db_at(endpoint));
        node.publish(8080, endpoint);
    }
    let near = one.container(3, GROUP);
    let far = two.container(3, GROUP);
    let paths: [(&Host, SocketAddrV4); 9] = [
        (&near, at(DB, 80)),
        (&far, at(DB, 80)),
        (&*one, at(DB, 80)),
        (&near, endpoint),
        (&far, endpoint),
        (&*one, endpoint),
        (&cell.outside, at(one.uplink(), 8080)),
        (&cell.outside, at(two.uplink(), 8080)),
        (&*one, at(Ipv4Addr::LOCALHOST, 8080)),
    ];
    let trap = one.agent(Networks::open_trap);
    set_trap(&one, sleeper);
    let catch_all = |first_port: u16| -> Vec<Caught> {
        (first_port..).zip(paths).map(|(port, (client, to))| catch(&trap, client, port, to)).collect()
    };

    for Caught { stream, syn } in catch_all(5000) {
        assert_eq!(syn.sleeper, sleeper);
        trap.refuse(&syn).unwrap();
        assert_eq!(read(&stream), REFUSED, "{syn:?}");
    }

    let before_start = catch_all(5100);
    let _task = start(&one);
    let after_start = catch_all(5200);
    let replay = |caught: &Caught| {
        trap.replay(&caught.syn).unwrap();
        read(&caught.stream).unwrap()
    };
    let answers: Vec<String> = before_start.iter().map(replay).collect();
    assert_eq!(after_start.iter().map(replay).collect::<Vec<String>>(), answers);

    // The task has seen the same addresses as it does without a trap.
    one.agent(|networks| networks.set_sleepers(&BTreeSet::new(), &BTreeSet::new()));
    assert_eq!(answers, paths.map(|(client, to)| client.ask_tcp(to).unwrap()));
}

#[testing::needs(root, tools)]
#[test]
fn connections_to_a_sleeping_container_wait_on_every_path() {
    assert_all_paths_wake(Sleeper::Address(ASLEEP), at(ASLEEP, 80), |node| Some(node.task(2)));
}

#[testing::needs(root, tools)]
#[test]
fn connections_to_a_sleeper_on_the_host_network_wait_on_every_path() {
    assert_all_paths_wake(Sleeper::HostPort(20001), at(Ipv4Addr::new(10, 61, 1, 1), 20001), |node| {
        node.serve(20001);
        None
    });
}

#[testing::needs(root, tools)]
#[test]
fn refused_connections_and_the_agents_checks_wake_nothing() {
    let cell = Cell::new();
    let one = cell.node(1);
    let trap = one.agent(Networks::open_trap);
    set_trap(&one, Sleeper::Address(ASLEEP));
    one.allow(&[ASLEEP]);
    assert_eq!(one.container(3, STRANGERS).ask_tcp(at(ASLEEP, 80)), REFUSED);
    cell.outside.ip(&format!("route add {ASLEEP} via {}", one.uplink()));
    cell.outside.is_ignored(at(ASLEEP, 80));

    let task = one.container(2, GROUP);
    let _listener = task.listen(80);
    let check =
        one.run(|| socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)).unwrap();
    setsockopt(&check, sockopt::Mark, &CHECK_MARK).unwrap();
    connect(check.as_raw_fd(), &SockaddrIn::from(task.port(80))).unwrap();

    assert_eq!(trap.receive().ok(), None);
    assert!(one.agent(Networks::visited_sleepers).is_empty());
    let all = BTreeSet::from([Sleeper::Address(ASLEEP)]);
    assert!(one.agent(|networks| networks.connected_sleepers(&all)).is_empty());
}

#[testing::needs(root, tools)]
#[test]
fn both_closed_and_silent_connections_are_noticed() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    let listener = one.listen(20001);
    let all = BTreeSet::from([Sleeper::Address(ASLEEP), Sleeper::HostPort(20001)]);
    one.agent(|networks| networks.set_sleepers(&all, &BTreeSet::new()));
    let open = Connection::open(&one, one.port(20001), &listener);
    wait_until(|| {
        one.ask_tcp(task.port(80)).unwrap();
        open.assert_works();
        one.agent(Networks::visited_sleepers) == all
    });
    let still_connected = BTreeSet::from([Sleeper::HostPort(20001)]);
    wait_until(|| one.agent(|networks| networks.connected_sleepers(&all)) == still_connected);

    one.agent(|networks| networks.set_sleepers(&all, &all));
    open.assert_works();
}

#[testing::needs(root, tools)]
#[test]
fn a_trap_needs_no_mesh_and_outlasts_its_agent() {
    let cell = Cell::new();
    let first = cell.machine(1);
    first.enable().unwrap();
    set_trap(&first, Sleeper::Address(ASLEEP));
    first.is_ignored(at(ASLEEP, 80));

    let next = first.successor();
    next.agent(|networks| networks.adopt([]));
    next.enable().unwrap();
    next.update(Update { is_complete: true, ..Update::default() });
    let trap = next.agent(Networks::open_trap);
    let caught = catch(&trap, &next, 5000, at(ASLEEP, 80));
    let task = next.task(2);
    trap.replay(&caught.syn).unwrap();
    assert_eq!(read(&caught.stream), task.sees(&next));

    next.agent(Networks::disable);
    assert_eq!(next.container_links(), 0);
}
