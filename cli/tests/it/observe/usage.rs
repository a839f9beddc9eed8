//! `covey report usage` and `covey report advise` with the values of real cgroups. Real containers. Needs root.

use std::{
    fs,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::{
    self, kill,
    node::{Node, TIMEOUT, get},
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// The memory cgroup of a process, of cgroup v1 or v2.
fn cgroup(pid: u64) -> PathBuf {
    let lines = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let of = |wanted: &str| {
        let mut parts = lines.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        parts.find(|(names, _)| *names == wanted).map(|(_, path)| path.trim_start_matches('/').to_owned())
    };
    match of("memory") {
        Some(path) => Path::new("/sys/fs/cgroup/memory").join(path),
        None => Path::new("/sys/fs/cgroup").join(of("").unwrap()),
    }
}

fn number(text: &str) -> u64 {
    text.trim().parse().unwrap()
}

/// The memory that the kernel cannot reclaim.
fn memory(pid: u64) -> u64 {
    let dir = cgroup(pid);
    let read = |name: &str| fs::read_to_string(dir.join(name));
    let used = read("memory.usage_in_bytes").or_else(|_| read("memory.current")).unwrap();
    let stat = read("memory.stat").unwrap();
    let inactive = ["total_inactive_file ", "inactive_file "];
    let inactive = inactive.iter().find_map(|name| stat.lines().find_map(|line| line.strip_prefix(name)));
    number(&used).saturating_sub(inactive.map_or(0, number))
}

fn job(name: &str, band: &str, count: u32, keys: &str) -> String {
    format!(
        "name = \"{name}\"\nband = \"{band}\"\ncount = {count}\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n{keys}\n"
    )
}

/// Stops the agent, and starts another one with the same data directory.
fn agent_again(node: &mut Node, capacity: &str) {
    kill(&node.agent, Signal::SIGTERM);
    node.agent.wait().unwrap();
    let dir = node.dir.path();
    let args = ["agent", "--listen", "127.0.0.1:0", "--capacity", capacity, "--data"];
    node.agent = support::agent(support::command(dir, &args).arg(dir.join("data")));
}

fn usage(node: &Node, by: &str) -> Value {
    node.json(&["usage", "--by", by, "--json"])
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn usage_by_band_matches_the_cgroups() {
    let node = Node::start("cpu=2,memory=2GiB");
    node.run_job(&job("web", "production", 2, "cpu = \"250m\"\nmemory = \"128MiB\""));
    node.run_job(&job("etl", "free", 1, "cpu = 1\nmemory = \"256MiB\""));
    for task in ["web/0", "web/1", "etl/0"] {
        get(&node.task(task), "/alloc?mib=24");
    }
    let pids = |tasks: &[&str]| -> Vec<u64> {
        tasks.iter().map(|task| node.task(task)["pid"].as_u64().unwrap()).collect()
    };
    let web = pids(&["web/0", "web/1"]);
    let etl = pids(&["etl/0"]);
    let used = |pids: &[u64]| pids.iter().map(|pid| memory(*pid)).sum::<u64>();
    let near = |shown: &Value, real: u64| {
        let shown = shown["usage"]["memory_bytes"].as_u64().unwrap_or(0);
        shown.abs_diff(real) * 50 <= real
    };
    // The node measures at intervals.
    let began = Instant::now();
    let seen = loop {
        let seen = usage(&node, "band");
        if near(&seen["prod"], used(&web)) && near(&seen["non_prod"], used(&etl)) {
            break seen;
        }
        assert!(began.elapsed() < TIMEOUT, "{} {} {seen}", used(&web), used(&etl));
        sleep(Duration::from_millis(200));
    };
    let cpu = |of: &Value| of["limit"]["cpu_milli"].as_u64().unwrap();
    let bands: Vec<(&str, u64, u64)> = seen["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|band| (band["band"].as_str().unwrap(), band["tasks"].as_u64().unwrap(), cpu(band)))
        .collect();
    assert_eq!(bands, [("monitoring", 0, 0), ("production", 2, 500), ("batch", 0, 0), ("free", 1, 1000)]);
    assert_eq!((cpu(&seen["prod"]), cpu(&seen["non_prod"]), cpu(&seen["total"])), (500, 1000, 1500));
    let capacity = seen["capacity"]["cpu_milli"].as_u64().unwrap();
    assert_eq!(
        seen["available"]["prod"]["cpu_milli"],
        capacity - 500,
        "prod counts prod's limits alone: {seen}"
    );
    assert_eq!((&seen["stale"], &seen["missing"]), (&false.into(), &json!([])));
    for by in ["owner", "job", "node", "task"] {
        assert_eq!(usage(&node, by)["total"]["limit"], seen["total"]["limit"], "{by}");
    }
    let top = node.json(&["top", "--json"]);
    let rows = |name: &str| top[name].as_array().unwrap().len();
    assert_eq!((rows("nodes"), rows("bands"), rows("tasks")), (1, 4, 3));

    // The task needs more CPU than its limit, so the pressure of its band rises.
    get(&node.task("etl/0"), "/burn?cpu=4&seconds=300");
    let began = Instant::now();
    loop {
        let bands = usage(&node, "band")["items"].clone();
        let waits = |n: usize| bands[n]["pressure"]["waits_for_cpu_permille"].as_u64();
        if waits(3).is_some_and(|permille| permille > 50) {
            assert!(bands[0]["pressure"].is_null(), "nothing runs there: {bands}");
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "{bands}");
        sleep(Duration::from_millis(200));
    }

    // A task that is killed at its own limit is counted, but not as evicted.
    get(&node.task("etl/0"), "/alloc?mib=400");
    node.until("etl/0", |task| task["exit"]["cause"] == "oom.limit");
    let evicted = usage(&node, "band")["non_prod"]["evicted"].clone();
    assert_eq!((&evicted["day"], &evicted["causes"]["oom.limit"]["hour"]), (&0.into(), &1.into()));
}

#[testing::needs(root, tools)]
#[test]
fn recommended_limits_are_set_in_place_and_the_history_survives_a_restart() {
    let mut node = Node::start("cpu=2,memory=2GiB");
    node.run_job(&job("web", "batch", 2, "cpu = \"500m\"\nmemory = \"256MiB\""));
    let advice = |node: &Node| node.json(&["advise", "web", "--history", "5s", "--json"])["items"][0].clone();
    let early = node.json(&["advise", "--json"]);
    assert_eq!(early["items"][0]["advice"], "not_enough_history", "{early}");
    let began = Instant::now();
    // The advice for memory depends on how much of the program's file the kernel has in its cache.
    while !["lower", "change"].iter().any(|word| advice(&node)["advice"] == *word) {
        assert!(began.elapsed() < TIMEOUT, "{}", advice(&node));
        sleep(Duration::from_millis(200));
    }

    // The agent stores the history when it exits, and the next one continues it.
    let before = advice(&node)["measured_s"].as_u64().unwrap();
    agent_again(&mut node, "cpu=2,memory=2GiB");
    node.until("web/1", |task| task["state"] == "running");
    assert!(advice(&node)["measured_s"].as_u64().unwrap() >= before);

    let pids = |node: &Node| [0, 1].map(|n| node.task(&format!("web/{n}"))["pid"].as_u64().unwrap());
    let running = pids(&node);
    let applied = node.json(&["advise", "web", "--history", "5s", "--apply", "--json"])["items"][0].clone();
    assert_eq!((&applied["applied"]["tasks"], &applied["applied"]["same_pid"]), (&2.into(), &2.into()));
    assert_eq!(pids(&node), running);
    let advised = &applied["cpu"]["advised"];
    assert!(advised.as_u64().unwrap() < 500, "{applied}");
    for task in ["web/0", "web/1"] {
        assert_eq!(&node.task(task)["limit"]["cpu_milli"], advised);
    }
    assert_eq!(node.json(&["job", "web", "--json"])["document"]["task"]["cpu"], applied["cpu"]["set"]);
}

/// How many of the terminated tasks had SIGTERM and their full grace period.
#[testing::needs(root, tools)]
#[test]
fn tasks_with_a_full_grace_period_are_counted_over_restarts_of_the_agent() {
    const CAPACITY: &str = "cpu=2,memory=2GiB";
    let mut node = Node::start(CAPACITY);
    node.run_job(&job("web", "production", 2, "grace = \"1s\""));
    node.run_job(&job("etl", "free", 1, ""));
    let pid = |task: &Value| task["pid"].clone();
    let first = node.task("web/0");
    let second = node.task("web/1");
    let etl = node.task("etl/0");
    // `hello` waits for open requests, so this one uses its whole grace period and gets SIGKILL.
    let asks = std::thread::spawn({
        let first = first.clone();
        move || get(&first, "/sleep?seconds=60")
    });
    let began = Instant::now();
    while !get(&first, "/vars").contains("hello_requests_open 2") {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(20));
    }
    assert!(node.covey(&["restart", "web"]).status.success());
    for (task, before) in [("web/0", &first), ("web/1", &second)] {
        node.until(task, |task| task["state"] == "running" && pid(task) != pid(before));
    }
    asks.join().unwrap();
    assert!(node.events("web").contains("did not end within its grace period of 1s"));
    // This one is killed from outside, without SIGTERM from covey.
    let victim = i32::try_from(pid(&etl).as_i64().unwrap()).unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(victim), Signal::SIGKILL).unwrap();
    node.until("etl/0", |task| task["state"] == "running" && pid(task) != pid(&etl));
    assert!(node.covey(&["stop", "etl"]).status.success());
    let began = Instant::now();
    while usage(&node, "band")["total"]["tasks"] != 2 {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(20));
    }

    let all = |told: u64| {
        let causes = if told == 0 {
            json!({})
        } else {
            json!({"stopped": {"terminated": told, "with_full_grace": told}})
        };
        json!({"terminated": told, "with_full_grace": told, "causes": causes})
    };
    let seen = usage(&node, "band");
    assert_eq!((&seen["prod"]["notice"], &seen["non_prod"]["notice"]), (&all(2), &all(1)), "{seen}");
    assert_eq!((&seen["items"][1]["notice"], &seen["items"][2]["notice"]), (&all(2), &all(0)));
    assert_eq!(seen["total"]["evicted"], json!({"hour": 0, "day": 0, "causes": {}}));
    let shown = String::from_utf8(node.covey(&["usage"]).stdout).unwrap();
    assert!(shown.contains("notice: 3 of 3 tasks terminated"), "{shown}");

    agent_again(&mut node, CAPACITY);
    assert_eq!(usage(&node, "band")["total"]["notice"], all(3));
}
