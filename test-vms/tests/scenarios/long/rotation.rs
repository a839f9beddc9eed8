//! `covey cell rotate` on five hosts, while their tasks serve requests and people give commands.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;

use test_vms::lab::LabConfig;
use test_vms::threads::in_background;
use test_vms::{Result, scratch};

use super::upgrade::{REQUESTS_PER_SECOND, runs, show_lost};
use super::{Cell, lab_config, timed};
use crate::names::{address, steady_load};
use crate::report::{Series, show, show_check};

const TASKS: usize = 50;
/// With the default grace period of 10 s.
const MAX_ROTATION: Duration = Duration::from_secs(15);
/// Between two commands on one host.
const COMMAND_PAUSE: Duration = Duration::from_millis(100);

/// `count`: the number of rotations.
pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::create(LabConfig { racks: 3, ..lab_config()? }, scratch()?)?;
    cell.run("h1", "web", TASKS)?;
    let before = runs(&cell)?;
    let nodes = cell.nodes("h1")?;
    let node = nodes.first().and_then(|node| node["addr"].as_str()).unwrap_or_default();
    for host in &cell.hosts {
        let token = cell.covey("h1", &["token", "--role", "user", "--name", &format!("user-{host}")])?;
        timed(&mut as_user(&cell, host, &format!("covey login --node {node} --token {}", token.trim()))?)?;
    }
    let load = steady_load(&cell, "h1", &[address(&cell, "web")?], REQUESTS_PER_SECOND)?;
    let mut times = Series::new("covey cell rotate");
    let rotate = |_| timed(cell.exec("h1", "covey")?.args(["cell", "rotate"])).map(|took| times.push(took));
    let user = |host: &String, is_over: &AtomicBool| commands(&cell, host, is_over);
    let (commands, rotated) = in_background(&cell.hosts, user, || (0..count).try_for_each(rotate));
    let commands = commands.concat();
    let (load, after) = (load.stop(), runs(&cell)?);
    rotated?;
    let mut met = show(&[times], MAX_ROTATION);
    let touched = before.iter().filter(|run| !after.contains(run)).count();
    met &= show_check("no container touched", touched == 0, &format!("{touched} of {}", before.len()));
    let failed: Vec<&String> = commands.iter().filter_map(|result| result.as_ref().err()).collect();
    let detail =
        format!("{} of {} failed {}", failed.len(), commands.len(), failed.first().map_or("", |why| why));
    met &= show_check("no command lost", failed.is_empty(), &detail);
    Ok(met & show_lost(&load))
}

/// The results of commands on one host: reads and changes of a user over the network, and of root on the socket. The last round begins
/// after the last rotation.
fn commands(cell: &Cell, host: &str, is_over: &AtomicBool) -> Vec<std::result::Result<(), String>> {
    let mut results = Vec::new();
    for round in 0.. {
        let is_last = is_over.load(Relaxed);
        let set = format!("printf {round} | covey secret set of-{host}");
        for script in ["covey jobs", &set] {
            let by_root = cell.exec(host, "/bin/sh").map(|mut shell| {
                shell.args(["-ec", script]);
                shell
            });
            for command in [as_user(cell, host, script), by_root] {
                results.push(command.and_then(|mut it| timed(&mut it)).map(drop).map_err(String::from));
                sleep(COMMAND_PAUSE);
            }
        }
        if is_last {
            break;
        }
    }
    results
}

/// A shell on a host, with the contexts of that host's user.
fn as_user(cell: &Cell, host: &str, script: &str) -> Result<Command> {
    let mut shell = cell.exec(host, "/bin/sh")?;
    let home = cell.files.path().join(host);
    shell.args(["-ec", &format!("export XDG_CONFIG_HOME={}; {script}", home.display())]);
    Ok(shell)
}
