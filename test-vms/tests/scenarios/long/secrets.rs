//! Time from `covey secret set` until 50 running tasks have read the new value after their signal; and where a value can be found.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant, SystemTime};

use test_vms::{Error, Result};

use super::{Cell, wait};
use crate::report::{Series, show_check, show_with_worst};

const GOAL: Duration = Duration::from_secs(2);
const TASKS: usize = 50;
/// Each task copies the secret to `/seen` at its start and after each SIGHUP.
const JOB: &str = r#"
require = ["reader=yes"]
[task]
image = "file:///bin/busybox"
cpu = 0.05
memory = "8MiB"
grace = "0s"
settle = "0s"
secrets = [{ name = "pw", signal = "SIGHUP" }]
command = ["/busybox", "sh", "-c", """
  trap : HUP; /busybox sleep 100000 &
  while :; do read value < /run/secrets/pw; echo $$value > /seen; wait; done"""]
"#;
/// All values begin with it. Its length is a multiple of 3, so their base64 begins with the second text.
const MARKS: [&str; 2] = ["hunter2-bench-secret-", "aHVudGVyMi1iZW5jaC1zZWNyZXQt"];

pub(crate) fn run(count: usize) -> Result<bool> {
    let cell = &Cell::up_with_hosts(6)?;
    let nodes = cell.nodes("h1")?;
    let name = |voter: bool| {
        let name = nodes.iter().find(|node| node["voter"] == voter).and_then(|node| node["name"].as_str());
        name.ok_or_else(|| Error::Missing(format!("the cell lacks a node with or without a vote: {nodes:?}")))
    };
    let (voter, other) = (name(true)?, name(false)?);
    // The second node of a cell has the authority while there is one voter.
    wait("the node without a vote has no authority", || {
        let files = script(cell, other, &format!("ls {}/data", cell.dir(other).display()))?;
        if files.contains("authority") { Err(files) } else { Ok(()) }
    })?;
    cell.others(other)
        .into_iter()
        .try_for_each(|host| cell.covey(voter, &["label", host, "reader=yes"]).map(drop))?;
    let without = rotate(cell, voter, ("first", "five voters"), count)?;
    let found = places(cell, other)?;
    let mut met = show_check("not on a node without a vote or a task", found.is_empty(), &found.join(" "));

    cell.stop(voter, "first")?;
    cell.covey(voter, &["label", other, "reader=yes"])?;
    let with = rotate(cell, voter, ("second", "six hosts"), count)?;
    let found = places(cell, other)?;
    let is_found = |place: &str| found.iter().any(|at| at.starts_with(place));
    met &= show_check("the search finds it there beside a task", is_found("/run/") && is_found("memory"), "");
    let mut on_disks = Vec::new();
    for host in &cell.hosts {
        on_disks.extend(files_with_value(cell, host, &cell.dir(host).join("data").to_string_lossy())?);
    }
    met &= show_check("on no disk", on_disks.is_empty(), &on_disks.join(" "));
    Ok(show_with_worst(&[without], [GOAL; 2]) & show_with_worst(&[with], [GOAL; 2]) & met)
}

/// Runs a job, and sets its secret `count` times.
fn rotate(cell: &Cell, through: &str, (job, title): (&str, &str), count: usize) -> Result<Series> {
    let set = || -> Result<String> {
        let value =
            format!("{}{}", MARKS[0], SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
        script(cell, through, &format!("echo {value} | covey secret set pw")).map(|_| value)
    };
    let first = set()?;
    let text = format!("name = '{job}'\ncount = {TASKS}{JOB}");
    cell.submit(through, "readers.toml", &text, &["--wait", "--timeout", "120s"])?;
    let tasks = cell.tasks(through, job)?;
    // By their first pids: a task that was restarted does not count.
    let all_have = |value: &str| {
        wait("all tasks have read the new value", || {
            let seen = tasks
                .iter()
                .filter_map(|task| fs::read_to_string(format!("/proc/{}/root/seen", task["pid"])).ok());
            let have = seen.filter(|seen| seen.trim_end() == value).count();
            if have == TASKS { Ok(()) } else { Err(format!("{have} have")) }
        })
    };
    all_have(&first)?;
    let mut times = Series::new(format!("{TASKS} tasks, {title}"));
    for _ in 0..count {
        let begun = Instant::now();
        all_have(&set()?)?;
        times.push(begun.elapsed());
    }
    Ok(times)
}

/// The files and the processes of a host that have a value.
fn places(cell: &Cell, host: &str) -> Result<Vec<String>> {
    let dir = cell.dir(host);
    let mut found = files_with_value(cell, host, &format!("/run {0}/data {0}/agent.log", dir.display()))?;
    let processes = cell.processes(host)?.into_iter().filter(|pid| memory_has_value(*pid));
    found.extend(processes.map(|pid| format!("memory:{pid}")));
    Ok(found)
}

fn files_with_value(cell: &Cell, host: &str, paths: &str) -> Result<Vec<String>> {
    // Tasks write `seen` themselves.
    let grep =
        format!("grep -rlaF -D skip --exclude=seen -e {} -e {} {paths}; test $? -le 1", MARKS[0], MARKS[1]);
    Ok(script(cell, host, &grep)?.lines().map(String::from).collect())
}

fn memory_has_value(pid: i32) -> bool {
    let Ok(memory) = File::open(format!("/proc/{pid}/mem")) else { return false };
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    let ranges = maps.lines().filter(|line| line.contains(" rw")).filter_map(|line| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        Some((u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?))
    });
    ranges.into_iter().any(|(start, end)| {
        let mut bytes = vec![0; (end - start) as usize];
        let text = memory.read_exact_at(&mut bytes, start).map(|()| String::from_utf8_lossy(&bytes));
        text.is_ok_and(|text| MARKS.iter().any(|mark| text.contains(mark)))
    })
}

/// Runs a shell script on a host, and returns its output if it succeeds.
fn script(cell: &Cell, host: &str, script: &str) -> Result<String> {
    match cell.exec_unlimited(host, "sh")?.args(["-c", script]).output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        other => Err(Error::Missing(format!("`{script}` has failed on {host}: {other:?}"))),
    }
}
