//! `covey cell rotate` on five hosts, while their tasks serve requests and people give commands.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::Duration;

use test_vms::lab::{LabConfig, Result};
use test_vms::steady_load::{Connections, Load, SteadyLoad};

use super::upgrade::runs;
use super::{Cell, lab_config, scratch, timed};
use crate::names::{address, network_of};
use crate::report::{Series, show, show_check};

const TASKS: usize = 50;
const REQUESTS_PER_SECOND: u32 = 500;
/// A lower rate means that the machine is too busy for a valid result.
const MIN_RATE: f64 = 450.0;
/// With the default grace period of 10 s.
const MAX_ROTATION: Duration = Duration::from_secs(15);
/// Between two commands on one host.
const COMMAND_PAUSE: Duration = Duration::from_millis(100);

/// `count`: the number of rotations.
pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::create(LabConfig { racks: 3, ..lab_config()? }, scratch()?)?;
    cell.run("h1", "web", TASKS)?;
    let before = runs(&cell)?;
    let node = cell
        .nodes("h1")?
        .first()
        .and_then(|node| node["addr"].as_str().map(String::from))
        .unwrap_or_default();
    for host in &cell.hosts {
        let token = cell.covey("h1", &["token", "--role", "user", "--name", &format!("user-{host}")])?;
        timed(&mut as_user(&cell, host, &format!("covey login --node {node} --token {}", token.trim()))?)?;
    }
    let (inside, servers) = (Some(network_of(&cell, "h1")?), vec![address(&cell, "web")?]);
    let load = Load { inside, servers, per_second: REQUESTS_PER_SECOND, connections: Connections::New };
    let (load, is_over) = (SteadyLoad::start(&load), AtomicBool::new(false));
    let mut times = Series::new("covey cell rotate".to_owned());
    let (rotated, commands) = thread::scope(|scope| {
        let (cell, is_over) = (&cell, &is_over);
        let users: Vec<_> =
            cell.hosts.iter().map(|host| scope.spawn(move || commands(cell, host, is_over))).collect();
        let rotated: Result<()> = (0..count).try_for_each(|_| {
            times.push(timed(cell.exec("h1", "covey")?.args(["cell", "rotate"]))?);
            Ok(())
        });
        is_over.store(true, Relaxed);
        let ended = users.into_iter().map(|user| user.join().unwrap_or_else(|_| vec![Err("a panic".into())]));
        (rotated, ended.flatten().collect::<Vec<_>>())
    });
    let (load, after) = (load.stop(), runs(&cell)?);
    rotated?;
    let mut met = show(&[times], MAX_ROTATION);
    let touched = before.iter().filter(|run| !after.contains(run)).count();
    met &= show_check("no container touched", touched == 0, &format!("{touched} of {}", before.len()));
    let failed: Vec<&String> = commands.iter().filter_map(|result| result.as_ref().err()).collect();
    let detail =
        format!("{} of {} failed {}", failed.len(), commands.len(), failed.first().map_or("", |why| why));
    met &= show_check("no command lost", failed.is_empty(), &detail);
    let (lost, rate) = (load.failed.len(), load.per_second);
    let detail = format!("{lost} of {} lost, {rate:.0} a second {}", load.requests, load.first_failure());
    Ok(met & show_check("no request lost", lost == 0 && rate >= MIN_RATE, &detail))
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
                let command = command.map_err(|why| why.to_string());
                results
                    .push(command.and_then(|mut it| timed(&mut it).map(drop).map_err(|why| why.to_string())));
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
