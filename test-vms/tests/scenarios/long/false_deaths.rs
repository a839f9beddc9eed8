//! Counts the verdicts about live nodes in a cell whose CPUs are overcommitted, and whose network loses packets.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::lab::LabConfig;
use test_vms::{Error, Result, scratch};

use super::{Cell, items, lab_config, wait};
use crate::report::show_check;

const HOSTS: u32 = 20;
/// Busy processes on each host, which has one CPU. They are not tasks, so covey cannot throttle them.
const OVERCOMMIT: usize = 8;
/// Of the packets between two hosts. Half is lost at each of them.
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

pub(crate) fn run(minutes: usize) -> Result<bool> {
    let mut config = LabConfig { hosts: HOSTS, ..lab_config()? };
    config.limits.cpu_milli = 1000;
    let (cell, _) = Cell::create(config, scratch()?)?;
    let before = verdicts(&cell, 0)?;
    cell.hosts.iter().try_for_each(|host| cell.set_packet_loss(host, LOSS_PERCENT / 2.0))?;
    let script = format!(
        "for i in $(seq {OVERCOMMIT}); do while :; do :; done & loops=\"$loops $!\"; done; read -r line; kill $loops"
    );
    let mut load = Load(Vec::new());
    for host in &cell.hosts {
        let started = cell.exec(host, "sh")?.args(["-c", &script]).stdin(Stdio::piped()).spawn();
        load.0.push(started.map_err(Error::context(format!("start the load on {host}")))?);
    }
    sleep(Duration::from_secs(60 * minutes as u64));
    let wrong: Vec<String> = verdicts(&cell, 0)?.difference(&before).cloned().collect();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    println!("  ({} busy processes on the {cores} cores of this machine)", HOSTS as usize * OVERCOMMIT);
    let detail = format!("{} verdicts {}", wrong.len(), wrong.first().map_or("", String::as_str));
    let met = show_check("no live node was declared dead", wrong.is_empty(), &detail);

    // Under the same load. It also shows that this benchmark sees verdicts.
    let victim = format!("h{HOSTS}");
    let known = verdicts(&cell, 0)?;
    cell.crash(&victim)?;
    let begun = Instant::now();
    wait(&format!("an event says that {victim} is gone"), || {
        let now = verdicts(&cell, 1)?;
        now.difference(&known)
            .find(|event| event.contains(&format!("{victim} at")))
            .map(drop)
            .ok_or("none".to_owned())
    })?;
    println!("  a real death was listed after {:.1} s", begun.elapsed().as_secs_f64());
    Ok(met)
}

/// The events that say that a node is dead. Waits until all hosts but `absent` many have answered.
fn verdicts(cell: &Cell, absent: usize) -> Result<BTreeSet<String>> {
    wait("the hosts list their events", || {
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
