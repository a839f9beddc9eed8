//! A powered-off host has no processes, and `down` removes everything, whatever the state of the lab.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use test_vms::lab::{self, Lab};

use crate::lab::fixture::TestLab;

/// Far longer than any operation here takes on an emulated machine.
pub(crate) const VM_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a process on a host that ignores SIGTERM and SIGHUP; returns when it runs.
fn start_stubborn_process(lab: &TestLab, host: &str) {
    let script = "trap '' TERM HUP; : > /run/stays; while :; do sleep 1000; done";
    let mut command = lab.exec(host, "/usr/bin/setsid").unwrap();
    let null = || (Stdio::null(), Stdio::null());
    let (stdout, stderr) = null();
    command.args(["--fork", "/bin/sh", "-c", script]).stdout(stdout).stderr(stderr);
    assert!(command.status().unwrap().success());
    let until = Instant::now() + crate::lab::fixture::TIMEOUT;
    while !lab.sh(host, "test -e /run/stays").status.success() {
        assert!(Instant::now() < until);
        std::thread::yield_now();
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_crash_ends_every_process_and_keeps_the_disk() {
    let lab = TestLab::up("crash", 2);
    let data = lab.dir("h1").join("data");
    lab.run("h1", &format!("echo kept > {}/file", data.display()));
    start_stubborn_process(&lab, "h1");
    start_stubborn_process(&lab, "h2");
    let gone = lab.processes("h1").unwrap();
    let kept = lab.processes("h2").unwrap();
    assert!(gone.len() >= 2, "{gone:?}");
    lab.crash("h1").unwrap();
    assert!(lab.processes("h1").unwrap().is_empty());
    let runs = |pid: &i32| is_running(Path::new(&format!("/proc/{pid}")));
    assert!(!gone.iter().any(runs) && kept.iter().all(runs));
    let off = lab.exec("h1", "true").unwrap_err().to_string();
    assert!(off.contains("powered off"), "{off}");
    assert!(lab.crash("h1").is_err(), "it is powered off already");

    lab.power_on("h1", Some("10.77.3.3".parse().unwrap())).unwrap();
    assert_eq!(lab.run("h1", &format!("cat {}/file", data.display())), "kept");
    assert_eq!(lab.run("h1", "ls /run | grep -v '^mount$' || true"), "");
    assert_eq!(lab.run("h2", "getent hosts h1 | cut -d ' ' -f 1"), "10.77.3.3");
    lab.assert_reaches("h1", "h2");
    lab.assert_reaches("h2", "h1");
    assert!(lab.power_on("h1", None).is_err(), "it is powered on already");
}

/// Whether a directory in /proc is a running process; a zombie is not.
fn is_running(process: &Path) -> bool {
    let status = fs::read_to_string(process.join("status")).unwrap_or_default();
    status.contains("State:") && !status.contains("State:\tZ")
}

/// Everything on this machine that contains a lab's name: mounts, loop devices, cgroups, processes and files.
pub(crate) fn traces(name: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir("/sys/block").unwrap().flatten() {
        let file = fs::read_to_string(entry.path().join("loop/backing_file")).unwrap_or_default();
        found.extend(file.contains(name).then(|| format!("loop {file}")));
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    found.extend(mounts.lines().filter(|line| line.contains(name)).map(str::to_owned));
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let cgroups = fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        let there = cgroups.contains(name) && is_running(&entry.path());
        found.extend(there.then(|| format!("process {}", entry.path().display())));
    }
    for mount in mounts.lines().filter(|line| line.contains(" - cgroup")) {
        let root = mount.split(' ').nth(4).unwrap();
        let cgroup = Path::new(root).join("covey-lab").join(name);
        found.extend(cgroup.exists().then(|| cgroup.display().to_string()));
    }
    let files = lab::directory(name);
    found.extend(files.exists().then(|| files.display().to_string()));
    found
}

#[testing::needs(root, tools)]
#[test]
fn down_leaves_nothing() {
    let lab = TestLab::up("down", 2);
    let name = lab.name().to_owned();
    start_stubborn_process(&lab, "h1");
    start_stubborn_process(&lab, "h2");
    lab.crash("h2").unwrap();
    lab.cut(&["h1"], &["h2"], false).unwrap();
    assert!(traces(&name).len() > 5, "{:?}", traces(&name));
    assert!(Lab::down(&name).unwrap());
    assert_eq!(traces(&name), BTreeSet::new());
    assert!(!Lab::down(&name).unwrap(), "nothing was left to remove");
    let gone = Lab::open(&name).unwrap_err().to_string();
    assert!(gone.contains("there is no lab"), "{gone}");
}

#[testing::needs(root, tools)]
#[test]
fn down_removes_what_a_killed_up_has_left() {
    // `up` is killed after the first hosts.
    kill_during_up("half", &["--hosts", "40"], "h1/disk");
}

/// Kills `up` as soon as the lab has the file `begun`, and asserts that `down` removes everything.
pub(crate) fn kill_during_up(name: &str, hosts: &[&str], begun: &str) {
    let name = format!("{name}-{}", std::process::id());
    let mut up = Command::new(env!("CARGO_BIN_EXE_covey-lab"))
        .args(["--name", &name, "up", "--bare", "--binary", "/bin/true"])
        .args(hosts)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let since = Instant::now();
    while !lab::directory(&name).join(begun).exists() {
        assert!(up.try_wait().unwrap().is_none(), "`up` must be killed before it ends");
        assert!(since.elapsed() < VM_TIMEOUT);
        std::thread::yield_now();
    }
    up.kill().unwrap();
    up.wait().unwrap();
    assert!(!traces(&name).is_empty());
    assert!(Lab::down(&name).unwrap());
    assert_eq!(traces(&name), BTreeSet::new());
}

#[testing::needs(root, tools)]
#[test]
fn a_lab_name_can_be_used_only_once() {
    let lab = TestLab::up("taken", 1);
    let refused = Lab::create(&TestLab::config("taken", 1)).unwrap_err().to_string();
    assert!(refused.contains("covey-lab down --name"), "{refused}");
    assert_eq!(lab.run("h1", "hostname"), "h1", "the first lab is not affected");
}
