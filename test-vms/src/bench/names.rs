//! Service discovery in a cell: what releases, drains and lost nodes cost the clients of a job, and what names cost nodes.

mod cost;
mod lost_node;
mod nginx;
mod replacements;
mod tables;

use std::fmt::Display;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;

use serde_json::Value;
use test_vms::process::KillOnDrop;
use test_vms::steady_load::{Connections, Load, Outcome, SteadyLoad};
use test_vms::{Error, Result};

use crate::cell::{Cell, timed};
use crate::report::{millis, show_check};

/// Requests of each kind of client in a second.
const REQUESTS_PER_SECOND: u32 = 500;
/// The minimum rate, as a share of the intended one. A lower rate means that the machine is too busy for a valid result.
const MIN_RATE_SHARE: f64 = 0.9;

pub(crate) fn run(count: usize) -> Result<bool> {
    let met = {
        let (cell, _) = Cell::up()?;
        replacements::of_three(&cell, count)?
            & replacements::of_one(&cell, count.div_ceil(10))?
            & lost_node::run(&cell)?
            & cost::connection(&cell)?
    };
    Ok(met & cost::change()? & tables::run(count)?)
}

/// Submits a version of a job of web servers, which replaces all tasks of the version before, and waits until it is settled.
fn release(cell: &Cell, job: &str, tasks: usize, version: usize) -> Result<()> {
    // A short watch only makes the updates follow each other faster.
    release_with(cell, job, &format!("count = {tasks}\nupdate.watch = \"1s\""), version)
}

/// The same with any keys of the job.
pub(crate) fn release_with(cell: &Cell, job: &str, keys: &str, version: usize) -> Result<()> {
    // The servers have enough CPU: a throttled program would answer late, and the clients would measure that.
    let text = format!(
        "name = \"{job}\"\n{keys}\n[task]\nimage = \"hello:1\"\ncpu = \"1\"\nmemory = \"64MiB\"\nports = [\"http\"]\n\
         command = [\"/hello\", \"--listen\", \":${{PORT_http}}\"]\nenv = {{ RELEASE = \"{version}\" }}\n\
         health = {{ http = \"/healthz\", port = \"http\" }}\n"
    );
    let mut covey = cell.exec("h1", "covey")?;
    covey.arg("run").arg(cell.file(&format!("{job}.toml"), &text)?);
    timed(covey.args(["--wait", "--timeout", "60s"]))?;
    Ok(())
}

/// The service address of a job with a port `http`.
pub(crate) fn address(cell: &Cell, job: &str) -> Result<SocketAddr> {
    let mut covey = cell.exec("h1", "covey")?;
    covey.args(["endpoints", "-f", "--json", job]).stdin(Stdio::null()).stdout(Stdio::piped());
    let failed = |why: &dyn Display| Error::Missing(format!("{job} has no service address: {why}"));
    let mut covey = covey.spawn().map_err(|why| failed(&why))?;
    let mut line = String::new();
    let read = covey.stdout.take().map(|output| BufReader::new(output).read_line(&mut line));
    // It would follow the list without end.
    drop(KillOnDrop(covey));
    read.transpose().map_err(|why| failed(&why))?;
    let list: Value = serde_json::from_str(&line).map_err(|why| failed(&why))?;
    let address = list["address"].as_str().and_then(|text| text.parse::<Ipv4Addr>().ok());
    address.map(|address| SocketAddr::from((address, 80))).ok_or_else(|| failed(&line))
}

/// The PID of an agent, in whose network clients run.
pub(crate) fn network_of(cell: &Cell, host: &str) -> Result<i32> {
    cell.agent_pid(host)?.ok_or_else(|| Error::Missing(format!("no agent runs on {host}")))
}

/// Clients on a host that open a connection for each request.
pub(crate) fn steady_load(cell: &Cell, host: &str, to: &[SocketAddr], per_second: u32) -> Result<SteadyLoad> {
    let (inside, servers) = (Some(network_of(cell, host)?), to.to_vec());
    Ok(SteadyLoad::start(&Load { inside, servers, per_second, connections: Connections::New }))
}

fn start_load(cell: &Cell, host: &str, server: SocketAddr, connections: Connections) -> Result<SteadyLoad> {
    let inside = Some(network_of(cell, host)?);
    let (servers, per_second) = (vec![server], REQUESTS_PER_SECOND);
    Ok(SteadyLoad::start(&Load { inside, servers, per_second, connections }))
}

/// Prints how many requests were lost. The goal is none, at the intended rate.
fn show_lost(who: &str, load: &Outcome) -> bool {
    let first = load.first_failure();
    let detail = format!(
        "{} of {} lost, {:.0} a second, {} repeated, slowest {} {first}",
        load.failed.len(),
        load.requests,
        load.per_second,
        load.repeated,
        millis(load.slowest)
    );
    let fast = load.per_second >= f64::from(REQUESTS_PER_SECOND) * MIN_RATE_SHARE;
    show_check(who, load.failed.is_empty() && fast, &detail)
}

/// The host of a task, and the address of its port `http` there.
fn place_of<'a>(cell: &Cell, task: &'a Value) -> Result<(&'a str, SocketAddr)> {
    let host = task["node"].as_str().unwrap_or_default();
    Ok((host, test_vms::domains::address(cell, host, crate::service::address(task)?.port())?))
}
