//! What names cost a node: CPU of each connection, changes of the packet rules, and memory of the DNS responder.

use std::io::Read as _;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;
use std::{fs, io};

use nix::time::{ClockId, clock_gettime};
use test_vms::threads::in_network;
use test_vms::{Error, Result};

use super::{address, release};
use crate::cell::Cell;
use crate::report::{show_at_most, show_check};

const MAX_RATIO: f64 = 1.3;
const MAX_CHANGE_MS: f64 = 1.0;
const MAX_RESPONDER_MIB: f64 = 2.0;
/// Batches by name and as many direct ones, in turn.
const BATCHES: usize = 20;
const BATCH: u32 = 200;

/// CPU of client and server for a connection by name, compared with a direct one to the same task on the same node.
pub(super) fn connection(cell: &Cell) -> Result<bool> {
    release(cell, "near", 1, 0)?;
    let named = address(cell, "near")?;
    let tasks = cell.tasks("h1", "near")?;
    let (host, node) = super::place_of(cell, &tasks[0])?;
    let server = tasks[0]["pid"].as_i64().unwrap_or_default();
    let inside = cell.agent_pid(host)?.unwrap_or_default();
    let [direct, by_name] = in_network(inside, || {
        let mut used = [Vec::new(), Vec::new()];
        for batch in 0..BATCHES * 2 {
            // Direct, by name, by name, direct …
            let which = usize::from(batch % 4 == 1 || batch % 4 == 2);
            used[which].push(measure([node, named][which], server)?);
        }
        Ok(used.map(|mut used| {
            used.sort_by(f64::total_cmp);
            used[used.len() / 2]
        }))
    })?;
    println!("  CPU of a connection, client and server: {direct:.0} µs direct, {by_name:.0} µs by name");
    let met = show_at_most("by name / direct", by_name / direct, MAX_RATIO, "×") & responder(cell, host)?;
    cell.stop("h1", "near")?;
    Ok(met)
}

/// Microseconds of CPU for a connection, of this thread and the server.
fn measure(to: SocketAddr, server: i64) -> Result<f64> {
    let failed = |why: io::Error| Error::Missing(format!("cannot connect to {to}: {why}"));
    let before = cpu(server)?;
    for _ in 0..BATCH {
        let mut stream = TcpStream::connect(to).map_err(failed)?;
        stream.shutdown(Shutdown::Write).map_err(failed)?;
        // The server closes the connection, too.
        stream.read(&mut [0]).map_err(failed)?;
    }
    Ok((cpu(server)? - before).as_secs_f64() * 1e6 / f64::from(BATCH))
}

fn cpu(server: i64) -> Result<Duration> {
    let own = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_err(io::Error::from);
    let own = own.map_err(Error::context("read the CPU time"))?;
    let path = format!("/proc/{server}/schedstat");
    let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
    let nanos = text.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or_default();
    Ok(Duration::from(own) + Duration::from_nanos(nanos))
}

/// Private memory of a host's DNS responder.
fn responder(cell: &Cell, host: &str) -> Result<bool> {
    let lines = cell.command_lines(host)?;
    let is_responder = |line: &[u8]| line.split(|byte| *byte == 0).nth(1) == Some(b"dns-responder");
    let Some((pid, _)) = lines.iter().find(|(_, line)| is_responder(line)) else {
        return Ok(show_check("the DNS responder runs", false, host));
    };
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
    let private = text.lines().filter(|line| line.starts_with("Private_"));
    let kib: f64 = private.filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok()).sum();
    Ok(show_at_most("responder, private memory", kib / 1024.0, MAX_RESPONDER_MIB, "MiB"))
}

/// A change of one service among 5,000, measured by an example program of the crate `oci` in its own network namespace.
pub(super) fn change() -> Result<bool> {
    let text = crate::peers::in_own_network("services", &["5000"])?;
    let millis = text.trim().parse().map_err(|_| Error::Missing(format!("`services` printed {text:?}")))?;
    Ok(show_at_most("a change among 5,000 jobs", millis, MAX_CHANGE_MS, "ms"))
}
