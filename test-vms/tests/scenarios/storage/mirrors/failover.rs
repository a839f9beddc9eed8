//! The primary's node loses power.

use std::{
    fs,
    time::{Duration, Instant},
};

use super::{MirrorCell, database::Database};
use crate::scenarios::long::rounds;

/// Crashes the primary's node and boots it again. Returns the time from the crash to the first commit elsewhere.
fn fail_over(database: &Database) -> Duration {
    let cell = &database.cell;
    let roles = database.settle();
    let device =
        cell.run_script(&roles.primary, &format!("mountpoint -d {}", cell.mount_point(&roles.primary)));
    // The kernel changes this number when it detaches the loop device.
    let attachment = || fs::read_to_string(format!("/sys/dev/block/{}/diskseq", device.trim())).ok();
    let attached = attachment();

    let crashed = Instant::now();
    database.crash(&roles.primary);
    let commit = database.wait_commit(&[&roles.secondary], crashed);
    database.check_rows();
    assert_eq!(cell.wait_state(&roles.secondary, "degraded")["primary"], roles.secondary);
    cell.wait("the loop device of the crashed host is free", || {
        if attached.is_some() && attachment() == attached { Err(device.clone()) } else { Ok(()) }
    });
    cell.boot(&roles.primary, None).unwrap();
    commit.acknowledged - crashed
}

/// Makes the next failover include an election.
fn move_to_placer(database: &Database) {
    let primary = database.settle().primary;
    let placer = database.cell.placer(&primary);
    if placer != primary {
        database.cell.command(&placer, &format!("volume move db/0 {placer} --wait --timeout 90s"));
    }
}

#[testing::needs(root, tools)]
#[test]
fn postgres_continues_on_the_secondary_with_every_row() {
    let database = Database::with_quick_recovery(MirrorCell::lossy("mirror-failover"));
    println!("the failover took {:.1?}", fail_over(&database));
    database.finish();
}

/// Prints the median time of a failover, which should be at most six seconds.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn repeated_failovers_are_timed() {
    let database = Database::start(MirrorCell::new("mirror-timed"));
    let mut times: Vec<Duration> = Vec::new();
    for round in 0..rounds(7) {
        if round % 2 == 1 {
            move_to_placer(&database);
        }
        times.push(fail_over(&database));
    }
    times.sort();
    println!(
        "from the crash to the first commit elsewhere: median {:.1?} of {times:.1?}",
        times[times.len() / 2]
    );
    database.finish();
}
