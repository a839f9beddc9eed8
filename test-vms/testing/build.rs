//! Finds out what this machine offers to tests. For each requirement of `#[needs]`, the environment variable
//! `NEEDS_<requirement>` is set for the compiler: it is empty if the requirement is met, and otherwise holds the reason.

use std::{env, fs, os::unix::fs::MetadataExt as _, path::Path, process::Command};

/// Set by the Makefile when it compiles as an ordinary user and runs the tests through sudo.
const RUNS_AS_ROOT: &str = "COVEY_TESTS_RUN_AS_ROOT";
const CGROUPS: &str = "/sys/fs/cgroup";

fn main() {
    let cgroup = |name: &str| Path::new(CGROUPS).join(name).exists();
    report("root", is_root(), "needs root: run make test");
    report("tools", has_tools(), "needs programs that make test installs");
    report("cgroup_v1", cgroup("memory"), "needs cgroup v1");
    report("cgroup_hybrid", cgroup("blkio") && cgroup("unified"), "needs both cgroup v1 and cgroup v2");
    report("io_controller", cgroup("blkio") || has_unified_io(), "needs the cgroup controller for block I/O");
    report("bfq", has_bfq(), "needs a kernel with the I/O scheduler BFQ");
    report("swap", Path::new("/proc/swaps").exists(), "needs a kernel with swap");

    // `scripts/needs` touches this file after it has installed something.
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=USER");
    println!("cargo::rerun-if-env-changed={RUNS_AS_ROOT}");
}

fn report(requirement: &str, is_met: bool, reason: &str) {
    println!("cargo::rustc-env=NEEDS_{requirement}={}", if is_met { "" } else { reason });
}

fn is_root() -> bool {
    // The directory of a process belongs to its effective user.
    env::var_os(RUNS_AS_ROOT).is_some() || fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn has_tools() -> bool {
    Command::new("../scripts/needs")
        .args(["--check", "test"])
        .output()
        .is_ok_and(|check| check.status.success())
}

fn has_unified_io() -> bool {
    read(Path::new(CGROUPS).join("cgroup.controllers"))
        .split_whitespace()
        .any(|controller| controller == "io")
}

/// Whether BFQ is loaded, or is a module that the kernel loads when a disk asks for it.
fn has_bfq() -> bool {
    let mut disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let release = read("/proc/sys/kernel/osrelease");
    disks.any(|disk| read(disk.path().join("queue/scheduler")).contains("bfq"))
        || read(format!("/lib/modules/{}/modules.dep", release.trim())).contains("/bfq.ko")
}

/// The text of a file, or nothing if this machine does not have it.
fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
