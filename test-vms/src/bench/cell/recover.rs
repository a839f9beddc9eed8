//! Time from the power loss of all voters but one until `covey recover` has all tasks running on the last one.

use std::time::{Duration, Instant};

use test_vms::Result;

use super::{Cell, wait};
use crate::report::{Series, show};

const GOAL: Duration = Duration::from_secs(10);
/// One host has room for all of them.
const TASKS: usize = 5;

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let mut running = Series::new("until all tasks run");
    let mut command = Series::new("until the command returns");
    for round in 0..count {
        cell.run("h1", "web", TASKS)?;
        let survivor = &cell.hosts[round % cell.hosts.len()];
        let lost = cell.others(survivor);
        // The hosts lose power one after another, faster than a voter is replaced.
        lost.iter().try_for_each(|host| cell.crash(host))?;
        let begun = Instant::now();
        cell.covey(survivor, &["recover", "--yes"])?;
        command.push(begun.elapsed());
        wait(&format!("all tasks run on {survivor}"), || {
            let tasks = cell.tasks(survivor, "web")?;
            let here = tasks.iter().filter(|task| task["state"] == "running" && task["node"] == **survivor);
            if here.count() == TASKS { Ok(()) } else { Err(format!("{tasks:?}")) }
        })?;
        running.push(begun.elapsed());
        lost.iter().try_for_each(|host| cell.boot(host, None))?;
        cell.wait_whole()?;
        cell.stop("h1", "web")?;
    }
    let met = show(&[running], GOAL);
    Ok(show(&[command], GOAL) && met)
}
