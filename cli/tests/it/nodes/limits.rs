//! Limits of tasks in the kernel: their values, changes while a task runs, and tasks that exceed them.
//! Real containers. Needs root.

use std::{
    fs,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use crate::support::node::{Node, TIMEOUT, get};
use serde_json::Value;

/// The cgroup of a process: in the hierarchy of a v1 controller, or in that of cgroup v2.
pub(super) fn cgroup(pid: u64, controller: &str) -> PathBuf {
    let lines = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let find = |wanted: &str| {
        lines.lines().find_map(|line| {
            let (_, rest) = line.split_once(':')?;
            let (names, path) = rest.split_once(':')?;
            names.split(',').any(|name| name == wanted).then(|| path.trim_start_matches('/').to_owned())
        })
    };
    match find(controller) {
        Some(path) => Path::new("/sys/fs/cgroup").join(controller).join(path),
        None => {
            let unified = Path::new("/sys/fs/cgroup/unified");
            let root = if unified.exists() { unified } else { Path::new("/sys/fs/cgroup") };
            root.join(find("").unwrap())
        }
    }
}

fn is(dir: &Path, v1: &str, v2: &str) -> String {
    let text = fs::read_to_string(dir.join(v1)).or_else(|_| fs::read_to_string(dir.join(v2)));
    text.unwrap().trim().to_owned()
}

fn number(dir: &Path, v1: &str, v2: &str) -> u64 {
    is(dir, v1, v2).split(' ').next().unwrap().parse().unwrap()
}

/// CPU quota, memory limit and pids limit in the kernel.
fn limits(pid: u64) -> [u64; 3] {
    [
        number(&cgroup(pid, "cpu"), "cpu.cfs_quota_us", "cpu.max"),
        number(&cgroup(pid, "memory"), "memory.limit_in_bytes", "memory.max"),
        number(&cgroup(pid, "pids"), "pids.max", "pids.max"),
    ]
}

fn web(keys: &str) -> String {
    format!("name = \"web\"\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\nports = [\"http\"]\n{keys}")
}

const MIB: u64 = 1 << 20;

#[testing::needs(root, tools)]
#[test]
fn limits_of_a_running_task_change_in_place() {
    let node = Node::start("cpu=2,memory=1GiB,disk=4GiB,gpu=2");
    node.run_job(&web("cpu = \"250m\"\nmemory = \"64MiB\"\npids = 50\n"));
    let before = node.task("web/0");
    let pid = before["pid"].as_u64().unwrap();
    assert_eq!(limits(pid), [25_000, 64 * MIB, 50]);

    let began = Instant::now();
    let io = "io = { iops = 200, bandwidth = \"8MiB\" }\n";
    node.run_job(&web(&format!("cpu = \"500m\"\nmemory = \"32MiB\"\npids = 60\ndisk = \"1GiB\"\n{io}")));
    eprintln!("changed and settled in {:?}", began.elapsed());
    assert_eq!(limits(pid), [50_000, 32 * MIB, 60]);
    let after = node.task("web/0");
    assert_eq!(
        [&after["pid"], &after["generation"], &after["restarts"]],
        [&before["pid"], &before["generation"], &before["restarts"]]
    );
    assert_ne!(after["version"], before["version"]);
    let io = is(&cgroup(pid, "blkio"), "blkio.throttle.write_iops_device", "io.max");
    assert!(io.is_empty() || io.contains("200"), "{io}");
    let said = node.covey(&["events", "--job", "web"]);
    let said = String::from_utf8_lossy(&said.stdout).into_owned();
    assert!(said.contains("updated in place") && said.contains("cpu 250m → 500m"), "{said}");

    // A new environment variable needs a restart.
    node.run_job(&web("cpu = \"500m\"\nmemory = \"32MiB\"\nenv = { A = \"b\" }\n"));
    let other = node.task("web/0");
    assert_ne!(other["pid"], before["pid"]);
    assert_eq!(other["restarts"], 0);

    // Other resources are counted.
    let greedy = "name = \"greedy\"\n[task]\nimage = \"hello:1\"\nresources = { gpu = 3 }\n";
    let file = node.dir.path().join("greedy.toml");
    fs::write(&file, greedy).unwrap();
    assert!(node.covey(&["run", file.to_str().unwrap()]).status.success());
    let why = node.covey(&["why", "greedy"]);
    let why = String::from_utf8_lossy(&why.stdout).into_owned();
    assert!(why.contains("gpu: needs 3, 2 of 2 free"), "{why}");
}

/// Without quotas of the file system, covey measures the disk usage.
#[testing::needs(root, tools)]
#[test]
fn a_task_that_exceeds_its_disk_limit_is_stopped() {
    let node = Node::start("cpu=2,memory=1GiB,disk=4GiB");
    node.run_job(&web("disk = \"8MiB\"\n"));
    let task = node.task("web/0");
    // Logs count too.
    get(&task, "/log?bytes=16000000");
    let ended = node.until("web/0", |task| task["exit"]["cause"] == "disk");
    assert_eq!(ended["exit"]["signal"], 9);
    let events = node.covey(&["events", "--job", "web"]);
    let events = String::from_utf8_lossy(&events.stdout).into_owned();
    assert!(events.contains("over_disk"), "{events}");
    // It restarts with empty files.
    node.until("web/0", |task| task["state"] == "running");
}

#[testing::needs(root, tools)]
#[test]
fn a_deleted_file_that_is_open_counts_for_the_disk_limit() {
    let node = Node::start("cpu=2,memory=1GiB,disk=4GiB");
    // The file has no name while it grows.
    let script = "exec 3>/f; /busybox rm /f; /busybox dd if=/dev/zero bs=1M count=4 >&3; /busybox sleep 600";
    let task = "image = 'file:///bin/busybox'\ndisk = '2MiB'\ngrace = '0s'";
    let job = format!("name = 'a'\nkind = 'batch'\nretries = 0\n[task]\n{task}");
    let run = node.run(&format!("{job}\ncommand = ['/busybox', 'sh', '-c', '{script}']"));
    assert_eq!(node.task("a/0")["exit"]["cause"], "disk", "{run:?}");
}

/// A task that reaches its limit, and a limit that is lowered below the current usage.
#[testing::needs(root, tools)]
#[test]
fn a_task_is_killed_at_its_memory_limit_but_never_by_a_lower_limit() {
    let node = Node::start("cpu=2,memory=1GiB");
    node.run_job(&web("memory = \"96MiB\"\n"));
    let task = node.task("web/0");
    get(&task, "/alloc?mib=48");
    // The memory is in use, so the lower limit fails the new version, and the task goes on.
    let refused = node.run(&web("memory = \"32MiB\"\n"));
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && why.contains("memory cannot be lowered to 32 MiB"), "{why}");
    let now = node.task("web/0");
    assert_eq!((&now["pid"], &now["exit"]), (&task["pid"], &Value::Null), "the task has ended");
    assert!(!node.events("web").contains("oom"));

    get(&task, "/alloc?mib=64");
    node.until("web/0", |task| task["exit"]["cause"] == "oom.limit");
}

/// The task is below its own limit, but its band has no memory left.
#[testing::needs(root, tools)]
#[test]
fn a_lack_of_memory_on_the_node_is_distinguished_from_the_tasks_own_limit() {
    let node = Node::start("cpu=2,memory=1GiB");
    node.run_job(&format!("band = \"batch\"\n{}", web("memory = \"256MiB\"\n")));
    let task = node.task("web/0");
    let own = cgroup(task["pid"].as_u64().unwrap(), "memory");
    let most = ["memory.limit_in_bytes", "memory.max"].map(|file| own.with_file_name(file));
    fs::write(most.iter().find(|file| file.exists()).unwrap(), (64 * MIB).to_string()).unwrap();
    get(&task, "/alloc?mib=128");
    let ended = node.until("web/0", |task| !task["exit"].is_null());
    assert_eq!((&ended["exit"]["cause"], &ended["exit"]["signal"]), (&"oom.host".into(), &9.into()));
    let events = node.covey(&["events", "--job", "web"]);
    let events = String::from_utf8_lossy(&events.stdout).into_owned();
    assert!(events.contains("the machine was out of memory"), "{events}");
    node.until("web/0", |task| task["state"] == "running");
}

/// On cgroup v1 the kernel kills single processes, and the shell continues. On v2 the whole container ends.
#[testing::needs(root, tools, cgroup_v1)]
#[test]
fn on_cgroup_v1_processes_that_are_killed_at_the_memory_limit_are_reported() {
    let node = Node::start("cpu=2,memory=1GiB");
    let child = "/busybox dd if=/dev/zero of=/dev/null bs=128M count=1";
    let shell = |memory: &str| {
        format!(
            "name = \"shell\"\n[task]\nimage = \"file:///bin/busybox\"\ncpu = \"100m\"\nmemory = \"{memory}\"\ngrace = \"1s\"\n\
             command = [\"/busybox\", \"sh\", \"-c\", \"while :; do {child}; /busybox sleep 0.1; done\"]\n"
        )
    };
    node.run_job(&shell("32MiB"));
    let task = node.until("shell/0", |task| task["oom_kills"].as_u64() > Some(0));
    assert_eq!((&task["state"], &task["restarts"]), (&"running".into(), &0.into()));
    let says = |args: &[&str]| String::from_utf8_lossy(&node.covey(args).stdout).into_owned();
    let reached = "it reached its memory limit of 32MiB";
    assert!(says(&["events", "--job", "shell"]).contains(reached));
    assert!(says(&["why", "shell/0"]).contains(reached));
    for args in [&["why", "shell/0"][..], &["doctor"]] {
        assert!(says(args).contains("shell task.memory=64MiB"), "{}", says(args));
    }
    // The suggested fix is applied, and the same shell continues.
    node.run_job(&shell("512MiB"));
    let raised = node.until("shell/0", |task| task["limit"]["memory_bytes"] == 512 * MIB);
    assert_eq!(raised["pid"], task["pid"]);
    assert!(says(&["why", "shell/0"]).contains("no problems"), "{}", says(&["why", "shell/0"]));
}

/// cgroup v1 does not throttle buffered writes, so covey does, and reports it.
#[testing::needs(root, tools, cgroup_hybrid)]
#[test]
fn on_cgroup_v1_buffered_writes_are_limited_to_the_io_limit() {
    let node = Node::start("cpu=2,memory=1GiB");
    // Writes of short-lived processes must be counted. Data that is truncated before it reaches the disk is not.
    let writes = "while :; do /busybox dd if=/dev/zero bs=64k count=64 2>/dev/null >> /file; done";
    node.run_job(&format!(
        "name = \"writer\"\n[task]\nimage = \"file:///bin/busybox\"\nmemory = \"64MiB\"\ncpu = \"1\"\n\
         grace = \"1s\"\ncommand = [\"/busybox\", \"sh\", \"-c\", \"{writes}\"]\nio = {{ bandwidth = \"16MiB\" }}\n"
    ));
    let held = node.until("writer/0", |task| task["reason"].as_str().is_some_and(|r| r.contains("IO limit")));
    let why = node.covey(&["why", "writer/0"]);
    assert!(String::from_utf8_lossy(&why.stdout).contains("writes more than its IO limit"), "{why:?}");
    let events = node.covey(&["events", "--job", "writer"]);
    assert!(String::from_utf8_lossy(&events.stdout).contains("held"), "{events:?}");

    let dir = cgroup(held["pid"].as_u64().unwrap(), "unified");
    let written = || {
        let pids = fs::read_to_string(dir.join("cgroup.procs")).unwrap();
        let io = pids.lines().map(|pid| fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default());
        io.map(|text| field(&text, "write_bytes") - field(&text, "cancelled_write_bytes")).sum::<i64>()
    };
    let began = Instant::now();
    let before = written();
    let most = 128 << 20;
    while written() - before < most {
        assert!(began.elapsed() < TIMEOUT, "the task does not continue");
        sleep(Duration::from_millis(5));
    }
    let took = began.elapsed().as_secs_f64();
    eprintln!("128 MiB at 16 MiB a second took {took:.1} s");
    // It may exceed the limit for a second, and until the next measurement.
    assert!(took > 3.0, "{took}");
    node.until("writer/0", |task| task["state"] == "running");
    // The task may be frozen at this moment, and can be stopped anyway.
    let began = Instant::now();
    assert!(node.covey(&["stop", "writer"]).status.success());
    while node.json(&["tasks", "--json"])["items"].as_array().is_some_and(|tasks| !tasks.is_empty()) {
        assert!(began.elapsed() < TIMEOUT, "it does not end");
        sleep(Duration::from_millis(20));
    }
}

fn field(io: &str, name: &str) -> i64 {
    let value = io.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    value.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}
