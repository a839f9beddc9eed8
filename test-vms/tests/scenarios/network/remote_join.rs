//! Joining by invitation, and over IPv6. Each scenario installs its own cell on h2 and h3, with the default settings.

use std::thread;

use test_vms::lab::{Nat, Router, Uplink};

use super::probe::{assert_reaches, server_job};
use crate::scenarios::fixture::{Cell, names};

/// A lab with the bare hosts h2 and h3. The cell on h1 is not used.
fn bare_hosts(story: &str, h2: Uplink, h3: Uplink) -> Cell {
    let lab = Cell::with_namespaces(story, 1);
    for (host, uplink) in [("h2", h2), ("h3", h3)] {
        lab.create_host_with(host, false, uplink).unwrap();
        lab.give_own_files(host).unwrap();
    }
    lab
}

/// Runs a command that must fail, and returns its output with wrapped lines joined.
fn failure_of(lab: &Cell, host: &str, command: &str) -> String {
    let output = lab.run_script(host, &format!("! {command} 2>&1"));
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn assert_tasks_reach_each_other(lab: &Cell) {
    let [old, new] = ["h2", "h3"].map(|host| {
        let job = format!("on-{host}");
        lab.run("h3", &server_job(lab, &job, &format!("node={host}"), ""));
        lab.wait_running("h2", &job, 1, &names(&[host])).remove(&0).unwrap()
    });
    assert_reaches(lab, new.process(), old.http(), "on-h2");
    assert_reaches(lab, old.process(), new.http(), "on-h3");
}

#[test]
#[ignore = "slow: run by make long"]
fn a_cell_behind_a_router_invites_its_first_open_machine() {
    let lab = bare_hosts("invite", Uplink::Nat(Router { nat: Nat::Random, subnet: 1 }), Uplink::Ipv4);
    lab.covey("h2", &["init"]).unwrap();
    let token = lab.create_token("h2", 1).unwrap();

    let files = "find /var/lib/covey /etc/covey 2>&1 || true";
    let before = lab.run_script("h3", files);
    let said = failure_of(&lab, "h3", &format!("covey join --wait --timeout 1s --token {token}"));
    assert!(said.contains("no usable invitation"), "{said}");
    assert_eq!(lab.run_script("h3", files), before);

    let said = failure_of(&lab, "h3", &format!("covey join 10.77.0.2 --token {token}"));
    assert!(
        said.contains("no answer from 10.77.0.2 on UDP 7411: open it there, or use join --wait"),
        "{said}"
    );

    let mut join = lab.exec("h3", "/bin/sh").unwrap();
    join.args(["-c", &format!("covey join --wait --timeout 2m --token {token}")]);
    let joining = thread::spawn(move || join.output().unwrap());
    let invited = lab.json("h2", &["invite", "10.77.0.3"]);
    let joined = joining.join().unwrap();
    assert!(joined.status.success(), "{joined:?}");
    assert_eq!(invited.unwrap()["name"], "h3");
    assert_tasks_reach_each_other(&lab);
}

#[test]
#[ignore = "slow: run by make long"]
fn machines_with_only_ipv6_form_a_cell() {
    let lab = bare_hosts("init-ipv6", Uplink::Ipv6Only, Uplink::Ipv6Only);
    let created = lab.json("h2", &["init"]).unwrap();
    assert_eq!(created["addr"], "[fd77::2]:7411");
    let (_install, join) = created["join"].as_str().unwrap().split_once(" && ").unwrap();
    lab.run_script("h3", join.trim_start_matches("sudo "));
    assert_tasks_reach_each_other(&lab);
}

#[test]
#[ignore = "slow: run by make long"]
fn a_machine_with_only_ipv6_joins_a_node_that_advertises_ipv4() {
    let lab = bare_hosts("join-ipv6", Uplink::DualStack, Uplink::Ipv6Only);
    let created = lab.json("h2", &["init"]).unwrap();
    assert_eq!(created["addr"], "10.77.0.2:7411");
    let token = created["token"].as_str().unwrap();
    let joined = lab.json("h3", &["join", "fd77::2", "--token", token]).unwrap();
    assert_eq!(joined["addr"], "[fd77::3]:7411");
    assert_tasks_reach_each_other(&lab);
}
