//! Snapshots of disks, and disks that fail.

use crate::lab::fixture::TestLab;

#[testing::needs(root, tools)]
#[test]
fn a_host_can_be_reverted_to_its_snapshot_again_and_again() {
    let lab = TestLab::up("revert", 1);
    let file = lab.dir("h1").join("data/day").display().to_string();
    let refused = lab.revert("h1").unwrap_err().to_string();
    assert!(refused.contains("has no snapshot"), "{refused}");
    lab.run("h1", &format!("echo monday > {file}"));
    lab.snapshot("h1").unwrap();
    for day in ["tuesday", "wednesday"] {
        lab.run("h1", &format!("echo {day} > {file}"));
        lab.revert("h1").unwrap();
        lab.power_on("h1", None).unwrap();
        assert_eq!(lab.run("h1", &format!("cat {file}")), "monday");
    }

    lab.run("h1", &format!("echo thursday > {file}"));
    lab.crash("h1").unwrap();
    lab.snapshot("h1").unwrap();
    lab.revert("h1").unwrap();
    lab.power_on("h1", None).unwrap();
    assert_eq!(lab.run("h1", &format!("cat {file}")), "thursday");
    let refused = lab.snapshot("h2").unwrap_err().to_string();
    assert!(refused.contains("has no host `h2`"), "{refused}");
}

#[testing::needs(root, tools)]
#[test]
fn a_failed_disk_is_read_only_until_the_next_boot() {
    let lab = TestLab::up("fail-disk", 1);
    let file = lab.dir("h1").join("data/day").display().to_string();
    lab.run("h1", &format!("echo monday > {file}; sync {file}"));
    lab.fail_disk("h1").unwrap();
    let write = lab.sh("h1", &format!("echo tuesday > {file}.new"));
    assert!(String::from_utf8_lossy(&write.stderr).contains("Read-only file system"), "{write:?}");
    assert_eq!(lab.run("h1", &format!("cat {file}")), "monday");
    lab.fail_disk("h1").unwrap();
    lab.snapshot("h1").unwrap();

    lab.crash("h1").unwrap();
    lab.power_on("h1", None).unwrap();
    assert_eq!(lab.run("h1", &format!("echo tuesday >> {file}; cat {file}")), "monday\ntuesday");
}
