//! Failures that leave only one good copy, or none.

use std::{thread::sleep, time::Duration};

use super::{MirrorCell, Roles};

/// A placer that promotes by mistake does so well within this time.
const OBSERVATION: Duration = Duration::from_secs(5);

/// Asserts that the secondary does not take over from a primary that is off, and that `why` names the way out.
fn assert_task_waits(cell: &MirrorCell, roles: &Roles) {
    cell.wait("`why` suggests a promotion", || {
        let why = cell.run_script(&roles.secondary, "covey why db/0 || true");
        if why.contains("volume promote") { Ok(()) } else { Err(why) }
    });
    sleep(OBSERVATION);
    assert_eq!(cell.wait_state(&roles.secondary, "degraded")["primary"], roles.primary);
    let tasks = cell.tasks(&roles.secondary, "db").unwrap();
    assert!(tasks.iter().all(|task| task.state != "running"), "{tasks:?}");
}

/// Leaves the note `second` only on the primary, and powers both copies off.
fn lose_both_copies(cell: &MirrorCell) -> Roles {
    let roles = cell.start_notes();
    cell.wait_recoverable(&roles.secondary);
    cell.crash(&roles.secondary).unwrap();
    cell.wait_state(&roles.primary, "degraded");
    cell.notes_on(&roles.primary);
    cell.add_note(&roles.primary, "second").unwrap();
    cell.crash(&roles.primary).unwrap();
    roles
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_copy_that_is_out_of_sync_is_promoted_only_by_a_user() {
    let cell = MirrorCell::lossy("mirror-stale");
    let roles = lose_both_copies(&cell);
    cell.boot(&roles.secondary, None).unwrap();
    assert_task_waits(&cell, &roles);
    let refused = cell.covey(&roles.third, &["volume", "promote", "db/0"]).unwrap_err().to_string();
    assert!(refused.contains("--accept-loss"), "{refused}");
    cell.command(&roles.third, "volume promote db/0 --accept-loss");
    assert_eq!(cell.notes_on(&roles.secondary), "first");

    cell.add_note(&roles.secondary, "third").unwrap();
    cell.boot(&roles.primary, None).unwrap();
    cell.wait_in_sync();
    cell.verify();
    assert_eq!(cell.notes_on(&roles.secondary), "first third");
}

/// The secondary's ledger still says that its copy is in sync (PROTOCOL mirror-after-recovery).
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_recovery_from_an_old_ledger_promotes_nothing() {
    let cell = MirrorCell::lossy("mirror-recover");
    let roles = lose_both_copies(&cell);
    cell.crash(&roles.third).unwrap();
    cell.boot(&roles.secondary, None).unwrap();
    cell.wait("the cell is recovered", || Ok(cell.covey(&roles.secondary, &["recover", "--yes"])?));
    assert_task_waits(&cell, &roles);

    cell.boot(&roles.primary, None).unwrap();
    cell.boot(&roles.third, None).unwrap();
    assert_eq!(cell.notes_on(&roles.primary), "first second");
    cell.wait_in_sync();
    cell.verify();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_last_node_continues_once_the_others_are_declared_off() {
    let cell = MirrorCell::lossy("mirror-last");
    let roles = cell.start_notes();
    cell.wait_recoverable(&roles.primary);
    cell.crash(&roles.third).unwrap();
    cell.crash(&roles.secondary).unwrap();
    let off = format!("{},{}", roles.secondary, roles.third);
    let recover = ["cell", "recover", "--yes", "--off", &off];
    cell.wait("the cell is recovered", || Ok(cell.covey(&roles.primary, &recover)?));
    cell.notes_on(&roles.primary);
    cell.add_note(&roles.primary, "second").unwrap();
    assert_eq!(cell.notes_on(&roles.primary), "first second");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn full_disks_do_not_damage_the_volume() {
    let cell = MirrorCell::new("mirror-full");
    let roles = cell.start_notes();
    // The disk images are allocated in full, so even blocks that were never written have their space.
    for node in [&roles.secondary, &roles.primary] {
        cell.fill_disk(node).unwrap();
        let file = format!("{}/data/{node}", cell.mount_point(&roles.primary));
        cell.run_script(&roles.primary, &format!("dd if=/dev/urandom of={file} bs=1M count=8 conv=fsync"));
        cell.free_disk(node).unwrap();
        cell.wait_in_sync();
    }
    let primary = cell.wait_in_sync().primary;
    assert_eq!(cell.notes_on(&primary), "first");
    let full =
        cell.in_task(&primary, "/busybox dd if=/dev/zero of=/data/filler bs=1M oflag=direct").unwrap_err();
    assert!(full.to_string().contains("No space left"), "{full}");
    cell.wait_mirror(&primary, "nearly full", |mirror| mirror["used_percent"].as_u64() >= Some(80));
    cell.verify();
}

/// Makes every write to a node's disk image fail, also through descriptors that are already open.
fn break_disk(cell: &MirrorCell, node: &str) {
    cell.run_script(node, &format!("chattr +i {}", cell.disk_image(node)));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_secondary_with_disk_errors_is_replaced() {
    let cell = MirrorCell::new("mirror-bad-secondary");
    let roles = cell.start_notes();
    let task = cell.wait_task_on(&roles.primary);
    break_disk(&cell, &roles.secondary);
    cell.add_note(&roles.primary, "second").unwrap();
    cell.wait_mirror(&roles.primary, "rebuilt on the third node", |mirror| {
        mirror["state"] == "in_sync" && mirror["secondary"] == roles.third
    });
    assert_eq!(cell.wait_task_on(&roles.primary), task);
    cell.crash(&roles.primary).unwrap();
    assert_eq!(cell.notes_on(&roles.third), "first second");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_primary_with_disk_errors_fails_over() {
    let cell = MirrorCell::new("mirror-bad-primary");
    let roles = cell.start_notes();
    break_disk(&cell, &roles.primary);
    let is_acknowledged = cell.add_note(&roles.primary, "second").is_ok();
    let notes = cell.notes_on(&roles.secondary);
    assert!(notes == "first second" || (notes == "first" && !is_acknowledged), "{notes}");
}
