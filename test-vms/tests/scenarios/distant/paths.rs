//! Nodes find a path to each other through routers, over relays and over IPv6, and keep one when the network changes.

use std::{
    net::Ipv4Addr,
    thread::sleep,
    time::{Duration, Instant},
};

use test_vms::{
    jobs::items,
    lab::{Nat, Router, Uplink},
    steady_load::Connections,
};

use super::observe::{Connection, Events, doctor};
use crate::scenarios::{
    fixture::{Cell, Task},
    long::{assert_nothing_lost, rounds},
    network::probe::{server_job, task_of, wait_connected},
    programs::etcd,
};

/// Longer than it takes to declare a silent node dead.
const WATCH: Duration = Duration::from_secs(15);

/// Creates `open` hosts without a router, followed by one host behind each of `routers`.
fn cell_with_homes(story: &str, open: u32, routers: &[Nat]) -> Cell {
    let cell = Cell::with_namespaces(story, open);
    for (number, nat) in (open + 1..).zip(routers) {
        let host = format!("h{number}");
        let begun = Instant::now();
        cell.add_with(&host, Uplink::Nat(Router::of(&host, *nat).unwrap())).unwrap();
        println!("{host} ({nat:?}) joined in {:.1?}", begun.elapsed());
    }
    cell.wait_all_alive(&cell.hosts().unwrap()).unwrap();
    cell
}

/// h1 is open, h2 and h3 are behind ordinary routers, and the router of h4 chooses random ports.
fn cell_with_three_homes(story: &str) -> Cell {
    cell_with_homes(story, 1, &[Nat::Ordinary, Nat::Ordinary, Nat::Random])
}

fn server_on(cell: &Cell, host: &str) -> Task {
    let job = format!("on-{host}");
    cell.run(host, &server_job(cell, &job, &format!("node={host}"), ""));
    task_of(cell, &job)
}

/// Starts a task on each of two hosts and connects them.
fn connect(cell: &Cell, from: &str, to: &str) -> Connection {
    Connection::open(cell, &server_on(cell, from), &server_on(cell, to))
}

/// Starts a task on each host, asserts that each reaches all others, and returns them in the order of their hosts.
fn assert_all_connect(cell: &Cell) -> Vec<Task> {
    let tasks: Vec<Task> = cell.hosts().unwrap().iter().map(|host| server_on(cell, host)).collect();
    for client in &tasks {
        for server in tasks.iter().filter(|server| server.node != client.node) {
            Connection::open(cell, client, server).exchange();
        }
    }
    tasks
}

/// Asserts that a connection keeps working after a fault, and prints its longest pause.
fn assert_survives(connection: &mut Connection, fault: &str) {
    let until = Instant::now() + WATCH;
    let mut longest = Duration::ZERO;
    while Instant::now() < until {
        longest = longest.max(connection.exchange());
        sleep(Duration::from_millis(50));
    }
    println!("longest pause after {fault}: {longest:.2?}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn tasks_behind_routers_reach_each_other_directly_where_that_is_possible() {
    let cell = cell_with_three_homes("homes");
    let tasks = assert_all_connect(&cell);
    Connection::open(&cell, &tasks[1], &tasks[2]).wait_path(&cell, "direct");
    let relay = Connection::open(&cell, &tasks[1], &tasks[3]).wait_path(&cell, "relayed");
    assert_eq!(relay.as_deref(), Some("h1"));

    cell.crash("h4").unwrap();
    cell.boot("h4", None).unwrap();
    cell.wait_all_alive(&cell.hosts().unwrap()).unwrap();
    let restarted = cell.wait_tasks("h1", "on-h4", "a new process", |now| {
        now.len() == 1 && now[0].state == "running" && now[0].pid != tasks[3].pid
    });
    Connection::open(&cell, &tasks[1], &restarted[&0]).exchange();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn routers_without_a_firewall_allow_a_direct_path() {
    let cell = cell_with_homes("lax-homes", 1, &[Nat::Lax, Nat::Lax]);
    connect(&cell, "h2", "h3").wait_path(&cell, "direct");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn etcd_runs_across_three_homes() {
    etcd::assert_replicates(&cell_with_three_homes("homes-etcd"), "node!=h1");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn updates_behind_routers_lose_no_request() {
    const PER_SECOND: u32 = 50;
    let cell = cell_with_three_homes("homes-updates");
    let hosts = cell.hosts().unwrap();
    cell.release("web", "count = 4", 0);
    let service = [cell.http_address("web")];
    for host in &hosts {
        wait_connected(&cell, cell.holder_pid(host).unwrap(), service[0]);
    }
    let loads: Vec<_> =
        hosts.iter().map(|host| cell.clients(host, &service, PER_SECOND, Connections::New)).collect();
    for version in 1..=rounds(20) {
        cell.release("web", "count = 4", version);
    }
    for (host, load) in hosts.iter().zip(loads) {
        let outcome = load.stop();
        println!("{host}: {} requests, the slowest took {:.2?}", outcome.requests, outcome.slowest);
        assert_nothing_lost(&outcome, PER_SECOND);
    }
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_connection_survives_the_loss_of_its_direct_path_and_then_of_its_relay() {
    let cell = cell_with_homes("relays", 2, &[Nat::Ordinary, Nat::Ordinary]);
    let mut connection = connect(&cell, "h3", "h4");
    connection.wait_path(&cell, "direct");
    let deaths = Events::deaths(&cell);

    cell.cut(&["h3"], &["h4"], false).unwrap();
    assert_survives(&mut connection, "the cut");
    let relay = connection.wait_path(&cell, "relayed").expect("a relayed path names its relay");
    deaths.assert_none_added(&cell);

    cell.crash(&relay).unwrap();
    assert_survives(&mut connection, "the relay's crash");
    assert_ne!(connection.wait_path(&cell, "relayed").as_ref(), Some(&relay));
    let mut false_deaths = deaths.added(&cell);
    false_deaths.retain(|event| !event.contains(&format!("{relay} at")));
    assert!(false_deaths.is_empty(), "live nodes were declared dead: {false_deaths:#?}");

    cell.heal().unwrap();
    connection.wait_path(&cell, "direct");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_connection_survives_a_new_address_of_a_router() {
    let cell = cell_with_homes("new-address", 1, &[Nat::Ordinary, Nat::Ordinary]);
    let mut connection = connect(&cell, "h2", "h3");
    connection.wait_path(&cell, "direct");
    let deaths = Events::deaths(&cell);

    cell.set_outer_address("h3", Ipv4Addr::new(10, 77, 1, 3)).unwrap();
    assert_survives(&mut connection, "the change of address");
    connection.wait_path(&cell, "direct");
    cell.run("h3", &cell.web_job("web", 3));
    println!("false deaths: {:#?}", deaths.added(&cell));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn two_homes_can_have_the_same_private_address() {
    let cell = Cell::with_namespaces("same-range", 1);
    for host in ["h2", "h3"] {
        cell.add_with(host, Uplink::Nat(Router { nat: Nat::Ordinary, subnet: 1 })).unwrap();
    }
    cell.wait_all_alive(&cell.hosts().unwrap()).unwrap();
    let deaths = Events::deaths(&cell);
    let tasks = assert_all_connect(&cell);
    Connection::open(&cell, &tasks[1], &tasks[2]).wait_path(&cell, "direct");
    deaths.assert_none_added(&cell);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_link_that_works_in_one_direction_is_bypassed_and_reported() {
    let cell = cell_with_homes("one-way-link", 1, &[Nat::Ordinary, Nat::Ordinary]);
    let mut connection = connect(&cell, "h2", "h3");
    connection.wait_path(&cell, "direct");
    let deaths = Events::deaths(&cell);

    cell.cut(&["h2"], &["h3"], true).unwrap();
    assert_survives(&mut connection, "the one-way cut");
    connection.wait_path(&cell, "relayed");
    let finding = cell.wait("doctor names both nodes and suggests a fix", || {
        connection.exchange();
        let findings = items(doctor(&cell, "h1")?);
        let found = findings.iter().find(|finding| {
            let text = finding["text"].to_string();
            let is_about_both = text.contains("h2") && text.contains("h3");
            is_about_both && finding["kind"] == "relayed" && finding["hint"] != ""
        });
        found.cloned().ok_or_else(|| format!("{findings:?}"))
    });
    println!("{finding:#}");
    deaths.assert_none_added(&cell);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_node_with_only_ipv6_joins_and_its_tasks_reach_all_others() {
    let cell = Cell::with_lab("ipv6", 2, |config| config.uplink = Uplink::DualStack);
    cell.add_with("h3", Uplink::Ipv6Only).unwrap();
    cell.wait_all_alive(&cell.hosts().unwrap()).unwrap();
    assert_all_connect(&cell);
}
