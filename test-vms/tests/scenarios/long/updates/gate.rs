//! A version that is healthy but answers each request with an error, in a job whose gate reads the errors.

use std::thread::sleep;
use std::time::Duration;

use test_vms::{Error, Result};

use super::{TASKS, Version, file};
use crate::cell::{Cell, wait};
use crate::names::{address, steady_load};
use crate::report::{show_at_most, show_check};

/// Of the 5,000 requests in twelve seconds one task of ten gets 10 ± 0.4 %. With 50 a second, chance missed the goal in one run of five.
const REQUESTS_PER_SECOND: u32 = 400;
/// In percent: one task of ten, and chance.
const MAX_SHARE: f64 = 11.0;
const MAX_SECONDS: f64 = 30.0;
/// With another placer in between.
const MAX_SECONDS_PLACER: f64 = 35.0;

pub(super) fn run(cell: &Cell) -> Result<bool> {
    let gate = "gate = { http = \"/metrics\", port = \"http\", metric = 'http_requests_total{code=~\"5..\"}', \
                of = \"http_requests_total\", above = \"5%\", for = \"10s\" }\n";
    let update = format!("[update]\nwatch = \"30s\"\n{gate}");
    let begin = |number, version| cell.covey("h1", &["run", &file(cell, "web", number, version, &update)?]);
    begin(0, Version::Good)?;
    wait("the first version has passed", || {
        let history = cell.json("h1", &["history", "web"])?;
        if history["items"][0]["passed"] == true { Ok(()) } else { Err(history.to_string()) }
    })?;
    begin(1, Version::Errors)?;
    let met = errors(cell, "gate", false)?;
    begin(2, Version::Errors)?;
    let met = met & errors(cell, "gate, placer killed", true)?;
    cell.stop("h1", "web")?;
    Ok(met)
}

/// From the first to the last request that was answered with an error.
fn errors(cell: &Cell, what: &str, kill_placer: bool) -> Result<bool> {
    let load = steady_load(cell, "h1", &[address(cell, "web")?], REQUESTS_PER_SECOND)?;
    wait("a task of the new version is ready", || {
        let tasks = cell.tasks("h1", "web")?;
        let old = tasks.iter().filter(|task| task["version"] == 1).count();
        if old < TASKS { Ok(()) } else { Err(format!("{old} tasks of version 1")) }
    })?;
    if kill_placer {
        sleep(Duration::from_secs(2));
        let placer = cell.placer("h1")?;
        cell.kill_agent(&placer)?;
        // As systemd does.
        cell.start_agent(&placer)?;
    }
    let back = wait("the update went back", || {
        let job = cell.json("h1", &["job", "web"])?;
        let tasks = cell.tasks("h1", "web")?;
        let old = tasks.iter().filter(|task| task["version"] == 1 && task["ready"] == true).count();
        if old == TASKS && job["update"]["state"] != "moving" {
            Ok(())
        } else {
            Err(job["update"].to_string())
        }
    });
    let load = load.stop();
    back?;
    let (Some(first), Some(last)) = (load.failed.first(), load.failed.last()) else {
        return Err(Error::Missing("no request reached the new version".to_owned()));
    };
    let seconds = (last.after - first.after).as_secs_f64();
    let share = load.failed.len() as f64 / (seconds * load.per_second) * 100.0;
    let most = if kill_placer { MAX_SECONDS_PLACER } else { MAX_SECONDS };
    Ok(show_at_most(&format!("{what}: requests with errors"), share, MAX_SHARE, "%")
        & show_at_most(&format!("{what}: until they ended"), seconds, most, "s")
        & show_check(
            "only errors of the new version",
            load.failed.iter().all(|request| request.connected),
            "",
        ))
}
