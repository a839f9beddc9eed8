//! Machines whose wall clocks are wrong (PROTOCOL cell-time, time-set-back).

use std::time::{Duration, SystemTime};

use crate::scenarios::fixture::Cell;

const DAY_S: i64 = 86_400;
const TICK: &str = r#"
name = "tick"
kind = "batch"
schedule = "@every 2s"
overlap = "allow"
[task]
image = "hello:1"
command = ["/hello", "--exit-after", "1"]
"#;

/// Returns the scheduled time of the newest run.
fn newest_run(cell: &Cell, host: &str) -> test_vms::Result<SystemTime> {
    let shown = cell.json(host, &["show", "tick"])?;
    let time = shown["schedule"]["runs"].as_array().and_then(|runs| runs.last()?["time"].as_str());
    let time = time.ok_or_else(|| test_vms::Error::Missing("no run yet".into()))?;
    humantime::parse_rfc3339_weak(&time[..19]).map_err(test_vms::Error::context(format!("parse {time}")))
}

/// Waits for a run whose time is the true one.
fn wait_for_timely_run(cell: &Cell, host: &str) {
    let since = SystemTime::now();
    cell.wait("the schedule runs by the true time", || {
        let time = newest_run(cell, host)?;
        let is_timely = (since..SystemTime::now() + Duration::from_secs(2)).contains(&time);
        if is_timely {
            Ok(())
        } else {
            Err(format!("the newest run is for {}", humantime::format_rfc3339(time)))
        }
    });
}

fn set_quota(cell: &Cell, host: &str) {
    let until = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(36 * 3600));
    let until = until.to_string();
    cell.json(host, &["user", "quota", "set", "ann", "production", "cpu=0.1", "--until", &until]).unwrap();
}

fn wait_until_named(cell: &Cell, seen_by: &str, text: &str) {
    cell.wait(&format!("`covey why` says: {text}"), || {
        let why = cell.run_script(seen_by, "covey why || true");
        if why.contains(text) { Ok(()) } else { Err(why) }
    });
}

fn start(story: &str) -> Cell {
    let cell = Cell::new(story, 3);
    cell.json("h1", &["cell", "token", "--role", "user", "--name", "ann"]).unwrap();
    cell.submit("h1", &cell.file("tick.toml", TICK));
    set_quota(&cell, "h1");
    wait_for_timely_run(&cell, "h1");
    cell
}

#[testing::needs(root, tools)]
#[test]
fn a_placer_whose_clock_is_ahead_is_named_and_changes_nothing() {
    let cell = start("clock-ahead");
    let placer = cell.placer("h1");
    cell.set_clock(&placer, 2 * DAY_S + 60).unwrap();
    wait_until_named(&cell, "h2", &format!("the clock of {placer} is 2 d"));
    wait_for_timely_run(&cell, "h2");
    set_quota(&cell, "h2");
    cell.set_clock(&placer, 0).unwrap();
    wait_for_timely_run(&cell, "h2");
    set_quota(&cell, "h2");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_host_that_boots_with_a_clock_that_is_years_off_returns() {
    let cell = start("clock-boot");
    for days in [-1_000, 1_000] {
        cell.crash("h3").unwrap();
        cell.set_clock("h3", days * DAY_S).unwrap();
        cell.boot("h3", None).unwrap();
        cell.wait_settled("h3", &cell.hosts().unwrap());
        wait_until_named(&cell, "h1", "the clock of h3 is");
        wait_for_timely_run(&cell, "h3");
    }
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_cell_follows_all_clocks_into_the_future_and_back() {
    let cell = start("clocks-jump");
    let all = cell.hosts().unwrap();
    all.iter().for_each(|host| cell.set_clock(host, 400 * DAY_S).unwrap());
    cell.wait("the schedule runs by the new time", || {
        let is_ahead = newest_run(&cell, "h1")? > SystemTime::now() + Duration::from_secs(DAY_S as u64);
        if is_ahead { Ok(()) } else { Err("the newest run has the true time".into()) }
    });
    // This node misses the correction, and returns with a certificate from the future.
    cell.crash("h3").unwrap();
    all.iter().for_each(|host| cell.set_clock(host, 0).unwrap());
    wait_for_timely_run(&cell, "h1");
    set_quota(&cell, "h1");
    cell.boot("h3", None).unwrap();
    cell.wait_settled("h3", &all);
}
