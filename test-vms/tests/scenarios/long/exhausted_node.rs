//! Something without a limit has taken all ports or all disk space of a node.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::hostile_tenant::{DATA, events};
use crate::scenarios::fixture::Cell;

/// Without a backoff, the node writes an event for each of its 12,000 ports.
const MAX_PORT_EVENTS: usize = 100;
/// The number of secrets of 128 KiB. Together they make the ledger's file grow.
const SECRETS: usize = 16;
/// The file system may refuse to give its last few blocks to a large file.
const MAX_FREE_BLOCKS: u64 = 16;
/// Takes all space in the directory `$0`, and then every block that becomes free, for as long as the file `$1` exists.
const KEEP_FULL: &str =
    r#"while [ -e "$1" ]; do cat /dev/zero >> "$0/zeros" 2> /dev/null; sleep 0.02; done; rm "$0/zeros""#;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn taken_ports_cause_few_events_and_doctor_names_them() {
    let cell = Cell::with_namespaces("ports-taken", 1);
    let mut shell = cell.exec("h1", "/bin/sh").unwrap();
    shell.args(["-c", &format!("exec python3 {DATA}/hold-ports.py")]);
    let mut holder = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let held = BufReader::new(holder.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    assert_eq!(held, "12000");

    cell.submit("h1", &cell.host_network_job("api", 1, ""));
    let wait_for_doctor = |is_named: bool| {
        cell.wait(&format!("doctor names the ports: {is_named}"), || {
            let text = cell.run_script("h1", "covey cell doctor || true");
            if text.contains("other processes use the ports") == is_named { Ok(()) } else { Err(text) }
        });
    };
    wait_for_doctor(true);
    // Twelve attempts follow each other at once. The later ones each come after a pause.
    cell.wait("the node has retried after several pauses", || {
        let count = events(&cell, &["--job", "api", "--kind", "port_busy"]).len();
        if count >= 16 { Ok(()) } else { Err(format!("{count} attempts")) }
    });
    let count = events(&cell, &["--job", "api"]).len();
    assert!(count <= MAX_PORT_EVENTS, "{count} events");

    drop(holder.stdin.take());
    assert!(holder.wait().unwrap().success());
    cell.wait_listening("h1", "api", 1, &["h1".to_owned()]);
    wait_for_doctor(false);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_placer_whose_disk_is_kept_full_stays_and_commits_changes() {
    // With a single voter, no other disk can commit a change.
    let cell = Cell::with_lab("kept-full", 1, |config| config.limits.disk_bytes = 1 << 30);
    cell.submit("h1", &cell.web_job("first", 1));
    // A full disk makes the node delete its history. The generation of a new task also shows the placer's activation.
    let activation = |job: &str| {
        let tasks = cell.wait_running("h1", job, 1, &["h1".to_owned()]);
        tasks[&0].generation[..2].to_vec()
    };
    let before = activation("first");

    // The node would stop a task that fills its disk, so a program on the host does it.
    let data = cell.dir("h1").join("data");
    let mut shell = cell.exec("h1", "/bin/sh").unwrap();
    let switch = cell.file("keep-full", "");
    let mut filler = shell.args(["-c", KEEP_FULL]).arg(&data).arg(&switch).spawn().unwrap();
    let free_blocks = format!("stat -f -c %a {}", data.display());
    for number in 0..SECRETS {
        cell.wait("the disk is full", || {
            let free = cell.run_script("h1", &free_blocks);
            if free.trim().parse::<u64>().unwrap() <= MAX_FREE_BLOCKS { Ok(()) } else { Err(free) }
        });
        cell.run_script("h1", &format!("head -c 98304 /dev/urandom | base64 | covey secret set s{number}"));
    }

    fs::remove_file(&switch).unwrap();
    assert!(filler.wait().unwrap().success());
    cell.submit("h1", &cell.web_job("web", 1));
    assert_eq!(activation("web"), before);
}
