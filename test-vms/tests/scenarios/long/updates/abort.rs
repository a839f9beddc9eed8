//! How soon an update that is nearly complete is undone.

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::Result;

use super::{TASKS, Version, file};
use crate::cell::{Cell, wait};
use crate::report::show_at_most;

/// All tasks are ready in the old version so soon after `covey abort`.
const MAX_SECONDS: f64 = 10.0;

/// All tasks are new and ready, and the update waits for an approval: it is aborted.
pub(super) fn run(cell: &Cell) -> Result<bool> {
    let update = "[update]\nstages = [1, \"100%\", \"approve\"]\nwatch = \"1s\"\n";
    cell.covey("h1", &["run", &file(cell, "web", 0, Version::Good, update)?, "--wait"])?;
    sleep(Duration::from_secs(3));
    cell.covey("h1", &["run", &file(cell, "web", 1, Version::Good, update)?])?;
    wait("all tasks are new, and the update waits", || {
        let job = cell.json("h1", &["job", "web"])?;
        if job["update"]["stage"] == 3 { Ok(()) } else { Err(job["update"].to_string()) }
    })?;
    let begun = Instant::now();
    cell.covey("h1", &["abort", "web"])?;
    wait("all tasks are old and ready", || {
        let tasks = cell.tasks("h1", "web")?;
        let old = tasks.iter().filter(|task| task["version"] == 1 && task["ready"] == true).count();
        if old == TASKS { Ok(()) } else { Err(format!("{old} of {TASKS}")) }
    })?;
    let took = begun.elapsed().as_secs_f64();
    cell.stop("h1", "web")?;
    Ok(show_at_most("abort → all ready as before", took, MAX_SECONDS, "s"))
}
