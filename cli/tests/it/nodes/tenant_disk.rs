//! The kernel limits what a tenant's tasks write, and what is written to a volume with a size. Needs root.

use std::{fs, path::PathBuf};

use nix::sys::signal::Signal;
use oci::storage::sized_dir::{SizedDir, Space};

use crate::{
    access::until,
    cell::text,
    nodes::disk::Disk,
    support::{self, command, node::Node},
};

const CAPACITY: &str = "cpu=2,memory=1GiB";

/// Starts the job `db` with a volume at `/v`. `more` holds further keys of the volume.
fn start(node: &Node, owner: &str, more: &str) {
    let job = format!(
        "name = 'db'\nband = 'free'\n[task]\nimage = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'\n\
         memory = '256MiB'\ncommand = ['/busybox', 'sleep', '9999']\nvolumes = [{{ name = 'v', path = '/v'{more} }}]\n"
    );
    let file = node.dir.path().join("job.toml");
    fs::write(&file, job).unwrap();
    succeeds(node, &["run", file.to_str().unwrap(), "--owner", owner, "--wait", "--timeout", "60s"]);
}

fn succeeds(node: &Node, args: &[&str]) {
    let output = node.covey(args);
    assert!(output.status.success(), "{args:?}: {output:?}");
}

/// Runs a script in the task. Returns its exit code and its output.
fn inside(node: &Node, owner: &str, script: &str) -> String {
    text(&node.covey(&["exec", &format!("{owner}/db/0"), "--", "/busybox", "sh", "-c", script]))
}

/// Whether the task can write a file of this many MiB. The file is kept either way.
fn can_write(node: &Node, owner: &str, path: &str, mib: u32) -> bool {
    let said = inside(node, owner, &format!("/busybox dd if=/dev/zero of={path} bs=1M count={mib}"));
    assert!(said.starts_with("Some(0)") || said.contains("No space left"), "{said}");
    said.starts_with("Some(0)")
}

fn volumes(node: &Node) -> PathBuf {
    node.dir.path().join("data/volumes")
}

fn has_mounts(node: &Node) -> bool {
    fs::read_to_string("/proc/self/mountinfo").unwrap().contains(volumes(node).to_str().unwrap())
}

#[testing::needs(root, tools)]
#[test]
fn a_tenant_fills_only_their_own_pool_and_why_names_them() {
    let node = Node::start(CAPACITY);
    succeeds(&node, &["token", "--role", "user", "--name", "eve"]);
    succeeds(&node, &["quota", "set", "eve", "node-disk=16MiB"]);
    start(&node, "eve", "");
    start(&node, "root", "");

    assert!(!can_write(&node, "eve", "/v/x", 20));
    assert!(!can_write(&node, "eve", "/in-the-layer", 4));
    assert!(can_write(&node, "root", "/v/x", 20));
    until("why names the tenant", || {
        text(&node.covey(&["why", "--json"])).contains("eve has reached their limit of disk space")
    });
    node.covey(&["stop", "eve/db"]);
}

#[testing::needs(root, tools)]
#[test]
fn a_volume_keeps_its_files_when_it_gets_a_size_and_when_the_size_changes() {
    let node = Node::start(CAPACITY);
    start(&node, "root", "");
    inside(&node, "root", "/busybox mkdir /v/d; echo kept > /v/d/file");
    // The ledger refuses a smaller size, unless a version without a size comes in between.
    for (size, has_room) in
        [(Some("16MiB"), false), (Some("64MiB"), true), (None, true), (Some("16MiB"), true)]
    {
        node.stop_job("db");
        start(&node, "root", &size.map(|size| format!(", size = '{size}'")).unwrap_or_default());
        assert_eq!(can_write(&node, "root", "/v/x", 20), has_room, "{size:?}");
        assert_eq!(inside(&node, "root", "/busybox cat /v/d/file"), "Some(0): kept\n");
    }
    succeeds(&node, &["volume", "rm-files", "db/0/v", "d"]);
    assert_eq!(inside(&node, "root", "/busybox ls -A /v"), "Some(0): x\n");
    node.stop_job("db");
    until("the volume is removed", || node.covey(&["volume", "rm", "db/0", "--yes"]).status.success());
    assert!(!has_mounts(&node) && !volumes(&node).join("root/db/0").exists());
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_task_starts_although_its_pool_has_no_room_to_copy_its_volume_into_a_size() {
    let node = Node::start(CAPACITY);
    succeeds(&node, &["token", "--role", "user", "--name", "eve"]);
    succeeds(&node, &["quota", "set", "eve", "node-disk=64MiB"]);
    // A move or a restore leaves plain files too.
    start(&node, "eve", "");
    assert!(can_write(&node, "eve", "/v/x", 25));
    node.stop_job("eve/db");

    start(&node, "eve", ", size = '40MiB'");
    assert_eq!(inside(&node, "eve", "/busybox stat -c %s /v/x"), format!("Some(0): {}\n", 25 << 20));
    let prints = |args: &[&str], text: &str| String::from_utf8_lossy(&node.covey(args).stdout).contains(text);
    until("an event reports the size", || {
        prints(&["events", "--kind", "volume_size_failed"], "only its pool")
    });
    until("doctor names the volume", || prints(&["doctor", "--json"], "of eve/db/0; `covey report events"));
    assert!(!can_write(&node, "eve", "/v/y", 64));
    node.covey(&["stop", "eve/db"]);
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_tenants_data_survives_unmounting_and_a_lower_ceiling() {
    let mut node = Node::start(CAPACITY);
    start(&node, "eve", ", size = '32MiB'");
    assert_eq!(inside(&node, "eve", "/busybox ls -A /v; echo kept > /v/file"), "Some(0): ");
    node.stop_job("eve/db");
    support::kill(&node.agent, Signal::SIGTERM);
    node.agent.wait().unwrap();
    assert!(!has_mounts(&node));

    let args = ["agent", "--listen", "127.0.0.1:0", "--capacity", CAPACITY, "--data"];
    node.agent = support::agent(command(node.dir.path(), &args).arg(node.dir.path().join("data")));
    start(&node, "eve", ", size = '32MiB'");
    succeeds(&node, &["quota", "set", "eve", "node-disk=16MiB"]);
    // Writing too early would create a file whose space the next attempt could reuse.
    until("the lower ceiling applies", || {
        inside(&node, "eve", "[ $(/busybox stat -f -c %a /) -lt 256 ]").starts_with("Some(0)")
    });
    assert!(!can_write(&node, "eve", "/x", 4));
    assert_eq!(inside(&node, "eve", "/busybox cat /v/file"), "Some(0): kept\n");
    succeeds(&node, &["quota", "set", "eve", "node-disk=128MiB"]);
    until("the higher ceiling applies", || can_write(&node, "eve", "/x", 4));
    node.stop_job("eve/db");
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_pool_that_fails_on_a_full_disk_is_repaired_and_keeps_its_synced_data() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::mount(&dir.path().join("data"), 2 << 10);
    let node = Node::start_in(dir, CAPACITY);
    start(&node, "eve", ", size = '32MiB'");
    let said = inside(&node, "eve", "echo kept | /busybox dd of=/v/file conv=fsync");
    assert!(said.starts_with("Some(0)"), "{said}");

    // The test writes by itself, because the node may evict the task from a full disk.
    let pool = SizedDir::at(volumes(&node).join("eve"), Space::OnDemand);
    until("the pool fails", || {
        disk.take_all_space("filler");
        for file in ["db/0/v/other", ".other"] {
            let _ = fs::File::create(pool.path().join(file)).and_then(|file| file.sync_all());
        }
        pool.has_failed()
    });
    let reports_failure = |command: &str| {
        disk.take_all_space("filler");
        let output = node.covey(&[command, "--json"]);
        String::from_utf8_lossy(&output.stdout).contains("the pool of eve cannot be written")
    };
    until("why reports the pool", || reports_failure("why"));
    until("doctor reports the pool", || reports_failure("doctor"));

    disk.remove("filler");
    until("the pool is repaired", || !pool.has_failed() && !pool.is_offline());
    until("the task writes again, and has its data", || {
        inside(&node, "eve", "echo > /new && echo > /v/new && /busybox cat /v/file") == "Some(0): kept\n"
    });
    until("the problem has ended", || {
        !String::from_utf8_lossy(&node.covey(&["doctor", "--json"]).stdout).contains("the pool of eve cannot")
    });
}
