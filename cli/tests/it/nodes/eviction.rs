//! Evictions on a real node: which tasks, in which order, and what is reported. Real containers that use real memory. Needs
//! root.

use std::{
    fs,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::node::{Node, TIMEOUT, get};
use serde_json::Value;

/// The content of a file in the task's CPU cgroup: `v1` or `v2`, whichever exists.
fn cpu(task: &Value, v1: &str, v2: &str) -> String {
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", task["pid"])).unwrap();
    let of = |wanted: &str| {
        groups.lines().find_map(|line| {
            let (names, path) = line.split_once(':')?.1.split_once(':')?;
            names.split(',').any(|name| name == wanted).then(|| path.trim_start_matches('/').to_owned())
        })
    };
    let root = Path::new("/sys/fs/cgroup");
    let file = match of("cpu") {
        Some(path) => root.join("cpu").join(path).join(v1),
        None => root.join(of("").unwrap()).join(v2),
    };
    fs::read_to_string(file).unwrap().trim().to_owned()
}

/// The CPU quota of a task, in microseconds for each 100 ms.
fn quota(task: &Value) -> u64 {
    cpu(task, "cpu.cfs_quota_us", "cpu.max").split(' ').next().unwrap().parse().unwrap()
}

fn waits_for(so: impl Fn() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(50));
    }
}

fn job(name: &str, band: &str, memory: &str) -> String {
    format!(
        "name = \"{name}\"\nband = \"{band}\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\ncpu = \"500m\"\nmemory = \"{memory}\"\n"
    )
}

/// Lets `hello` allocate until it has about `mib` MiB. What it has before that depends on how the binary was built.
fn grow_to(task: &Value, mib: u64) {
    get(task, "/healthz");
    let status = fs::read_to_string(format!("/proc/{}/status", task["pid"])).unwrap();
    let own = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")).unwrap();
    let own_mib = own.trim().parse::<u64>().unwrap().div_ceil(1024);
    get(task, &format!("/alloc?mib={}", mib - own_mib));
}

fn evicted(node: &Node, task: &str) -> Value {
    node.until(task, |task| task["exit"]["cause"] == "reclaimed")
}

/// Free tasks are evicted first, then batch tasks. Production is never evicted.
#[testing::needs(root, tools)]
#[test]
fn memory_pressure_evicts_free_then_batch_and_never_production() {
    let node = Node::start("cpu=4,memory=512MiB");
    // Their limits together exceed the memory of the node. Production starts last, and is placed anyway.
    node.run_job(&job("etl", "batch", "150MiB"));
    node.run_job(&job("idle", "free", "16MiB"));
    node.run_job(&job("hog", "free", "140MiB"));
    node.run_job(&job("web", "production", "200MiB"));
    let [web, etl, hog] = ["web/0", "etl/0", "hog/0"].map(|task| node.task(task));

    grow_to(&etl, 144);
    grow_to(&hog, 135);
    // Production can use its whole limit at once.
    let began = Instant::now();
    grow_to(&web, 194);
    eprintln!("production had its memory after {:?}", began.elapsed());

    let gone = evicted(&node, "hog/0");
    let reason = gone["reason"].as_str().unwrap_or_default();
    assert!(gone["state"] == "starting" && reason.contains("evicted"), "{gone}");
    let events = node.events("hog");
    assert!(events.contains("evicted") && events.contains("in band free"), "{events}");
    // Batch and the small free task continue: one eviction was enough.
    for (task, before) in [("web/0", &web), ("etl/0", &etl)] {
        let now = node.task(task);
        assert_eq!(
            (&now["state"], &now["pid"], &now["restarts"]),
            (&"running".into(), &before["pid"], &0.into())
        );
    }
    assert_eq!(node.task("idle/0")["state"], "running");
}

/// A task that allocates all memory is evicted before the kernel's OOM killer acts.
#[testing::needs(root, tools)]
#[test]
fn a_free_task_that_allocates_all_memory_is_evicted_and_production_keeps_running() {
    let node = Node::start("cpu=4,memory=368MiB");
    node.run_job(&job("hog", "free", "300MiB"));
    node.run_job(&job("web", "production", "64MiB"));
    let [web, hog] = ["web/0", "hog/0"].map(|task| node.task(task));
    grow_to(&web, 59);
    grow_to(&hog, 296);
    let gone = evicted(&node, "hog/0");
    assert_eq!(gone["exit"]["signal"], 9);
    let now = node.task("web/0");
    assert_eq!((&now["pid"], &now["restarts"]), (&web["pid"], &0.into()));
}

/// The written limit leaves the leak a request of 152 MiB, and the node is full before the leak reaches its limit of 256 MiB.
#[testing::needs(root, tools)]
#[test]
fn a_production_task_above_its_request_is_killed_and_a_larger_one_within_its_limit_is_not() {
    let node = Node::start("cpu=4,memory=512MiB");
    node.run_job(&job("db", "production", "360MiB"));
    node.run_job("name = \"leak\"\nband = \"production\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n");
    let db = node.task("db/0");
    grow_to(&db, 300);
    grow_to(&node.task("leak/0"), 220);
    node.until("leak/0", |task| task["restarts"] == 1 && task["state"] == "running");
    let events = node.events("leak");
    assert!(events.contains("furthest above its request"), "{events}");
    assert_eq!(node.task("db/0")["pid"], db["pid"]);
}

/// A production task reports a metric that is too high: free tasks get less CPU, then batch tasks.
#[testing::needs(root, tools)]
#[test]
fn a_signal_of_production_throttles_free_then_batch() {
    let node = Node::start("cpu=4,memory=512MiB");
    let signal = "metrics = { http = \"/vars\", port = \"http\" }\n\
                  signal = { metric = \"hello_kept_bytes\", above = 1000000, for = \"1s\" }\n";
    let refused = node.run(&(job("etl", "batch", "32MiB") + signal));
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && said.contains("which only production jobs may have"), "{said}");

    node.run_job(&(job("web", "production", "64MiB") + signal));
    node.run_job(&job("etl", "batch", "32MiB"));
    node.run_job(&job("idle", "free", "32MiB"));
    let [web, etl, idle] = ["web/0", "etl/0", "idle/0"].map(|task| node.task(task));
    assert_eq!([quota(&etl), quota(&idle)], [50_000; 2]);
    get(&web, "/alloc?mib=2");
    waits_for(|| quota(&idle) < 50_000);
    waits_for(|| quota(&etl) < 50_000);
    assert!(quota(&idle) <= 2_500, "batch gave way before free had");
    let events = node.covey(&["events"]);
    let events = String::from_utf8_lossy(&events.stdout).into_owned();
    assert!(
        events.contains("web/0: hello_kept_bytes is 2097152, and should not be above 1000000"),
        "{events}"
    );

    // The metric is gone: all tasks have their full CPU limit again.
    node.run_job(&job("web", "production", "64MiB"));
    waits_for(|| [quota(&etl), quota(&idle)] == [50_000; 2]);
    assert_eq!(node.task("web/0")["pid"], web["pid"], "a signal changes in place");
}

/// `class = "batch"` gives a production task a lower CPU weight than the others of its band, and can change in place.
#[testing::needs(root, tools)]
#[test]
fn a_class_sets_the_cpu_weight_and_changes_in_place() {
    let node = Node::start("cpu=4,memory=512MiB");
    let sum = job("sum", "production", "32MiB");
    node.run_job(&format!("{sum}class = \"batch\"\n"));
    let task = node.task("sum/0");
    let idle = || cpu(&task, "cpu.idle", "cpu.idle");
    assert_eq!(idle(), "1");
    node.run_job(&format!("{sum}class = \"latency\"\n"));
    assert_eq!((idle().as_str(), &node.task("sum/0")["pid"]), ("0", &task["pid"]));
    node.run_job(&format!("{sum}class = \"batch\"\n"));
    assert_eq!(idle(), "1");
}
