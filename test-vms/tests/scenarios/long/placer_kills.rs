//! Repeated kills of the placer while clients on all nodes submit jobs. Every acknowledged job must exist at the end,
//! with exactly one running container.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::Result;
use test_vms::jobs::items;
use test_vms::random::Random;
use test_vms::threads::in_background;

use super::rounds;
use crate::scenarios::fixture::Cell;

/// Interval between two submissions of one client.
const SUBMIT_INTERVAL: Duration = Duration::from_millis(1000);
/// Number of jobs of each client that keep running. Older ones are stopped to limit the load.
const MAX_RUNNING_JOBS: usize = 4;
/// One in this many kills is a power loss of the host instead.
const KILLS_PER_POWER_LOSS: usize = 20;

#[test]
#[ignore = "slow: run by make long"]
fn kills_of_the_placer_lose_no_acknowledged_job() {
    let cell = Cell::new("long-placer-kills", 5);
    // This puts the image on each host.
    cell.run("h1", &cell.web_job("first", 5));
    let submit = |host, over: &AtomicBool| Client { host, ..Client::default() }.submit_jobs(&cell, over);
    let (clients, killed) = in_background(cell.others(&[]), submit, || kill_placers(&cell, rounds(60)));
    killed.unwrap();
    cell.wait_whole();

    let jobs = items(cell.json("h1", &["jobs"]).unwrap());
    for client in &clients {
        println!(
            "{}: {} acknowledged; rejected: {:?}",
            client.host,
            client.acknowledged.len(),
            client.refused
        );
        assert!(!client.acknowledged.is_empty());
        for name in &client.acknowledged {
            assert!(jobs.iter().any(|job| job["name"] == *name), "the job {name} is lost");
        }
    }
    let wanted: Vec<&String> = clients
        .iter()
        .flat_map(|client| client.acknowledged.iter().filter(|name| !client.stopped.contains(*name)))
        .collect();
    cell.wait("each job has exactly one running container", || {
        let copies = cell.running_containers();
        let wrong: Vec<_> =
            wanted.iter().filter(|name| copies.get(**name).map_or(0, Vec::len) != 1).collect();
        if wrong.is_empty() { Ok(()) } else { Err(format!("{wrong:?} in {copies:?}")) }
    });
}

/// Kills the current placer `count` times.
fn kill_placers(cell: &Cell, count: usize) -> Result<()> {
    let mut random = Random(0x5eed);
    let mut seen_by = "h1".to_owned();
    for round in 0..count {
        let placer = cell.placer(&seen_by);
        let others = cell.others(&[&placer]);
        seen_by.clone_from(random.pick(&others));
        // After a random time, so that the placer is killed in different phases of its work.
        sleep(Duration::from_millis(random.below(1000)));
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
    Ok(())
}

/// A client that uses the agent of its own host.
#[derive(Default)]
struct Client {
    host: String,
    acknowledged: Vec<String>,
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
            let file = cell.web_job(&name, 1);
            match self.covey(cell, &["run", "--create", &file]) {
                Ok(()) => self.acknowledged.push(name),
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
