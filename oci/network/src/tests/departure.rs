//! What happens to connections when a task stops or its node is lost.

use std::{
    io::{ErrorKind, Write as _},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use super::{cell::*, traffic::*};
use crate::*;

#[testing::needs(root, tools)]
#[test]
fn late_connections_reach_a_sibling_unless_they_ask_for_a_particular_member() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let three = cell.node(3);
    let stopping = one.task(2);
    let near = one.task(9);
    let far = two.task(9);
    let batch = two.task(8);
    two.add(&[PolicyEntry::Background(batch.address)]);
    // Only the task's own node learns of the stop.
    one.allow(&[stopping.address]);
    two.allow(&[stopping.address, DB]);
    two.set_service(db(&[&stopping]));
    two.publish(8080, stopping.port(80));
    for node in [&one, &two, &three] {
        let sibling = node.task(3);
        let redirected =
            |client: &Host| sibling.sees(if node.address == one.address { client } else { &one });
        for only_balanced in [false, true] {
            one.redirect(stopping.port(ALL_PORTS), sibling.port(ALL_PORTS), only_balanced);
            assert_eq!(cell.outside.ask(at(two.uplink(), 8080)), redirected(&two));
            for client in [&far, &batch, &two] {
                assert_eq!(client.ask(at(DB, 80)), redirected(client));
                let direct = if only_balanced { stopping.sees(client) } else { redirected(client) };
                assert_eq!(client.ask(stopping.port(80)), direct);
            }
            let server = if only_balanced { &stopping } else { &sibling };
            for client in [&near, &one] {
                assert_eq!(client.ask(stopping.port(80)), server.sees(client));
            }
        }
    }
    one.update(Update { redirects: Some(BTreeMap::new()), ..Update::default() });
    assert_eq!(far.ask(at(DB, 80)), stopping.sees(&far));
}

#[testing::needs(root, tools)]
#[test]
fn a_late_connection_to_the_host_network_may_be_led_back_to_its_own_node() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    one.serve(20001);
    two.serve(20001);
    one.allow(&[DB]);
    one.set_service(db_at(two.port(20001)));
    two.redirect(two.port(20001), one.port(20001), true);
    let client = one.task(2);
    assert_eq!(one.ask(at(DB, 80)), one.sees(&two));
    assert_eq!(read(&client.begin(20001, at(DB, 80))), one.sees(&two));
    let check = two.ask(at(Ipv4Addr::LOCALHOST, 20001));
    assert_eq!(check, Ok(format!("{} sees 127.0.0.1", two.address)), "this is meant for the task itself");
}

#[testing::needs(root, tools)]
#[test]
fn no_connection_is_lost_while_endpoints_and_redirects_change() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    // It does not listen any more, which the other node never hears.
    let stopped = one.container(2, GROUP);
    let siblings = [one.task(3), two.task(3)];
    let route_to = |sibling: &Host| {
        one.set_service(db(&[sibling]));
        one.publish(8080, sibling.port(80));
        one.redirect(stopped.port(ALL_PORTS), sibling.port(ALL_PORTS), true);
    };
    route_to(&siblings[0]);
    one.allow(&[DB]);
    two.allow(&[DB]);
    two.set_service(db(&[&stopped]));
    let tasks = [one.task(9), two.task(9)];
    let inside = [&tasks[0], &tasks[1], &one, &two].map(|client| (client, at(DB, 80)));
    let rounds = &AtomicUsize::new(0);
    thread::scope(|scope| {
        let mut clients = Vec::new();
        for (client, to) in inside.into_iter().chain([(&cell.outside, at(one.uplink(), 8080))]) {
            clients.push(scope.spawn(move || {
                for asked in 0..200 {
                    wait_until(|| rounds.load(Ordering::Relaxed) >= asked / 20);
                    assert_eq!(client.ask_tcp(to).err(), None, "from {}", client.address);
                }
            }));
        }
        while !clients.iter().all(|client| client.is_finished()) {
            route_to(&siblings[rounds.fetch_add(1, Ordering::Relaxed) % 2]);
        }
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_new_connection_to_a_vacant_address_waits_for_a_task_or_a_redirect() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let starting = Ipv4Addr::new(10, 61, 1, 2);
    let crashed = Ipv4Addr::new(10, 61, 1, 3);
    let near = one.task(9);
    one.allow(&[starting]);
    two.set_service(db_at(at(crashed, 80)));
    let mut task = Host::new(starting);
    task.serve(80);
    assert_eq!(one.ask_tcp(task.port(80)), REFUSED, "the node's own programs do not wait");
    let direct = [&near, &two].map(|client| client.is_ignored(task.port(80)));
    let balanced = two.is_ignored(at(DB, 80));
    one.agent(|networks| networks.attach("2", &mut task.namespace, starting, GROUP));
    one.redirect(at(crashed, ALL_PORTS), near.port(ALL_PORTS), true);
    assert_eq!(direct.each_ref().map(read), [task.sees(&near), task.sees(&two)]);
    assert_eq!(read(&balanced), near.sees(&two));
}

#[testing::needs(root, tools)]
#[test]
fn a_client_that_closes_after_the_container_has_ended_can_use_its_port_again() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let old = one.task(2);
    let new = two.task(2);
    let near = one.task(9);
    let far = two.task(9);
    for node in [&one, &two] {
        node.allow(&[DB]);
        node.set_service(db(&[&old]));
    }
    let direct = Connection::open(&one, old.port(90), &old.listen(90));
    let clients = [&near, &far, &two, &one];
    let streams = clients.map(|client| client.begin(4000, at(DB, 80)));
    assert_eq!(streams.each_ref().map(read), clients.map(|client| old.sees(client)));
    one.set_service(db(&[&new]));
    two.set_service(db(&[&new]));
    old.ip("link del eth0");
    direct.assert_is_reset();
    for (client, stream) in clients.into_iter().zip(streams) {
        // The shutdown fails if a delayed ACK has already triggered the reset.
        let _ = stream.shutdown(Shutdown::Write);
        // The socket has no peer any more when the FIN is answered.
        wait_until(|| stream.peer_addr().is_err());
        assert_eq!(read(&client.begin(4000, at(DB, 80))), new.sees(client));
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_slow_client_gets_the_whole_response_of_a_container_that_has_ended() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = one.container(2, GROUP);
    let Connection { client, mut server } = Connection::open(&two, task.port(80), &task.listen(80));
    // The server fills the buffers of both sides, and exits.
    server.set_nonblocking(true).unwrap();
    let written: usize = std::iter::from_fn(|| server.write(&[0; 4096]).ok()).sum();
    one.remove(&[PolicyEntry::Known(task.address), PolicyEntry::Local(task.address)]);
    drop(server);
    drop(task);
    one.networks.detach("2");
    one.agent(Networks::remove_lingering);
    assert_eq!(read(&client).map(|response| response.len()), Ok(written));
    drop(client);
    wait_until(|| one.container_links() == 0);
}

#[testing::needs(root, tools)]
#[test]
fn connections_to_a_lost_node_end_and_new_ones_find_another() {
    let cell = Cell::new();
    let one = cell.node(1);
    let lost = cell.node(2);
    let task = one.task(2);
    let mut process = task.process();
    let sibling = one.task(3);
    let server = lost.task(2);
    let listener = server.listen(90);
    one.allow(&[server.address, DB]);
    one.set_service(db(&[&server]));
    let open = [&task, &one]
        .map(|client| [server.address, DB].map(|to| Connection::open(client, at(to, 90), &listener)));
    cell.mesh.ip(&format!("route replace blackhole {}", lost.block()));
    let new = one.is_ignored(at(DB, 80));
    one.set_service(db(&[&sibling]));
    assert_eq!(one.sweep(&StaleFlows { lost: [lost.block()].into(), ..StaleFlows::default() }), 5);
    for connection in open.as_flattened() {
        assert_eq!(read(&connection.client), Err(ErrorKind::ConnectionAborted));
    }
    assert_eq!(read(&new), sibling.sees(&one));
    process.wait().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn servers_lose_the_connections_of_clients_on_a_lost_node() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let lost = cell.node(3);
    let task = one.task(2);
    let mut process = task.process();
    let mut ending = Vec::new();
    let mut staying = vec![Connection::open(&lost, at(one.uplink(), 22), &one.listen(22))];
    for server in [&task, &one] {
        for (address, port) in [("0.0.0.0", 90), ("::", 91)] {
            let listener = server.run(|| TcpListener::bind((address, port))).unwrap();
            ending.push(Connection::open(&lost, server.port(port), &listener));
            staying.push(Connection::open(&two, server.port(port), &listener));
        }
    }
    one.sweep(&StaleFlows { lost: [lost.block()].into(), ..StaleFlows::default() });
    for connection in ending {
        assert_eq!(read(&connection.server), Err(ErrorKind::ConnectionAborted));
    }
    staying.iter().for_each(Connection::assert_works);
    process.wait().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn udp_clients_move_on_from_a_stopped_endpoint_and_tcp_connections_stay() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let old = one.task(2);
    let new = two.task(2);
    one.set_service(db(&[&old]));
    let open = Connection::open(&one, at(DB, 90), &old.listen(90));
    let client = one.udp(0);
    assert_eq!(exchange(&client, at(DB, 80)), old.sees(&one));
    one.set_service(db(&[&new]));
    assert_eq!(exchange(&client, at(DB, 80)), old.sees(&one));
    let leaving = |endpoint| StaleFlows { rerouted: [endpoint].into(), ..StaleFlows::default() };
    assert_eq!(one.sweep(&leaving(old.port(81))), 0);
    assert_eq!(one.sweep(&leaving(old.port(ALL_PORTS))), 1);
    assert_eq!(exchange(&client, at(DB, 80)), new.sees(&one));
    open.assert_works();
}

/// A sweep comes up to a second late, when the address may serve again, or redirect to a sibling.
#[testing::needs(root, tools)]
#[test]
fn a_sweep_leaves_the_handshakes_with_a_responding_endpoint_alone() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    one.set_service(db(&[&task]));
    let listener = task.listen(90);
    let leaving = StaleFlows { rerouted: [task.port(ALL_PORTS)].into(), ..StaleFlows::default() };
    // The server has responded, so the client is connected. Its node never sees the last step of the handshake.
    let hold = "add table ip held; add chain ip held out { type filter hook output priority -400; }; \
                add rule ip held out tcp dport 90 tcp flags ack drop";
    let nft = |rules: &str| assert!(one.run(|| Command::new("nft").arg(rules).status()).unwrap().success());
    nft(hold);
    let mut client = one.run(|| TcpStream::connect(at(DB, 90))).unwrap();
    assert_eq!(one.sweep(&leaving), 0);
    nft("delete table ip held");
    client.write_all(b"x").unwrap();
    drop(client);
    assert_eq!(read(&listener.accept().unwrap().0).as_deref(), Ok("x"));
}
