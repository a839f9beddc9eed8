//! Which tasks may connect to which.

use std::io::ErrorKind;

use super::{cell::*, traffic::*};
use crate::*;

#[testing::needs(root, tools)]
#[test]
fn a_connection_without_a_permit_is_refused_and_recorded() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let near = two.task(2);
    let far = one.task(2);
    let stranger = two.container(3, STRANGERS);
    two.allow(&[near.address, far.address, DB]);
    two.set_service(db(&[&far]));
    assert_eq!(near.ask(far.port(80)), far.sees(&near));
    assert_eq!(two.agent(Networks::refusals), []);
    for server in [near.address, far.address, DB] {
        assert_eq!(stranger.ask(at(server, 80)), REFUSED);
        assert_eq!(stranger.ping(server).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert!(
            two.agent(Networks::refusals)
                .contains(&Refusal { client: stranger.address, server: at(server, ALL_PORTS) })
        );
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_connection_to_an_unknown_address_waits_for_its_permit() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let client = one.task(2);
    let server = two.task(2);
    let held = [server.address, DB].map(|to| client.is_ignored(at(to, 80)));
    assert_eq!(one.agent(Networks::refusals), []);
    one.set_service(db(&[&server]));
    one.allow(&[server.address, DB]);
    for stream in held {
        assert_eq!(read(&stream), server.sees(&client));
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_open_connection_ends_with_its_permit_but_not_with_the_listing_of_its_server() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let client = one.task(2);
    let near = one.task(3);
    let far = two.task(2);
    one.set_service(db(&[&far]));
    let cases = [
        (&near, near.port(ALL_PORTS)),
        (&far, far.port(ALL_PORTS)),
        (&far, at(DB, ALL_PORTS)),
        (&*one, one.port(93)),
        (&*two, two.port(94)),
    ];
    for (port, (server, to)) in (90..).zip(cases) {
        let known = PolicyEntry::Known(*to.ip());
        one.add(&[known, permit(to)]);
        let open = Connection::open(&client, at(*to.ip(), port), &server.listen(port));
        one.remove(&[known, permit(to)]);
        open.assert_works();
        one.add(&[known, permit(to)]);
        one.remove(&[permit(to)]);
        open.assert_is_reset();
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_internal_task_connects_only_within_the_cell() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = one.task(2);
    let server = two.task(2);
    let outside = &cell.outside;
    outside.serve(80);
    outside.serve(81);
    assert_eq!(task.ask(outside.port(80)), Ok(format!("{} sees {}", outside.address, one.uplink())));
    one.add(&[PolicyEntry::Internal(GROUP)]);
    one.allow(&[server.address]);
    one.publish(8080, task.port(80));
    assert_eq!(task.ask(outside.port(81)), REFUSED);
    assert_eq!(task.ask(server.port(80)), server.sees(&task));
    assert_eq!(outside.ask(at(one.uplink(), 8080)), task.sees(outside));
    assert!(one.container(3, STRANGERS).ask(outside.port(80)).is_ok());
}

#[testing::needs(root, tools)]
#[test]
fn a_confined_task_reaches_only_its_permits_and_exits() {
    let cell = Cell::new();
    let one = cell.node(1);
    let task = one.task(2);
    let sibling = one.task(3);
    let stranger = one.container(4, STRANGERS);
    let outside = &cell.outside;
    outside.serve(80);
    outside.serve(81);
    one.host.serve(7400);
    one.publish(8080, sibling.port(80));
    one.allow(&[sibling.address]);
    one.add(&[PolicyEntry::Internal(GROUP), PolicyEntry::Confined(GROUP)]);
    assert_eq!(task.ask(sibling.port(80)), sibling.sees(&task));
    for closed in [at(one.uplink(), 8080), at(one.uplink(), 7400), outside.port(80)] {
        assert_eq!(task.ask(closed), REFUSED, "{closed}");
        assert!(stranger.ask_tcp(closed).is_ok(), "{closed}");
    }
    one.add(&[outside.address, one.uplink()].map(|to| PolicyEntry::Exit { group: GROUP, to }));
    assert!(task.ask(outside.port(81)).is_ok());
    assert_eq!(task.ask(at(one.uplink(), 7400)), REFUSED);
}

#[testing::needs(root, tools)]
#[test]
fn a_worker_reaches_only_what_its_block_is_permitted() {
    let cell = Cell::new();
    let one = cell.node(1);
    let worker = cell.node(2);
    let open = one.task(2);
    let published = one.task(3);
    let client = Client::Worker(worker.block().addr());
    one.add(&[
        PolicyEntry::Worker(worker.block().addr()),
        PolicyEntry::Permit { client, to: open.port(ALL_PORTS) },
        PolicyEntry::Permit { client, to: published.port(80) },
    ]);
    let task = worker.task(2);
    worker.nft("flush ruleset");
    worker.ip("xfrm policy flush");
    for client in [&task, &worker] {
        assert_eq!(client.ask(open.port(80)), open.sees(client));
        assert_eq!(client.ask(published.port(80)), published.sees(client));
    }
    assert_eq!(one.ask(task.port(80)), task.sees(&one), "replies pass");

    one.set_service(db(&[&published]));
    worker.ip(&format!("route add {DB} dev {} src {}", mesh_device(worker.id()), worker.address));
    cell.mesh.ip(&format!("route add {DB} dev {}", mesh_device(one.id())));
    for to in [published.port(81), one.port(22), at(DB, 81)] {
        worker.is_ignored(to);
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_redirect_does_not_bypass_the_policy() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let stopping = one.task(2);
    let friend = one.task(3);
    let stranger = one.container(4, STRANGERS);
    two.serve(20002);
    for from in [stopping.port(80), one.port(20001)] {
        one.add(&[PolicyEntry::Known(*from.ip()), permit(from)]);
        one.redirect(from, two.port(20002), false);
        assert_eq!(friend.ask(from), two.sees(&friend));
        assert_eq!(stranger.ask(from), REFUSED);
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_container_reaches_another_machine_only_as_it_reaches_its_own() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let task = one.task(2);
    assert_eq!(two.agent(|_| machine_routes()).addresses, [two.uplink()].into());
    for node in [&one, &two] {
        one.add(&[PolicyEntry::Machine(node.uplink())]);
        node.serve(22);
        node.serve(7400);
        assert_eq!(task.ask(at(node.uplink(), 22)), REFUSED);
        task.ask_tcp(at(node.uplink(), 7400)).unwrap();
        task.ping(node.uplink()).unwrap();
        for server in [at(node.uplink(), 90), node.port(91)] {
            one.add(&[PolicyEntry::HostPort(server), permit(server)]);
            let open = Connection::open(&task, server, &node.listen(server.port()));
            open.assert_works();
            one.remove(&[permit(server)]);
            open.assert_is_reset();
            assert!(one.agent(Networks::refusals).contains(&Refusal { client: task.address, server }));
        }
    }
    one.ask(at(two.uplink(), 22)).unwrap();
    one.publish(8080, task.port(80));
    two.ask(at(one.uplink(), 8080)).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn publishing_the_port_of_a_program_on_another_machine_neither_opens_it_nor_takes_its_clients() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let friend = one.task(2);
    let stranger = one.container(3, STRANGERS);
    let publisher = two.task(2);
    let program = at(two.uplink(), 5432);
    let opened = at(two.uplink(), 7400);
    two.serve(program.port());
    two.serve(opened.port());
    let from_program = one.ask_tcp(program);
    one.add(&[PolicyEntry::Machine(one.uplink()), PolicyEntry::Machine(two.uplink()), permit(program)]);
    for address in [None, Some(two.uplink())] {
        let ports = [program, opened].map(|to| PublicPort {
            port: to.port(),
            udp: false,
            address,
            is_open_here: false,
            endpoints: vec![publisher.port(80)],
        });
        one.update(Update { public: Some(ports.to_vec()), ..Update::default() });
        assert_eq!(stranger.ask_tcp(program), publisher.sees(&stranger));
        assert_eq!(stranger.ask_tcp(at(one.uplink(), program.port())), REFUSED);
        assert_eq!(stranger.ask_tcp(opened), from_program);
        assert_eq!(friend.ask_tcp(program), from_program);
    }
}

#[testing::needs(root, tools)]
#[test]
fn exactly_the_packets_of_background_containers_and_their_responses_are_marked() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let batch = one.task(2);
    let production = one.task(3);
    let server = two.task(2);
    one.add(&[PolicyEntry::Background(batch.address)]);
    one.allow(&[DB, server.address]);
    one.set_service(db(&[&server]));
    two.allow(&[batch.address]);
    let [first, second] = BACKGROUND_DSCPS;
    for (host, dscp) in [(&production, first), (&server, second), (&batch, 46)] {
        host.nft(&format!(
            "add table ip own
             add chain ip own out {{ type filter hook output priority 0; ip dscp set {dscp}; }}"
        ));
    }
    let marks = format!("{{ {first}, {second} }}");
    let background = batch.address;
    cell.mesh.nft(&format!(
        "add table ip marks
         add chain ip marks marked {{ ip dscp {marks} accept; drop; }}
         add chain ip marks check {{ type filter hook forward priority 0; }}
         add rule ip marks check ip saddr {background} jump marked
         add rule ip marks check ip daddr {background} th sport 80 jump marked
         add rule ip marks check ip dscp {marks} drop"
    ));
    for client in [&batch, &production] {
        assert_eq!(client.ask(at(DB, 80)), server.sees(client));
        assert_eq!(client.ask(server.port(80)), server.sees(client));
    }
    assert_eq!(server.ask(batch.port(80)), batch.sees(&server));
}

#[testing::needs(root, tools)]
#[test]
fn without_the_rules_containers_lose_their_connections_rather_than_their_policy() {
    let cell = Cell::new();
    let one = cell.node(1);
    let two = cell.node(2);
    let near = one.task(2);
    let far = two.task(2);
    let stranger = one.container(3, STRANGERS);
    one.allow(&[near.address, far.address]);
    two.allow(&[near.address, far.address]);
    let inbox = one.udp(9000);

    one.nft("flush ruleset");
    stranger.is_ignored(near.port(80));
    stranger.is_ignored(far.port(80));
    far.is_ignored(near.port(80));
    for node in [one.address, one.uplink()] {
        stranger.udp(0).send_to(b"?", at(node, 9000)).unwrap();
    }
    assert_silent(&inbox);

    assert!(one.agent(Networks::restore));
    assert_eq!(far.ask(near.port(80)), near.sees(&far));
    assert_eq!(stranger.ask(near.port(80)), REFUSED);
}
