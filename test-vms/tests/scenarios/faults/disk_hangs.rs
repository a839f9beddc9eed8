use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use crate::scenarios::fixture::Cell;

/// Writes to the placer's disk hang. Another node becomes the placer, and `covey cell doctor` reports the disk.
/// The node recovers automatically when its disk does.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_placer_whose_disk_hangs_gives_way() {
    let cell = Cell::new("disk-hangs", 3);
    let all = cell.hosts().unwrap();
    cell.run("h1", &cell.web_job("web", 3));
    let placer = cell.placer("h1");
    let rest = cell.others(&[&placer]);

    let mut freezer = freeze(&cell, &placer);
    cell.submit(&rest[0], &cell.web_job("next", 2));
    assert_ne!(cell.placer(&rest[0]), placer);
    cell.wait("doctor names the ledger of the old placer", || {
        let doctor = cell.run_script(&rest[1], "covey cell doctor || true");
        if doctor.contains(&format!("{placer} cannot write its ledger")) { Ok(()) } else { Err(doctor) }
    });
    // The node still forwards changes.
    cell.covey(&placer, &["scale", "next", "1"]).unwrap();
    cell.wait_running(&rest[0], "next", 1, &rest);

    drop(freezer.stdin.take());
    freezer.wait().unwrap();
    cell.wait_settled(&placer, &all);
    cell.wait_running(&placer, "web", 3, &all);
    cell.wait("doctor finds all ledgers in order", || {
        let doctor = cell.run_script(&placer, "covey cell doctor || true");
        if doctor.contains("cannot write its ledger") { Err(doctor) } else { Ok(()) }
    });
}

/// Blocks all writes to a host's disk until the input of the returned process ends, so also if the test is killed: processes that
/// wait for such a disk cannot be killed.
fn freeze(cell: &Cell, host: &str) -> Child {
    let mut shell = cell.exec_unlimited(host, "sh").unwrap();
    shell.args(["-c", r#"trap '' PIPE; fsfreeze -f "$0" && echo frozen && cat; fsfreeze -u "$0""#]);
    shell.arg(cell.dir(host).join("data")).process_group(0);
    let mut freezer = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(freezer.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "frozen\n");
    freezer
}
