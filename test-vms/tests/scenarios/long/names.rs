//! Requests while the tasks of a job are replaced.

use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::steady_load::Connections;

use super::nginx::Nginx;
use super::{address, release, show_lost, start_load};
use crate::cell::Cell;
use crate::report::{millis, show_check};

/// Tasks of the replicated job.
const TASKS: usize = 3;
/// One drain for so many rolling replacements.
const REPLACEMENTS_PER_DRAIN: usize = 5;
/// A job of one task: the longest pause of its clients. The kernel repeats a SYN after 1 s.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// `count` rolling replacements and a fifth as many drains, with three kinds of clients on different hosts.
pub(super) fn of_three(cell: &Cell, count: usize) -> Result<bool> {
    release(cell, "web", TASKS, 0)?;
    let web = address(cell, "web")?;
    let nginx = Nginx::start(cell, "h3", web).map_err(|why| println!("  nginx: not measured here ({why})"));
    let mut loads = vec![
        ("a connection for each request", start_load(cell, "h1", web, Connections::New)?),
        ("kept connections, GET repeated", start_load(cell, "h2", web, Connections::Kept)?),
    ];
    if let Ok((_, proxy)) = &nginx {
        loads.push(("nginx in front", start_load(cell, "h3", *proxy, Connections::New)?));
    }
    let (begun, mut drains) = (Instant::now(), 0);
    for version in 1..=count {
        release(cell, "web", TASKS, version)?;
        if version % REPLACEMENTS_PER_DRAIN == 0 {
            drain(cell, "web")?;
            drains += 1;
        }
    }
    println!(
        "  {count} rolling replacements of {TASKS} tasks and {drains} drains in {:.0?}:",
        begun.elapsed()
    );
    let ended: Vec<_> = loads.into_iter().map(|(who, load)| (who, load.stop())).collect();
    cell.stop("h1", "web")?;
    Ok(ended.iter().fold(nginx.is_ok(), |met, (who, load)| met & show_lost(who, load)))
}

/// A job of one task: its clients wait until the next one is ready.
pub(super) fn of_one(cell: &Cell, count: usize) -> Result<bool> {
    release(cell, "one", 1, 0)?;
    let load = start_load(cell, "h1", address(cell, "one")?, Connections::New)?;
    for version in 1..=count {
        release(cell, "one", 1, version)?;
    }
    let load = load.stop();
    cell.stop("h1", "one")?;
    println!("  {count} replacements of a job of one task:");
    let pause = format!("{}, goal ≤ {}", millis(load.slowest), millis(MAX_PAUSE));
    let lost = format!("{} of {} {}", load.failed.len(), load.requests, load.first_failure());
    Ok(show_check("no request refused", load.failed.is_empty(), &lost)
        & show_check("the longest pause is short", load.slowest <= MAX_PAUSE, &pause))
}

/// Drains the node of the first task.
fn drain(cell: &Cell, job: &str) -> Result<()> {
    let tasks = cell.tasks("h1", job)?;
    let node = tasks.first().and_then(|task| task["node"].as_str()).unwrap_or("h1").to_owned();
    cell.covey("h1", &["drain", &node])?;
    cell.covey("h1", &["undrain", &node])?;
    Ok(())
}
