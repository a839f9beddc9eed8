//! Batch I/O gives way to production, on cgroup v1 and v2. This checks the mechanism, and `make bench NAME=disk`
//! measures its effect. Real containers. Needs root.

use std::{
    fs,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use super::limits::cgroup;
use crate::support::node::{Node, TIMEOUT};

const SLOWED: &str = "its disk I/O is slowed";
/// The node should need about 20 s to release a task. The rest is for a busy machine.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// A job that repeats a `dd` into its volume. With direct I/O, the task waits for the disk after each block, and not
/// only at the end of a process, whose start takes most of the time in an emulated machine.
fn dd_job(name: &str, band: &str, options: &str) -> String {
    let dd = format!("/busybox dd if=/dev/zero of=/data/file oflag=direct status=none {options}");
    format!(
        "name = '{name}'\nband = '{band}'\n[task]\nimage = 'file:///bin/busybox'\ncpu = '500m'\nmemory = '64MiB'\n\
         settle = '0s'\ngrace = '0s'\nvolumes = [{{ name = 'data', path = '/data' }}]\n\
         command = ['/busybox', 'sh', '-c', 'while {dd}; do :; done']\n"
    )
}

/// The kernel's lines that limit the bytes that a cgroup writes. The text is empty if there is no limit.
fn write_limit(dir: &Path) -> String {
    let v1 = fs::read_to_string(dir.join("blkio.throttle.write_bps_device"));
    let text = v1.or_else(|_| fs::read_to_string(dir.join("io.max"))).unwrap();
    text.lines().filter(|line| !line.contains("wbps=max")).collect()
}

/// The output of a command in one line, so that a wrapped phrase can be found.
fn output(node: &Node, args: &[&str]) -> String {
    let stdout = node.covey(args).stdout;
    String::from_utf8_lossy(&stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Waits until the text that `look` returns is as expected.
#[track_caller]
fn wait_for(timeout: Duration, look: impl Fn() -> String, is_expected: impl Fn(&str) -> bool) {
    let began = Instant::now();
    loop {
        let text = look();
        if is_expected(&text) {
            return;
        }
        assert!(began.elapsed() < timeout, "after {timeout:?}: {text:?}");
        // Each command takes CPU time from the tasks of an emulated machine.
        sleep(Duration::from_millis(500));
    }
}

#[testing::needs(root, tools, io_controller)]
#[test]
fn a_batch_writer_is_slowed_while_production_waits_for_the_disk() {
    let node = Node::start("cpu=2,memory=1GiB,disk=4GiB");
    node.run_job(&dd_job("orders", "production", "bs=16k count=256 conv=notrunc,fsync"));
    // The node never slows a task below 4 MiB/s. An emulated machine writes more than that only in large blocks.
    node.run_job(&dd_job("export", "batch", "bs=4M count=16 conv=notrunc"));
    let pid = node.task("export/0")["pid"].as_u64().unwrap();
    let dir = cgroup(pid, "blkio");

    let limit = || write_limit(&dir);
    let reason = || node.json(&["task", "ls", "export", "--json"])["items"][0]["reason"].to_string();
    let why = || output(&node, &["why", "export/0"]);
    let top = || output(&node, &["report", "top", "-n", "1"]);
    let events = || output(&node, &["report", "events", "--json"]);
    let names_the_cause = |text: &str| text.contains(SLOWED) && text.contains("orders");

    wait_for(TIMEOUT, reason, names_the_cause);
    wait_for(TIMEOUT, limit, |text| !text.is_empty());
    wait_for(TIMEOUT, why, names_the_cause);
    wait_for(TIMEOUT, top, |text| text.contains("slowed"));
    wait_for(TIMEOUT, events, |text| text.contains("io_throttled"));
    let production = cgroup(node.task("orders/0")["pid"].as_u64().unwrap(), "blkio");
    assert_eq!(write_limit(&production), "");

    let stop = node.covey(&["stop", "orders"]);
    assert!(stop.status.success(), "{stop:?}");
    wait_for(RELEASE_TIMEOUT, limit, str::is_empty);
    wait_for(RELEASE_TIMEOUT, reason, |text| !text.contains(SLOWED));
    wait_for(TIMEOUT, events, |text| text.contains("io_restored"));
    assert_eq!(node.task("export/0")["pid"], pid, "the batch task has restarted");
}
