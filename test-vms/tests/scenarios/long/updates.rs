//! Updates in a cell: what clients lose when half of the versions are broken, how soon a version that only fails for its clients is
//! gone, how soon an update is undone, and whether the limit for disruptions holds whatever happens.

mod abort;
mod gate;
mod limit;

use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::steady_load::Outcome;
use test_vms::threads::in_parallel;
use test_vms::{Error, Result};

use crate::cell::Cell;
use crate::names::{address, steady_load};
use crate::report::{millis, show_check};

const JOBS: usize = 10;
const TASKS: usize = 10;
/// Requests to each job in a second.
const REQUESTS_PER_SECOND: u32 = 50;
/// The minimum rate, as a share of the intended one. A lower rate means that the machine is too busy for a valid result.
const MIN_RATE_SHARE: f64 = 0.9;

/// What is wrong with a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    Good,
    /// It exits at its start.
    Exits,
    /// It never passes its health check.
    Fails,
    /// It accepts connections and never answers.
    Hangs,
    /// It passes its health check and answers each request with an error.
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

/// `count`: the number of updates of each job, and of the minutes with faults.
pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    Ok(releases(&cell, count)? & abort::run(&cell)? & gate::run(&cell)? & limit::run(&cell, count)?)
}

/// A job of web servers with a health check and nothing else, in its version `number`.
fn file(cell: &Cell, job: &str, number: usize, version: Version, update: &str) -> Result<String> {
    let text = format!(
        "name = \"{job}\"\ncount = {TASKS}\n{update}[task]\nimage = \"hello:1\"\ncpu = \"20m\"\nmemory = \"16MiB\"\nports = [\"http\"]\n\
         grace = \"2s\"\ncommand = [\"/hello\", \"--listen\", \":${{PORT_http}}\"{}]\nenv = {{ RELEASE = \"{number}\" }}\n\
         health = {{ http = \"/healthz\", port = \"http\", interval = \"1s\", start = \"3s\" }}\n",
        version.argument()
    );
    Ok(cell.file(&format!("{job}-{number}.toml"), &text)?.display().to_string())
}

/// Ten jobs are updated again and again, all at the same time.
fn releases(cell: &Cell, count: usize) -> Result<bool> {
    let name = |job: usize| format!("web{job}");
    for job in 0..JOBS {
        cell.covey("h1", &["run", &file(cell, &name(job), 0, Version::Good, "")?])?;
    }
    for job in 0..JOBS {
        cell.covey("h1", &["run", &file(cell, &name(job), 0, Version::Good, "")?, "--wait"])?;
    }
    // Only a version that was watched can be gone back to.
    sleep(Duration::from_secs(12));
    let servers = (0..JOBS).map(|job| address(cell, &name(job))).collect::<Result<Vec<_>>>()?;
    let per_second = REQUESTS_PER_SECOND * JOBS as u32;
    let load = steady_load(cell, "h1", &servers, per_second)?;
    let begun = Instant::now();
    let updated: Result<()> =
        in_parallel(0..JOBS, |job| (1..=count).try_for_each(|number| update(cell, &name(job), job, number)));
    let load = load.stop();
    println!("  {count} updates of each of {JOBS} jobs with {TASKS} tasks in {:.0?}:", begun.elapsed());
    updated?;
    let met = show_lost(&load, per_second);
    for job in 0..JOBS {
        cell.stop("h1", &name(job))?;
    }
    Ok(met)
}

/// Submits a version and waits for the end of its update, whichever it is.
fn update(cell: &Cell, name: &str, job: usize, number: usize) -> Result<()> {
    let version = Version::of(job, number);
    let file = file(cell, name, number, version, "")?;
    let mut covey = cell.exec("h1", "covey")?;
    covey.args(["run", &file, "--wait", "--timeout", "5m"]).stdin(Stdio::null());
    let output = covey.output().map_err(Error::context("run covey"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    let expected = match version {
        Version::Good => output.status.success(),
        _ => !output.status.success() && text.contains("was taken back"),
    };
    match expected {
        true => Ok(()),
        false => Err(Error::Missing(format!("{name}, version {number} ({version:?}): {text}"))),
    }
}

fn show_lost(load: &Outcome, per_second: u32) -> bool {
    let detail = format!(
        "{} of {} lost, {:.0} a second, slowest {} {}",
        load.failed.len(),
        load.requests,
        load.per_second,
        millis(load.slowest),
        load.first_failure()
    );
    let fast = load.per_second >= f64::from(per_second) * MIN_RATE_SHARE;
    show_check("no request lost", load.failed.is_empty() && fast, &detail)
}
