//! A node's disk turns read-only (PROTOCOL failed-disk).

use super::MirrorCell;

/// Starts a task with an unmirrored volume on a host.
fn start_plain(cell: &MirrorCell, host: &str) {
    let text = format!(
        r#"name = "plain"
prefer = ["node={host}"]
[task]
image = "file:///bin/busybox"
command = ["/busybox", "sh", "-c", "trap exit TERM; echo ready; /busybox sleep 9999 & wait"]
settle = "0s"
volumes = [{{ name = "data", path = "/data" }}]
"#
    );
    cell.submit(host, &cell.file("plain.toml", &text));
    cell.wait_running(host, "plain", 1, &[host.to_owned()]);
}

/// Waits until `covey why` names the failed disk, and the task whose data is on it.
fn wait_reported(cell: &MirrorCell, seen_by: &str, failed: &str) {
    cell.wait("`why` reports the disk and the task", || {
        let why = cell.run_script(seen_by, "covey why || true");
        let is_reported =
            why.contains(&format!("the disk of {failed} has failed")) && why.contains("broken: plain");
        if is_reported { Ok(()) } else { Err(why) }
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_node_whose_disk_fails_gives_up_its_work() {
    let cell = MirrorCell::new("failed-disk");
    cell.start_notes();
    let roles = cell.wait_in_sync();
    let failed = roles.primary.as_str();
    cell.start_on(failed, "web", "");
    start_plain(&cell, failed);

    cell.fail_disk(failed).unwrap();
    // A write ends the mirror process, which must not cost the secondary its claim to be in sync. The write succeeds if the
    // failover comes first.
    let _ = cell.in_task(failed, "/busybox dd if=/dev/zero of=/data/late bs=1 count=1 conv=fsync");
    assert_eq!(cell.notes_on(&roles.secondary), "first");
    cell.wait_running(&roles.third, "web", 1, &cell.others(&[failed]));
    assert_eq!(cell.wait_state(&roles.third, "degraded")["primary"], roles.secondary);
    wait_reported(&cell, &roles.third, failed);

    cell.kill_agent(failed).unwrap();
    cell.start_agent(failed).unwrap();
    cell.wait_agent_answers(failed).unwrap();
    wait_reported(&cell, failed, failed);
    assert_eq!(cell.command(failed, "exec plain -- /busybox echo inside"), "inside\n");
    assert_eq!(cell.command(&roles.third, "logs plain"), "ready\n");
    let events = cell.command(&roles.third, "report events");
    assert!(!events.contains("no longer votes"), "a node has lost its vote: {events}");

    cell.crash(failed).unwrap();
    cell.boot(failed, None).unwrap();
    cell.wait_running(&roles.third, "plain", 1, &[failed.to_owned()]);
    cell.wait_in_sync();
    assert_eq!(cell.notes_on(&roles.secondary), "first");
}

/// Nothing writes to the secondary, so only the node's own probe can notice the failure.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn an_idle_secondary_on_a_failed_disk_is_rebuilt_elsewhere() {
    let cell = MirrorCell::new("failed-secondary");
    cell.start_notes();
    let roles = cell.wait_in_sync();
    cell.fail_disk(&roles.secondary).unwrap();
    cell.wait_state(&roles.primary, "degraded");
    cell.wait_mirror(&roles.primary, "in sync on the third node", |mirror| {
        mirror["state"] == "in_sync" && mirror["secondary"] == roles.third
    });
    assert_eq!(cell.notes_on(&roles.primary), "first");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_advice_of_why_restores_a_backup_while_the_failed_node_is_up() {
    let cell = MirrorCell::new("failed-restore");
    let store = cell.file("store", "");
    std::fs::remove_file(&store).and_then(|()| std::fs::create_dir(&store)).unwrap();
    let password = cell.file("password", "a long password");
    cell.command("h1", &format!("volume store {store} --password-file {password}"));
    start_plain(&cell, "h3");
    cell.run_script("h1", "covey exec plain -- /busybox sh -c 'echo saved > /data/note'");
    cell.command("h1", "volume backup plain/0");

    cell.fail_disk("h3").unwrap();
    wait_reported(&cell, "h1", "h3");
    let why = cell.run_script("h1", "covey why plain || true");
    cell.run_script("h1", why.lines().find(|line| line.contains("volume restore")).expect(&why));
    cell.wait_running("h1", "plain", 1, &cell.others(&["h3"]));
    assert_eq!(cell.command("h1", "exec plain -- /busybox cat /data/note"), "saved\n");

    cell.crash("h3").unwrap();
    cell.boot("h3", None).unwrap();
    cell.wait("the volume on the repaired disk is set aside", || {
        let volumes = cell.command("h1", "volume ls");
        if volumes.contains("old data of plain/0") { Ok(()) } else { Err(volumes) }
    });
}
