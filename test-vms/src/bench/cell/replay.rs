//! Recorded decisions, planned again by the same placer: those of a cell on three hosts with updates, schedules, freezes and faults,
//! and those of the whole-cell simulation.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use test_vms::Result;

use super::{Cell, wait};
use crate::random::Random;
use crate::report::show_check;

const MINUTE: Duration = Duration::from_secs(60);
/// Longer than it takes to replace the tasks of a lost host.
const FAULT_TIME: Duration = Duration::from_secs(15);

const JOBS: [(&str, &str); 4] = [
    (
        "web",
        "count = 4\nband = 'production'\nupdate = { watch = '2s', deadline = '30s' }\n[task]\nmemory = '32MiB'",
    ),
    ("api", "count = 2\nsingleton = 'strict'\n[task]\nmemory = '32MiB'"),
    // Together they need more than the cell has, so the second one preempts.
    ("filler", "count = 3\npriority = 110\n[task]\nmemory = '2560MiB'\nestimate = false"),
    ("urgent", "count = 0\npriority = 190\n[task]\nmemory = '2560MiB'\nestimate = false"),
];
const SERVER: &str =
    "image = 'hello:1'\nports = ['http']\ncommand = ['/hello', '--listen', ':${PORT_http}']\ngrace = '1s'";
const TICK: &str = "name = 'tick'\nkind = 'batch'\nschedule = '@every 30s'\ndeadline = '20s'\n[task]\n\
                    image = 'file:///bin/busybox'\nmemory = '16MiB'\ncommand = ['/busybox', 'true']\n";

pub(crate) fn on_hosts(minutes: usize) -> Result<bool> {
    let cell = Cell::up_with_hosts(3)?;
    let jobs = JOBS.map(|(name, keys)| format!("name = '{name}'\n{keys}\n{SERVER}\n"));
    for job in jobs.iter().map(String::as_str).chain([TICK]) {
        cell.submit("h1", "job.toml", job, &[])?;
    }
    let (begun, mut random) = (Instant::now(), Random(1));
    for number in 1..=minutes {
        let what = minute(&cell, number, &mut random)?;
        println!("  {number:3}: {what}");
        sleep((MINUTE * number as u32).saturating_sub(begun.elapsed()));
    }
    let file = cell.file("decisions.zst", "")?.display().to_string();
    let saved = cell.json("h1", &["replay", "--save", &file])?;
    let begun = Instant::now();
    // It exits with 1 if there is a difference.
    let output = Command::new(test_vms::binary::covey()?).args(["replay", &file, "--json"]).output();
    let result: serde_json::Value =
        output.ok().and_then(|output| serde_json::from_slice(&output.stdout).ok()).unwrap_or_default();
    let decisions = result["decisions"].as_u64().unwrap_or(0);
    println!("  ({} bytes from {}; replayed in {:.1?})", saved["bytes"], saved["placers"], begun.elapsed());
    if result["differences"] != 0 || !result["damage"].is_null() {
        println!("  {result}");
    }
    let is_whole = saved["missing"] == serde_json::json!([]) && result["damage"].is_null() && decisions > 0;
    let detail = format!("{} of {decisions} decisions differ", result["differences"]);
    Ok(show_check(
        "each record is there and readable",
        is_whole,
        &format!("{} not recorded", result["unrecorded"]),
    ) & show_check("no difference", result["differences"] == 0, &detail))
}

/// Some commands, and in every second minute a fault. Returns what has happened.
fn minute(cell: &Cell, number: usize, random: &mut Random) -> Result<String> {
    let covey = |line: &str| {
        let args: Vec<&str> = line.split(' ').collect();
        wait(line, || cell.covey("h1", &args).map_err(|why| why.to_string())).map(drop)
    };
    let host = match random.below(3) {
        0 => cell.placer("h1")?,
        _ => random.pick(&cell.hosts).clone(),
    };
    // Each fifth version cannot start, and is taken back.
    let program = if number.is_multiple_of(5) { "/none" } else { "/hello" };
    covey(&format!(
        "set web task.env.RELEASE=r{number} task.command=[\"{program}\",\"--listen\",\":${{PORT_http}}\"]"
    ))?;
    covey(&format!("scale urgent {}", number % 3))?;
    if number.is_multiple_of(3) {
        covey("freeze --for 25s")?;
        covey("restart api/0")?;
    }
    let what = match if number.is_multiple_of(2) { random.below(3) } else { 3 + random.below(2) } {
        0 => {
            cell.crash(&host)?;
            sleep(FAULT_TIME);
            cell.boot(&host, None)?;
            "has no power"
        }
        1 => {
            cell.kill_agent(&host)?;
            sleep(FAULT_TIME);
            cell.start_agent(&host)?;
            "has no agent"
        }
        2 => {
            cell.cut(&[&host], &cell.others(&host), false)?;
            sleep(FAULT_TIME);
            cell.heal()?;
            "is cut off"
        }
        3 => {
            covey(&format!("drain {host}"))?;
            sleep(FAULT_TIME);
            covey(&format!("undrain {host}"))?;
            "is drained"
        }
        _ => return Ok("no fault".into()),
    };
    cell.wait_whole()?;
    Ok(format!("{host} {what}"))
}

/// The simulation is a test, so cargo runs it.
pub(crate) fn in_simulation(hours: usize) -> Result<bool> {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).env("MINUTES", (60 * hours).to_string());
    cargo.args([
        "test",
        "--release",
        "--locked",
        "--package",
        "simulation",
        "--",
        "--nocapture",
        "decisions_are_replayed",
    ]);
    let output = crate::peers::output(&mut cargo);
    let text = output.unwrap_or_else(|why| why.to_string());
    let line = text.lines().find_map(|line| Some(line.split_once("replayed: ")?.1));
    Ok(show_check("no difference", line.is_some_and(|line| line.starts_with("0 of ")), line.unwrap_or(&text)))
}
