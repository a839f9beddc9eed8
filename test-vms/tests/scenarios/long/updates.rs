//! Tests of updates: whether clients lose requests when half of the versions are broken, how quickly a
//! version that only fails client requests is removed, how long a rollback takes, and whether the disruption
//! limit always holds.

mod abort;
mod gate;
mod limit;

use std::process::Stdio;

use test_vms::steady_load::Connections;
use test_vms::threads::in_parallel;

use super::{assert_nothing_lost, rounds};
use crate::scenarios::fixture::Cell;

const JOBS: usize = 10;
const TASKS: usize = 10;
/// The request rate for each job.
const REQUESTS_PER_SECOND: u32 = 50;

/// What is wrong with a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    Good,
    /// Exits on startup.
    Exits,
    /// Never passes its health check.
    Fails,
    /// Accepts connections but never responds.
    Hangs,
    /// Passes its health check but responds to every request with an error.
    Errors,
}

impl Version {
    /// Every other version is broken, each time in another way.
    fn of(job: usize, number: usize) -> Version {
        match (job + number) % 6 {
            1 => Version::Exits,
            3 => Version::Fails,
            5 => Version::Hangs,
            _ => Version::Good,
        }
    }

    fn argument(self) -> &'static str {
        match self {
            Version::Good => "",
            Version::Exits => ", \"--broken\", \"exit\"",
            Version::Fails => ", \"--broken\", \"fail\"",
            Version::Hangs => ", \"--broken\", \"hang\"",
            Version::Errors => ", \"--broken\", \"errors\"",
        }
    }
}

/// A job of web servers with a health check and nothing else, in its version `number`.
fn file(cell: &Cell, job: &str, number: usize, version: Version, update: &str) -> String {
    let text = format!(
        "name = \"{job}\"\nband = \"batch\"\ncount = {TASKS}\n{update}[task]\nimage = \"hello:1\"\ncpu = \"20m\"\nmemory = \"16MiB\"\nports = [\"http\"]\n\
         grace = \"2s\"\ncommand = [\"/hello\", \"--listen\", \":${{PORT_http}}\"{}]\nenv = {{ RELEASE = \"{number}\" }}\n\
         health = {{ http = \"/healthz\", port = \"http\", interval = \"1s\", start = \"3s\" }}\n",
        version.argument()
    );
    cell.file(&format!("{job}-{number}.toml"), &text)
}

/// Ten jobs are updated again and again, all at the same time.
#[test]
#[ignore = "slow: run by make long"]
fn updates_cost_no_request_although_half_of_the_versions_are_broken() {
    let cell = &Cell::new("long-updates", 5);
    let name = |job: usize| format!("web{job}");
    let files: Vec<String> = (0..JOBS).map(|job| file(cell, &name(job), 0, Version::Good, "")).collect();
    files.iter().for_each(|file| cell.submit("h1", file));
    files.iter().for_each(|file| cell.run("h1", file));
    (0..JOBS).for_each(|job| wait_passed(cell, &name(job)));
    let servers: Vec<_> = (0..JOBS).map(|job| cell.http_address(&name(job))).collect();
    let per_second = REQUESTS_PER_SECOND * JOBS as u32;
    let load = cell.clients("h1", &servers, per_second, Connections::New);
    let () =
        in_parallel(0..JOBS, |job| (1..=rounds(6)).for_each(|number| update(cell, &name(job), job, number)));
    assert_nothing_lost(&load.stop(), per_second);
}

/// Waits until the newest version of a job has passed its watch. Only such a version can be the target of a rollback.
fn wait_passed(cell: &Cell, job: &str) {
    cell.wait(&format!("the version of {job} has passed its watch"), || {
        let history = cell.json("h1", &["history", job])?;
        if history["items"][0]["passed"] == true { Ok(()) } else { Err(history.to_string()) }
    });
}

/// Submits a version and waits for its update to finish, whatever the outcome.
fn update(cell: &Cell, name: &str, job: usize, number: usize) {
    let version = Version::of(job, number);
    let file = file(cell, name, number, version, "");
    let mut covey = cell.exec("h1", "covey").unwrap();
    covey.args(["run", &file, "--wait", "--timeout", "5m"]).stdin(Stdio::null());
    let output = covey.output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    let expected = match version {
        Version::Good => output.status.success(),
        _ => !output.status.success() && text.contains("was rolled back"),
    };
    assert!(expected, "{name}, version {number} ({version:?}): {text}");
}
