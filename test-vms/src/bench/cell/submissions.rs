//! Submissions a second in a cell of three voters. Clients use the sockets of all three agents, one connection and one new job for each
//! request, as `covey run` does. The agents and the clients share the CPUs of this machine.
//!
//! No container starts: a node starts about a hundred a second. First the jobs have no tasks. Then each has one that fits no node, so
//! the placer has a growing queue.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use test_vms::threads::in_parallel;
use test_vms::{Error, Result};

use super::{Cell, items, wait};
use crate::report::{Series, millis, show_at_least, show_check};
use crate::usage::{anon_rss_mib, process_cpu};

const MIN_PER_SECOND: f64 = 2_000.0;
/// Each waits for its answer before it sends the next request. An agent allows one user 128 open requests.
const CLIENTS: usize = 3 * 120;
/// The owner of the jobs, and their count.
const KINDS: [(&str, u32); 2] = [("no-tasks", 0), ("pending", 1)];

pub(crate) fn run(count: usize) -> Result<bool> {
    let cell = Cell::up_with_hosts(3)?;
    // So that each node has the image, and resolves its name without asking the others.
    cell.run("h1", "first", cell.hosts.len())?;
    cell.stop("h1", "first")?;
    let agents: Vec<u32> = cell.hosts.iter().map(|host| agent(&cell, host)).collect::<Result<_>>()?;
    let mut met = true;
    for (owner, tasks) in KINDS {
        cell.covey("h1", &["token", "--role", "user", "--name", owner])?;
        cell.covey("h1", &["quota", "bounds", owner, "--jobs", &count.to_string(), "--ledger", "1GiB"])?;
        let before = usage(&agents)?;
        let (begun, answers) = (Instant::now(), submit_all(&agents, (owner, tasks), count)?);
        let rate = |jobs: usize, from: Instant, to: Instant| jobs as f64 / (to - from).as_secs_f64();
        let (quarter, end) = (count / 4, answers[count - 1].0);
        met &= show_at_least(&format!("{owner}: all"), rate(count, begun, end), MIN_PER_SECOND, "/s");
        let mut took = Series::default();
        answers.iter().for_each(|(_, one)| took.push(*one));
        println!(
            "    first quarter {:.0}/s, last {:.0}/s; an answer takes {}, p99 {}",
            rate(quarter, begun, answers[quarter].0),
            rate(quarter, answers[count - 1 - quarter].0, end),
            millis(took.median()),
            millis(took.quantile(0.99)),
        );
        for (host, (before, after)) in cell.hosts.iter().zip(before.into_iter().zip(usage(&agents)?)) {
            let (cpu_us, kib) = ((after.0 - before.0).as_micros() as f64, (after.1 - before.1) * 1024.0);
            println!(
                "    {host}, for each job: {:.0} µs of CPU, {:.1} KiB",
                cpu_us / count as f64,
                kib / count as f64
            );
        }
    }
    Ok(met & survive_power_loss(&cell, count)?)
}

fn agent(cell: &Cell, host: &str) -> Result<u32> {
    Ok(cell.agent_pid(host)?.ok_or_else(|| Error::Missing(format!("{host} has no agent")))?.unsigned_abs())
}

/// The CPU time and the MiB of each agent.
fn usage(agents: &[u32]) -> Result<Vec<(Duration, f64)>> {
    agents.iter().map(|pid| Ok((process_cpu(*pid)?, anon_rss_mib(*pid)?))).collect()
}

/// Returns when each answer came, in order, and how long it took.
fn submit_all(agents: &[u32], (owner, tasks): (&str, u32), count: usize) -> Result<Vec<(Instant, Duration)>> {
    let next = AtomicUsize::new(0);
    let client = |pid: u32| -> io::Result<Vec<(Instant, Duration)>> {
        let socket = format!("/proc/{pid}/root/run/covey/agent.sock");
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let submit_one = |number| {
            let document = json!({"name": format!("job{number}"), "kind": "batch", "count": tasks, "require": ["rack = none"],
                "task": {"image": "hello:1", "command": ["/hello", "--exit-after", "0"], "cpu": "100m", "memory": "64MiB"}});
            let run = json!({"document": document, "owner": owner, "create": true});
            let begun = Instant::now();
            request(
                &socket,
                &json!({"protocol": "covey/1", "id": format!("{owner}-{number}"), "call": {"change": {"run": run}}}),
            )?;
            Ok((Instant::now(), begun.elapsed()))
        };
        numbers.take_while(|number| *number < count).map(submit_one).collect()
    };
    let all: io::Result<Vec<_>> = in_parallel(agents.iter().copied().cycle().take(CLIENTS), client);
    let mut all = all.map_err(|why| Error::Missing(format!("a submission failed: {why}")))?.concat();
    all.sort();
    Ok(all)
}

/// Sends a request, and checks that it has changed something. A frame is its length and JSON.
fn request(socket: &str, request: &Value) -> io::Result<()> {
    let (mut stream, text, mut answer) = (UnixStream::connect(socket)?, request.to_string(), Vec::new());
    stream.write_all(&[&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat())?;
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    if answer.contains(r#""changed":true"#) { Ok(()) } else { Err(io::Error::other(answer)) }
}

/// Hosts in namespaces keep their page cache, so this shows that the jobs were written, not that they were synced.
fn survive_power_loss(cell: &Cell, count: usize) -> Result<bool> {
    cell.hosts.iter().try_for_each(|host| cell.crash(host))?;
    cell.hosts.iter().try_for_each(|host| cell.boot(host, None))?;
    let all = wait("the cell has all jobs", || {
        let mut quotas = cell.json("h1", &["quota", "ls"])?;
        let owners = items(json!({"items": quotas["bounds"].take()}));
        let complete = owners.iter().filter(|owner| owner["used"]["jobs"] == count).count();
        if complete == KINDS.len() { Ok(()) } else { Err(format!("{owners:?}")) }
    });
    let why = all.as_ref().err().map(ToString::to_string).unwrap_or_default();
    Ok(show_check("all jobs are there after all hosts were off", all.is_ok(), &why))
}
