//! No live node may be declared dead in a cell whose CPUs are overcommitted and whose network loses packets.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use test_vms::jobs::items;

use super::rounds;
use crate::scenarios::fixture::Cell;

const HOSTS: u32 = 20;
/// Busy processes on each host, which has one CPU. They are not tasks, so covey cannot throttle them.
const OVERCOMMIT: usize = 8;
/// The packet loss between two hosts. Each host drops half of it.
const LOSS_PERCENT: f64 = 2.0;

/// Processes that end when this is dropped.
struct Load(Vec<Child>);

impl Drop for Load {
    fn drop(&mut self) {
        // The end of its input makes each shell kill its loops.
        self.0.iter_mut().for_each(|shell| drop(shell.stdin.take()));
        self.0.iter_mut().for_each(|shell| drop(shell.wait()));
    }
}

/// A round is one minute.
#[test]
#[ignore = "slow: run by make long"]
fn no_live_node_is_declared_dead_under_overload_and_packet_loss() {
    let cell = Cell::with_lab("long-false-deaths", HOSTS, |config| config.limits.cpu_milli = 1000);
    let before = verdicts(&cell, 0);
    for host in cell.others(&[]) {
        cell.set_packet_loss(&host, LOSS_PERCENT / 2.0).unwrap();
    }
    let script = format!(
        "for i in $(seq {OVERCOMMIT}); do while :; do :; done & loops=\"$loops $!\"; done; read -r line; kill $loops"
    );
    let mut load = Load(Vec::new());
    for host in &cell.others(&[]) {
        let started = cell.exec(host, "sh").unwrap().args(["-c", &script]).stdin(Stdio::piped()).spawn();
        load.0.push(started.unwrap());
    }
    sleep(Duration::from_secs(60 * rounds(2) as u64));
    assert_eq!(verdicts(&cell, 0), before);

    // A real death is noticed under the same load. This also shows that the test sees such events.
    let victim = format!("h{HOSTS}");
    cell.crash(&victim).unwrap();
    cell.wait(&format!("an event says that {victim} is gone"), || {
        let events = verdicts(&cell, 1);
        let is_listed = events.difference(&before).any(|event| event.contains(&format!("{victim} at")));
        if is_listed { Ok(()) } else { Err(format!("{events:?}")) }
    });
}

/// Returns the events that declare a node dead. Waits until all but `absent` hosts have responded.
fn verdicts(cell: &Cell, absent: usize) -> BTreeSet<String> {
    cell.wait("the hosts list their events", || {
        let list = cell.json("h1", &["events", "--kind", "node_gone", "-n", "1000"])?;
        if list["missing"].as_array().map_or(0, Vec::len) > absent {
            return Err(format!("missing: {}", list["missing"]));
        }
        Ok(items(list)
            .iter()
            .map(|event| format!("{} {}: {}", event["time"], event["node"], event["text"]))
            .collect())
    })
}
