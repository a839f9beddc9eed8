//! How soon all agents of a large cell lead connections to a task that has become ready.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::process::KillOnDrop;
use test_vms::steady_load::enter_network;
use test_vms::threads::joined;
use test_vms::{Error, Result};

use crate::cell::Cell;
use crate::report::{Series, millis, show_at_most, show_check};

const AGENTS: u32 = 50;
/// For a machine that cannot carry all of them.
const FEWER_AGENTS: u32 = 20;
const MAX_P99_MS: f64 = 200.0;
/// A change that an agent learns only by something that repeats is later than this.
const MAX_WORST_MS: f64 = 2_000.0;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Shorter than the second after which the kernel repeats a packet that was dropped.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// What an agent's list says of the task: the agent's host, when this was read, and since when the task runs.
type Seen = (String, Instant, String);

/// Restarts a task `count` times. Its node takes a program as ready once it accepts connections, which this measures too.
/// The program takes a second to start: by then all agents, which share the CPUs of one machine here, have removed the old
/// task from their lists.
pub(super) fn run(count: usize) -> Result<bool> {
    let cell = Cell::up_with_hosts(AGENTS).or_else(|why| {
        // It may list the state of all nodes.
        let why: String = why.to_string().chars().take(1_500).collect();
        println!("  (no cell of {AGENTS} agents on this machine: {why} …)");
        Cell::up_with_hosts(FEWER_AGENTS)
    })?;
    let job = cell.file(
        "probe.toml",
        "name = \"probe\"\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\nsettle = \"0s\"\ngrace = \"1s\"\n\
         command = [\"/hello\", \"--listen\", \":${PORT_http}\", \"--listen-after\", \"1000\"]\n",
    )?;
    cell.covey("h1", &["run", &job.display().to_string(), "--wait", "--timeout", "60s"])?;
    let (found, lists) = channel();
    let hosts = cell.hosts()?;
    let followers = hosts.iter().map(|host| follow(&cell, host, &found)).collect::<Result<Vec<_>>>()?;
    let mut before = next_list(&lists, &hosts, "")?.1;
    let mut series = Series::default();
    for _ in 0..count {
        let ready = restart(&cell)?;
        let (times, since) = next_list(&lists, &hosts, &before)?;
        before = since;
        times.iter().for_each(|at| series.push(at.saturating_duration_since(ready)));
    }
    drop(followers);
    let (median, worst) = (millis(series.median()), millis(series.worst()));
    println!(
        "  a task accepts connections → in the lists of {} agents: median {median}, worst {worst}",
        hosts.len()
    );
    let p99 = series.quantile(0.99).as_secs_f64() * 1e3;
    let size = format!("{} of {AGENTS}", hosts.len());
    Ok(show_check("the cell has all agents", hosts.len() == AGENTS as usize, &size)
        & show_at_most("p99", p99, MAX_P99_MS, "ms")
        & show_at_most("worst", series.worst().as_secs_f64() * 1e3, MAX_WORST_MS, "ms"))
}

/// Reads the lists of an agent as they change.
fn follow(cell: &Cell, host: &str, found: &Sender<Seen>) -> Result<KillOnDrop> {
    let mut covey = cell.exec(host, "covey")?;
    covey.args(["endpoints", "-f", "--json", "probe"]).stdin(Stdio::null()).stdout(Stdio::piped());
    let failed = |why| Error::Missing(format!("cannot follow the endpoints on {host}: {why}"));
    let mut child = covey.spawn().map_err(failed)?;
    let (host, found) = (host.to_owned(), found.clone());
    let output = child.stdout.take().map(BufReader::new);
    spawn(move || {
        for line in output.into_iter().flat_map(BufReader::lines).map_while(std::result::Result::ok) {
            let at = Instant::now();
            let list: Value = serde_json::from_str(&line).unwrap_or_default();
            // Without a task there is nothing to see.
            if let Some(since) = list["endpoints"][0]["since"].as_str()
                && found.send((host.clone(), at, since.to_owned())).is_err()
            {
                return;
            }
        }
    });
    Ok(KillOnDrop(child))
}

/// Waits until all hosts list a newer run of the task than `before`; returns when each did, and the run's start.
fn next_list(lists: &Receiver<Seen>, hosts: &[String], before: &str) -> Result<(Vec<Instant>, String)> {
    let (mut times, mut newest) = (BTreeMap::new(), before.to_owned());
    while times.len() < hosts.len() {
        let (host, at, since) = lists.recv_timeout(TIMEOUT).map_err(|_| {
            let missing: Vec<&str> =
                hosts.iter().filter(|host| !times.contains_key(*host)).map(String::as_str).collect();
            let missing = missing.join(", ");
            Error::Missing(format!("no new run since {before} after {TIMEOUT:?} in the lists of {missing}"))
        })?;
        if since.as_str() > before {
            times.entry(host).or_insert(at);
            newest = newest.max(since);
        }
    }
    Ok((times.into_values().collect(), newest))
}

/// Restarts the task; returns when the new program accepts connections.
fn restart(cell: &Cell) -> Result<Instant> {
    let tasks = cell.tasks("h1", "probe")?;
    let (host, at) = super::place_of(cell, &tasks[0])?;
    let inside = super::network_of(cell, host)?;
    let (opened, is_open) = channel();
    let looks = spawn(move || {
        enter_network(inside)?;
        let connection = TcpStream::connect_timeout(&at, TIMEOUT);
        let mut connection =
            connection.map_err(|why| Error::Missing(format!("the task does not answer at {at}: {why}")))?;
        let _ = opened.send(());
        let _ = connection.read(&mut [0]);
        // The old program may still accept connections. The new one takes a second to start, so there is a pause.
        let (begun, mut has_ended) = (Instant::now(), false);
        while begun.elapsed() < TIMEOUT {
            match TcpStream::connect_timeout(&at, CONNECT_TIMEOUT) {
                Ok(_) if has_ended => return Ok(Instant::now()),
                Ok(_) => {}
                Err(_) => has_ended = true,
            }
            sleep(Duration::from_millis(1));
        }
        Err(Error::Missing(format!("{at} did not restart within {TIMEOUT:?}")))
    });
    if is_open.recv().is_ok() {
        cell.covey("h1", &["restart", "probe/0"])?;
    }
    joined(looks.join())
}
