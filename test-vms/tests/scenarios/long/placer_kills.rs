//! Repeated kills of the placer while clients on all nodes submit jobs. Every acknowledged job must exist at the end,
//! with exactly one running container.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::Result;
use test_vms::threads::in_background;

use super::{Cell, items, wait};
use crate::random::Random;
use crate::report::{Series, millis, show_check};

/// Interval between two submissions of one client.
const SUBMIT_INTERVAL: Duration = Duration::from_millis(1000);
/// Number of jobs of each client that keep running. Older ones are stopped to limit the load.
const MAX_RUNNING_JOBS: usize = 4;
/// One in this many kills is a power loss of the host instead.
const KILLS_PER_POWER_LOSS: usize = 20;

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    cell.run("h1", "first", cell.hosts.len())?;
    let submit = |host, over: &AtomicBool| Client { host, ..Client::default() }.submit_jobs(&cell, over);
    let (clients, killed) = in_background(cell.hosts.clone(), submit, || kill_placers(&cell, count));
    let longest = killed?;
    cell.wait_whole()?;
    report(&clients, count, longest);
    check(&cell, &clients)
}

/// Kills the current placer `count` times. Returns the longest time until another node named a placer.
fn kill_placers(cell: &Cell, count: usize) -> Result<Duration> {
    let mut random = Random(0x5eed);
    let mut longest = Duration::ZERO;
    let mut seen_by = "h1".to_owned();
    let mut gone = Instant::now();
    for round in 0..count {
        let placer = cell.placer(&seen_by)?;
        if round > 0 {
            longest = longest.max(gone.elapsed());
        }
        let others = cell.others(&placer);
        (*random.pick(&others)).clone_into(&mut seen_by);
        // After a random time, so that the placer is killed in different phases of its work.
        sleep(Duration::from_millis(random.below(1000)));
        gone = Instant::now();
        let off = Duration::from_millis(random.below(1500));
        if round % KILLS_PER_POWER_LOSS == KILLS_PER_POWER_LOSS - 1 {
            cell.crash(&placer)?;
            sleep(off);
            cell.boot(&placer, None)?;
        } else {
            cell.kill_agent(&placer)?;
            sleep(off);
            cell.start_agent(&placer)?;
        }
    }
    Ok(longest)
}

/// A client that uses the agent of its own host.
#[derive(Default)]
struct Client {
    host: String,
    acknowledged: Vec<String>,
    took: Series,
    /// Jobs that the client has tried to stop. They may run or not, but they must exist.
    stopped: BTreeSet<String>,
    refused: BTreeMap<String, usize>,
}

impl Client {
    fn submit_jobs(mut self, cell: &Cell, over: &AtomicBool) -> Self {
        let mut number = 0;
        while !over.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let name = format!("{}-{number}", self.host);
            number += 1;
            let file = cell.job(&name, 1).map(|file| file.display().to_string());
            match file.map_err(String::from).and_then(|file| self.covey(cell, &["run", "--create", &file])) {
                Ok(()) => {
                    self.acknowledged.push(name);
                    self.took.push(begun.elapsed());
                }
                Err(why) => *self.refused.entry(why).or_default() += 1,
            }
            if let Some(old) = self.acknowledged.iter().nth_back(MAX_RUNNING_JOBS).cloned() {
                // The job may have been stopped even if the request failed.
                let _ = self.covey(cell, &["stop", &old]);
                self.stopped.insert(old);
            }
            sleep(SUBMIT_INTERVAL.saturating_sub(begun.elapsed()));
        }
        self
    }

    /// Runs a `covey` command on the client's host; returns the error code or a short reason.
    fn covey(&self, cell: &Cell, args: &[&str]) -> std::result::Result<(), String> {
        let mut covey = cell.exec(&self.host, "covey").map_err(|_| "the host is powered off".to_owned())?;
        let output = covey.args(args).arg("--json").stdin(Stdio::null()).output();
        let output = output.map_err(|why| format!("cannot run covey: {}", why.kind()))?;
        if output.status.success() {
            return Ok(());
        }
        let document = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
        match document["error"]["code"].as_str() {
            Some(code) => Err(code.to_owned()),
            // The command was killed because its host lost power.
            None if output.stderr.is_empty() => Err(format!("covey was killed: {}", output.status)),
            None => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }
}

fn report(clients: &[Client], kills: usize, longest: Duration) {
    let acknowledged: usize = clients.iter().map(|client| client.acknowledged.len()).sum();
    let mut refused: BTreeMap<&str, usize> = BTreeMap::new();
    for (why, times) in clients.iter().flat_map(|client| &client.refused) {
        *refused.entry(why).or_default() += times;
    }
    let slowest = clients.iter().map(|client| client.took.worst()).max().unwrap_or_default();
    let all: usize = refused.values().sum();
    println!("  {kills} kills, {acknowledged} submissions acknowledged, {all} refused");
    println!(
        "  slowest acknowledgement {}; longest time without a placer, including its restart, {}",
        millis(slowest),
        millis(longest)
    );
    for (why, times) in refused {
        println!("    refused {times} ×: {why}");
    }
}

fn check(cell: &Cell, clients: &[Client]) -> Result<bool> {
    let known: BTreeSet<String> = items(cell.json("h1", &["jobs"])?)
        .iter()
        .filter_map(|job| job["name"].as_str().map(str::to_owned))
        .collect();
    let lost: Vec<&String> = clients
        .iter()
        .flat_map(|client| &client.acknowledged)
        .filter(|name| !known.contains(*name))
        .collect();
    let none_lost = show_check("no acknowledged submission lost", lost.is_empty(), &format!("{lost:?}"));

    let wanted: BTreeSet<&String> = clients
        .iter()
        .flat_map(|client| client.acknowledged.iter().filter(|name| !client.stopped.contains(*name)))
        .collect();
    let wrong = wait("each job has one running container", || {
        let copies = cell.running_containers()?;
        let wrong: BTreeMap<_, _> = wanted
            .iter()
            .map(|name| (name, copies.get(*name).map_or(0, Vec::len)))
            .filter(|(_, copies)| *copies != 1)
            .collect();
        if wrong.is_empty() { Ok(()) } else { Err(format!("{wrong:?}")) }
    });
    let why = wrong.as_ref().err().map(ToString::to_string).unwrap_or_default();
    let one_each = show_check(
        "each job has exactly one running container",
        wrong.is_ok(),
        &format!("{} jobs {why}", wanted.len()),
    );
    Ok(none_lost & one_each)
}
