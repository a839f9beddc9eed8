//! How clients reach tasks and services.

use std::{collections::BTreeSet, io::ErrorKind, net::Ipv4Addr, thread::sleep, time::Duration};

use super::{cell::*, traffic::*};
use crate::*;

#[testing::needs(root, tools)]
#[test]
fn all_ports_of_a_task_are_reachable_and_it_sees_the_true_source() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let tasks = [one.task(2), one.task(3), two.task(2)];
    for server in &tasks {
        server.serve(7411);
        one.allow(&[server.address]);
        two.allow(&[server.address]);
        for client in tasks.iter().chain([&*one, &*two]) {
            assert_eq!(client.ask(server.port(80)), server.sees(client));
            assert_eq!(client.ask(server.port(7411)), server.sees(client));
            assert_eq!(client.ask(server.port(81)), REFUSED);
            client.ping(server.address).unwrap();
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_service_address_routes_undeclared_and_remapped_ports_even_back_to_the_client() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let server = two.task(2);
    server.serve(3000);
    let mut service = db(&[&server]);
    service.ports.insert(443, vec![server.port(3000)]);
    for node in [&one, &two] {
        node.allow(&[DB]);
        node.set_service(service.clone());
        for client in [&node.task(3), node] {
            assert_eq!(client.ask(at(DB, 80)), server.sees(client));
            assert_eq!(client.ask(at(DB, 443)), server.sees(client));
            assert_eq!(client.ask(at(DB, 81)), REFUSED);
            client.ping(DB).unwrap();
        }
    }
    assert_eq!(server.ask(at(DB, 80)), server.sees(&two));
    assert_eq!(server.ask(at(DB, 443)), server.sees(&two));
}

#[testing::needs(root, tools)]
#[test]
fn every_endpoint_gets_connections() {
    let cell = Cell::new();
    let one = cell.node(1);
    let tasks: Vec<Host> = (2..19).map(|number| one.task(number)).collect();
    for count in [2, 16, 17] {
        let ready: Vec<&Host> = tasks.iter().take(count).collect();
        one.set_service(db(&ready));
        let answers: BTreeSet<Answer> = (0..500).map(|_| one.ask_udp(at(DB, 80))).collect();
        assert_eq!(answers, ready.iter().map(|task| task.sees(&one)).collect());
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_task_on_the_host_network_is_reachable_only_at_its_ports() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    two.serve(20001);
    two.serve(22);
    for node in [&one, &two] {
        node.allow(&[DB]);
        node.add(&[PolicyEntry::Known(two.address), permit(two.port(20001))]);
        node.set_service(db_at(two.port(20001)));
        let task = node.task(2);
        for client in [&task, node] {
            assert_eq!(client.ask(at(DB, 80)), two.sees(client));
            assert_eq!(client.ask(two.port(20001)), two.sees(client));
        }
        assert_eq!(task.ask(at(DB, 22)), REFUSED);
        assert_eq!(task.ask(two.port(22)), REFUSED);
        assert_eq!(node.container(3, STRANGERS).ask(two.port(20001)), REFUSED);
    }
}

#[testing::needs(root, tools)]
#[test]
fn without_a_ready_endpoint_connections_are_refused_or_held() {
    let cell = Cell::new();
    let one = cell.node(1);
    let client = one.task(2);
    let server = one.task(3);
    one.serve(80);
    one.allow(&[DB]);
    one.set_service(Service { waiting: true, ..db(&[]) });
    let held = [&client, &one].map(|client| client.is_ignored(at(DB, 80)));
    one.set_service(db(&[&server]));
    assert_eq!(held.each_ref().map(read), [server.sees(&client), server.sees(&one)]);
    one.set_service(db(&[]));
    assert_eq!(client.ask(at(DB, 80)), REFUSED);
    assert_eq!(one.ask_tcp(at(DB, 80)), REFUSED);
    assert_eq!(one.ask_udp(at(DB, 80)), Err(ErrorKind::PermissionDenied));
}

#[testing::needs(root, tools)]
#[test]
fn a_published_port_holds_connections_while_it_routes_to_a_waiting_service() {
    let cell = Cell::new();
    let one = cell.node(1);
    let server = one.task(2);
    let client = one.task(3);
    one.set_service(Service { waiting: true, ..db(&[]) });
    one.publish(8080, at(DB, 80));
    let held = [
        cell.outside.is_ignored(at(one.uplink(), 8080)),
        client.is_ignored(at(one.uplink(), 8080)),
        one.is_ignored(at(Ipv4Addr::LOCALHOST, 8080)),
    ];
    one.publish(8080, server.port(80));
    assert_eq!(held.each_ref().map(|stream| read(stream).err()), [None; 3]);
}

#[testing::needs(root, tools)]
#[test]
fn connections_are_held_for_as_long_as_a_failover_takes() {
    let cell = Cell::new();
    let one = cell.node(1);
    let client = one.task(2);
    let server = one.task(3);
    one.allow(&[DB]);
    one.set_service(Service { waiting: true, ..db(&[]) });
    // The kernel's timeout is under test, so there is no event to wait for.
    sleep(Duration::from_secs(10));
    let held = client.is_ignored(at(DB, 80));
    one.set_service(db(&[&server]));
    assert_eq!(read(&held), server.sees(&client));
}

#[testing::needs(root, tools)]
#[test]
fn a_closed_port_refuses_new_connections_although_a_program_listens() {
    let cell = Cell::new();
    let one = cell.node(1);
    one.serve(443);
    let ask = || cell.outside.ask_tcp(at(one.uplink(), 443));
    one.add(&[PolicyEntry::ClosedPort(443)]);
    assert_eq!(ask(), REFUSED);
    one.update(Update { removed: vec![PolicyEntry::ClosedPort(443)], ..Update::default() });
    assert!(ask().is_ok());
}

#[testing::needs(root, tools)]
#[test]
fn a_stack_reaches_its_unready_task_and_waits_until_it_listens() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let unready = one.task(2);
    let mut held = Vec::new();
    let clients = [one.task(3), two.task(3)];
    for (node, client) in [&one, &two].into_iter().zip(&clients) {
        node.allow(&[DB]);
        node.add(&[
            PolicyEntry::Fallback { group: GROUP, service: DB, task: unready.address },
            PolicyEntry::Permit { client: Client::Group(9), to: at(DB, ALL_PORTS) },
        ]);
        assert_eq!(client.ask(at(DB, 80)), unready.sees(client));
        assert_eq!(client.ask(at(DB, 81)), REFUSED);
        assert_eq!(node.container(4, 9).ask(at(DB, 80)), REFUSED, "another stack");
    }
    for (node, client) in [&one, &two].into_iter().zip(&clients) {
        node.set_service(Service { waiting: true, ..db(&[]) });
        held.push(client.is_ignored(at(DB, 81)));
    }
    unready.serve(81);
    for (stream, client) in held.iter().zip(&clients) {
        assert_eq!(read(stream), unready.sees(client));
    }
    one.set_service(db(&[&clients[1]]));
    assert_eq!(clients[0].ask(at(DB, 80)), clients[1].sees(&clients[0]), "a ready task comes first");
}

#[testing::needs(root, tools)]
#[test]
fn tasks_ask_the_resolver_at_port_53_which_stays_free() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    one.serve(5399);
    assert_eq!(task.ask(one.port(53)), one.sees(&task));
    assert!(one.ask_tcp(at(Ipv4Addr::new(127, 1, 3, 4), 53)).is_ok());
    assert_eq!(one.ask(at(Ipv4Addr::LOCALHOST, 53)), REFUSED);
}
