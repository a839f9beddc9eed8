//! The commands for ordinary volumes also work for mirrored ones.

use std::fs;

use super::{MirrorCell, NODES, notes::MIRRORED};

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_volume_keeps_its_files_when_copies_is_added_and_removed() {
    let cell = MirrorCell::lossy("mirror-convert");
    cell.run("h1", &cell.notes_job(""));
    cell.add_note("h1", "plain").unwrap();
    cell.in_task("h1", "/busybox chmod 640 /data/notes; /busybox ln /data/notes /data/link").unwrap();
    let metadata = || cell.in_task("h1", "/busybox stat -c '%a %u %g %h' /data /data/notes").unwrap();
    let original = metadata();

    cell.run("h1", &cell.notes_job(MIRRORED));
    let roles = cell.wait_in_sync();
    cell.add_note("h1", "mirrored").unwrap();
    cell.crash(&roles.primary).unwrap();
    assert_eq!(cell.notes_on(&roles.secondary), "plain mirrored");
    cell.boot(&roles.primary, None).unwrap();
    cell.wait_in_sync();
    cell.run_script(&roles.primary, &format!("test ! -e {}/data/notes", cell.mount_point(&roles.primary)));

    cell.run("h1", &cell.notes_job(""));
    cell.wait_mirror("h1", "plain", |mirror| mirror.is_null());
    NODES.into_iter().for_each(|node| cell.wait_no_copy(node));
    assert_eq!(cell.notes_on(&roles.secondary), "plain mirrored");
    assert_eq!(metadata(), original);
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_mirrored_volume_is_backed_up_restored_copied_and_removed() {
    let cell = MirrorCell::lossy("mirror-backup");
    let password = cell.file("password", "correct horse");
    let store = cell.file("store", "");
    fs::remove_file(&store).and_then(|()| fs::create_dir(&store)).unwrap();
    cell.command("h1", &format!("volume store {store} --password-file {password}"));
    cell.start_notes();
    cell.command("h1", &format!("cp {} db/0:/data", cell.file("upload", "uploaded")));
    cell.command("h1", "volume backup db/0");
    cell.add_note("h1", "unwanted").unwrap();
    cell.command("h1", "stop db/0 --wait");
    cell.command("h1", "volume restore db/0 --replace");
    cell.command("h1", "start db/0 --wait --timeout 90s");

    // The restored files must be on both nodes.
    let roles = cell.wait_in_sync();
    assert_eq!(cell.notes_on(&roles.primary), "first");
    cell.crash(&roles.primary).unwrap();
    assert_eq!(cell.notes_on(&roles.secondary), "first");
    let download = cell.file("download", "");
    cell.command(&roles.secondary, &format!("cp db/0:/data/upload {download}"));
    assert_eq!(fs::read_to_string(download).unwrap(), "uploaded");
    cell.boot(&roles.primary, None).unwrap();
    cell.wait_in_sync();

    cell.refused("h1", &["volume", "rm", "db/0", "--yes"]);
    cell.command("h1", "stop db --wait");
    cell.command("h1", "volume rm db/0 --yes");
    NODES.into_iter().for_each(|node| cell.wait_no_copy(node));
    cell.run("h1", &cell.notes_job(MIRRORED));
    assert_eq!(cell.in_task("h1", "/busybox ls /data").unwrap(), "");
}
