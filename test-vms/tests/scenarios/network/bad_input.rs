//! Machines and files that do not fit the cell's network. covey handles each case, or names it with its fix.

use std::net::TcpListener;

use test_vms::programs::domains::address;

use super::probe::{assert_reaches, inside, output_of, server_job, task_of, wait_output};
use crate::scenarios::fixture::Cell;

/// Adds h2 to a cell, after a script has changed that machine.
fn join_after(cell: &Cell, script: &str) {
    cell.add_host("h2").unwrap();
    cell.run_script("h2", script);
    cell.start_and_join("h2", "h1", &cell.create_token("h1", 1).unwrap()).unwrap();
    cell.wait_alive("h1", &["h1", "h2"]);
}

#[testing::needs(root, tools)]
#[test]
fn a_node_without_a_tun_device_is_named_and_runs_only_tasks_on_its_own_network() {
    let cell = Cell::new("no-tun", 1);
    join_after(&cell, "mount -t tmpfs empty /dev/net");
    wait_output(&cell, "covey cell doctor --json", &["task_network", "h2 has no /dev/net/tun"]);
    cell.submit("h1", &server_job(&cell, "web", "node=h2", ""));
    wait_output(&cell, "covey why web", &["/dev/net/tun"]);
    cell.run("h1", &server_job(&cell, "on-host", "node=h2", "task.network = 'host'"));
    assert_eq!(cell.tasks("h1", "web").unwrap()[0].state, "pending");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_route_that_overlaps_the_range_is_named_and_another_range_fixes_it() {
    let cell = Cell::with_namespaces("overlap", 1);
    cell.run("h1", &server_job(&cell, "old", "node=h1", ""));
    let old = task_of(&cell, "old");
    let octets = old.address.unwrap().octets();
    let route = format!("{}.{}.0.0/16", octets[0], octets[1]);
    join_after(&cell, &format!("ip route add {route} dev eth0"));
    wait_output(&cell, "covey cell doctor --json", &["task_network", &route, "covey cell set range="]);
    cell.submit("h1", &server_job(&cell, "web", "node=h2", ""));
    wait_output(&cell, "covey why web", &[&route]);

    // A cell never chooses this range by itself.
    cell.covey("h1", &["cell", "set", "range=10.200.0.0/16"]).unwrap();
    let web = task_of(&cell, "web");
    assert_eq!(web.address.unwrap().octets()[..2], [10, 200]);
    assert_reaches(&cell, cell.holder_pid("h1").unwrap(), web.http(), "web");
    assert_eq!(task_of(&cell, "old"), old, "a running task keeps its address");
    assert_reaches(&cell, cell.holder_pid("h1").unwrap(), old.http(), "old");

    wait_output(&cell, "covey cell doctor --json", &["tasks on h1 still have addresses", "covey restart"]);
    cell.covey("h1", &["restart", "old"]).unwrap();
    cell.wait("the old range is given back", || {
        let found = output_of(&cell, "covey cell doctor --json");
        if found.contains("task_network") { Err(found) } else { Ok(()) }
    });
    assert_reaches(&cell, web.process(), task_of(&cell, "old").http(), "old");
}

#[testing::needs(root, tools)]
#[test]
fn a_task_that_restarts_right_after_a_change_of_the_range_gets_a_new_address() {
    let cell = Cell::with_namespaces("new-range", 1);
    cell.run("h1", &server_job(&cell, "web", "node=h1", ""));
    // The placer pauses after it has assigned blocks, so the later changes are the ones that have to wait for it.
    for second in 200..206 {
        let script = format!("covey cell set range=10.{second}.0.0/16; covey restart web --wait");
        cell.run_script("h1", &script);
        assert_eq!(task_of(&cell, "web").address.unwrap().octets()[..2], [10, second]);
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_unknown_owner_in_allow_is_rejected() {
    let cell = Cell::new("allow-unknown", 1);
    let file = server_job(&cell, "db", "node=h1", "allow = ['bobb']");
    let refused = cell.refused("h1", &["run", &file]);
    assert!(refused.contains("allows `bobb`, but this cell has no such owner"), "{refused}");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn endpoints_are_marked_as_stale_while_the_node_is_cut_off() {
    let cell = Cell::new("endpoints-stale", 2);
    cell.run("h1", &server_job(&cell, "web", "node=h1", ""));
    let web = task_of(&cell, "web").http().ip().to_string();
    let wait_current = || {
        cell.wait("h2 lists the task's address", || {
            let list = cell.json("h2", &["endpoints", "web"])?;
            let is_current = list["stale"] == false && list["items"][0]["addr"] == web;
            if is_current { Ok(()) } else { Err(list.to_string()) }
        });
    };
    wait_current();
    cell.cut(&["h1"], &["h2"], false).unwrap();
    cell.wait("h2 marks its list as stale", || {
        let list = cell.json("h2", &["endpoints", "web"])?;
        if list["stale"] == true { Ok(()) } else { Err(list.to_string()) }
    });
    cell.heal().unwrap();
    wait_current();
}

#[testing::needs(root, tools)]
#[test]
fn a_compose_port_without_a_host_port_is_published_on_a_free_one() {
    let cell = Cell::with_namespaces("free-port", 1);
    cell.add_host("h2").unwrap();
    for stack in ["shop", "blog"] {
        let service = "{ image: 'hello:1', command: '--listen :80', ports: ['80'] }";
        cell.run("h1", &cell.file("compose.yaml", &format!("name: {stack}\nservices:\n  web: {service}\n")));
    }
    for job in ["shop-web", "blog-web"] {
        let details = cell.json("h1", &["job", job]).unwrap();
        let published = details["published"][0].as_str().unwrap_or_else(|| panic!("{details}"));
        let port = published.strip_suffix(":80").unwrap().parse().unwrap();
        assert_reaches(&cell, cell.holder_pid("h2").unwrap(), address(&cell, "h1", port).unwrap(), job);
    }
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn why_names_a_published_port_as_long_as_another_program_has_it() {
    let cell = Cell::with_namespaces("busy-port", 2);
    let program = inside(cell.holder_pid("h2").unwrap(), || TcpListener::bind("0.0.0.0:8080")).unwrap();
    cell.run("h1", &server_job(&cell, "site", "node=h1", "publish = ['8080:80']"));
    wait_output(&cell, "covey why site", &["the published port 8080 cannot be opened on h2"]);
    drop(program);
    assert_reaches(&cell, cell.holder_pid("h1").unwrap(), address(&cell, "h2", 8080).unwrap(), "site");
    assert!(!output_of(&cell, "covey why site").contains("cannot be opened"));
}
