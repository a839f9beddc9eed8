//! A secret is changed many times under 50 running tasks. Its value must reach them quickly, and be nowhere else.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant, SystemTime};

use super::rounds;
use crate::scenarios::fixture::{Cell, stdout_of};

/// The longest time from `covey secret set` until all tasks have read the new value.
const MAX_DELAY: Duration = Duration::from_secs(2);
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
/// The prefix of all secret values, in plain text and in base64. Its length is a multiple of 3, so the
/// encoded values share a prefix too.
const MARKS: [&str; 2] = ["hunter2-bench-secret-", "aHVudGVyMi1iZW5jaC1zZWNyZXQt"];

#[test]
#[ignore = "slow: run by make long"]
fn a_changed_secret_reaches_its_tasks_and_is_on_no_disk_and_no_other_node() {
    let cell = &Cell::new("long-secrets", 6);
    let nodes = cell.nodes("h1").unwrap();
    let other = nodes.iter().find(|node| node["voter"] == false).unwrap()["name"].as_str().unwrap();
    // The second node of a cell has the authority while there is one voter.
    cell.wait("the node without a vote has no authority", || {
        let files = script(cell, other, &format!("ls {}/data", cell.dir(other).display()));
        if files.contains("authority") { Err(files) } else { Ok(()) }
    });
    let voters = cell.others(&[other]);
    for host in &voters {
        cell.covey("h1", &["label", host, "reader=yes"]).unwrap();
    }
    rotate(cell, &voters[0], "first");
    assert_eq!(places(cell, other), Vec::<String>::new(), "{other} has neither a vote nor a task");

    // With a task on that node, the same search finds the value.
    cell.stop("first");
    cell.covey("h1", &["label", other, "reader=yes"]).unwrap();
    rotate(cell, &voters[0], "second");
    let found = places(cell, other);
    let is_found = |place: &str| found.iter().any(|at| at.starts_with(place));
    assert!(is_found("/run/") && is_found("memory"), "{found:?}");
    for host in cell.others(&[]) {
        let data = cell.dir(&host).join("data");
        assert_eq!(files_with_value(cell, &host, &data.to_string_lossy()), Vec::<String>::new());
    }
}

/// Runs a job, and changes its secret many times.
fn rotate(cell: &Cell, through: &str, job: &str) {
    let set = || {
        let value = format!("{}{}", MARKS[0], SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos());
        script(cell, through, &format!("echo {value} | covey secret set pw"));
        value
    };
    let first = set();
    cell.run(through, &cell.file("readers.toml", &format!("name = '{job}'\ncount = {TASKS}{JOB}")));
    let tasks = cell.task_rows(job).unwrap();
    // Tasks are identified by their original PIDs, so a restarted task does not count.
    let all_have = |value: &str| {
        cell.wait("all tasks have read the new value", || {
            let seen = tasks
                .iter()
                .filter_map(|task| fs::read_to_string(format!("/proc/{}/root/seen", task["pid"])).ok());
            let have = seen.filter(|seen| seen.trim_end() == value).count();
            if have == TASKS { Ok(()) } else { Err(format!("{have} have")) }
        })
    };
    all_have(&first);
    for _ in 0..rounds(10) {
        let begun = Instant::now();
        all_have(&set());
        assert!(begun.elapsed() <= MAX_DELAY, "the new value took {:?}", begun.elapsed());
    }
}

/// Returns the files and processes of a host that contain a secret value.
fn places(cell: &Cell, host: &str) -> Vec<String> {
    let dir = cell.dir(host);
    let mut found = files_with_value(cell, host, &format!("/run {0}/data {0}/agent.log", dir.display()));
    let processes = cell.processes(host).unwrap().into_iter().filter(|pid| memory_has_value(*pid));
    found.extend(processes.map(|pid| format!("memory:{pid}")));
    found
}

fn files_with_value(cell: &Cell, host: &str, paths: &str) -> Vec<String> {
    // Tasks write `seen` themselves.
    let grep =
        format!("grep -rlaF -D skip --exclude=seen -e {} -e {} {paths}; test $? -le 1", MARKS[0], MARKS[1]);
    script(cell, host, &grep).lines().map(String::from).collect()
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

/// Runs a shell script on a host, outside its resource limits, and returns its output.
fn script(cell: &Cell, host: &str, script: &str) -> String {
    stdout_of(cell.exec_unlimited(host, "sh").unwrap().args(["-c", script]))
}
