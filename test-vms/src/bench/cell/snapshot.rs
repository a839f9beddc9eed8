//! A snapshot of many jobs with a sealed secret, and its restore into an empty cell. Each job has one task of a CPU, so twenty run,
//! and the placer has a queue of all others.

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::json;
use test_vms::{Error, Result, scratch};

use super::{Cell, items, timed, wait};
use crate::report::{Series, millis, show, show_check};

const SAVE_GOAL: Duration = Duration::from_secs(1);
const RESTORE_GOAL: Duration = Duration::from_secs(5);
const SAVES: usize = 5;
/// The most that one command submits.
const JOBS_PER_RUN: usize = 1000;

pub(crate) fn run(count: usize) -> Result<bool> {
    let dir = scratch()?;
    let (file, password) = (dir.path().join("cell.json"), dir.path().join("password"));
    fs::write(&password, "correct horse").map_err(Error::file("write", &password))?;
    let snapshot = |cell: &Cell, verb: &str| -> Result<_> {
        let mut covey = cell.exec("h2", "covey")?;
        covey.args(["snapshot", verb]).arg(&file).arg("--passphrase-file").arg(&password);
        Ok(covey)
    };

    let (cell, _) = Cell::up()?;
    fill(&cell, count)?;
    let mut saves = Series::new("snapshot save");
    for _ in 0..SAVES {
        saves.push(timed(&mut snapshot(&cell, "save")?)?);
    }
    drop(cell);
    let mut met = show(&[saves], SAVE_GOAL);
    println!("    the file has {} KiB", fs::metadata(&file).map_err(Error::file("read", &file))?.len() >> 10);

    let (cell, _) = Cell::up()?;
    let (mut first, begun) = (Series::new("restore, to the first task"), Instant::now());
    let restore =
        snapshot(&cell, "restore")?.arg("--yes").stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let restore = restore.map_err(Error::context("run covey"))?;
    let runs = wait("a task runs", || {
        let running = cell.running_containers()?;
        if running.is_empty() { Err("none".into()) } else { Ok(begun.elapsed()) }
    });
    match restore.wait_with_output() {
        Ok(output) if output.status.success() => first.push(runs?),
        other => return Err(Error::Missing(format!("the restore has failed: {other:?}"))),
    }
    let all = begun.elapsed();
    met &= show(&[first], RESTORE_GOAL);
    let jobs = items(cell.json("h1", &["jobs"])?).len();
    Ok(met & show_check("the new cell has all jobs", jobs == count, &format!("{jobs} after {}", millis(all))))
}

fn fill(cell: &Cell, count: usize) -> Result<()> {
    timed(cell.exec("h1", "sh")?.args(["-c", "echo hunter2 | covey secret set pw"]))?;
    cell.covey("h1", &["quota", "bounds", "root", "--jobs", &count.to_string(), "--ledger", "1GiB"])?;
    for first in (0..count).step_by(JOBS_PER_RUN) {
        let mut covey = cell.exec("h1", "covey")?;
        covey.arg("run");
        for number in first..count.min(first + JOBS_PER_RUN) {
            let task = json!({
                "image": "hello:1", "cpu": 1, "memory": "32MiB", "env": {"NUMBER": number.to_string()},
                "ports": ["http"], "command": ["/hello", "--listen", ":${PORT_http}"],
            });
            let job = json!({"name": format!("job-{number}"), "band": "production", "task": task});
            covey.arg(cell.file(&format!("{number}.json"), &job.to_string())?);
        }
        timed(&mut covey)?;
    }
    Ok(())
}
