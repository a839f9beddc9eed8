//! Random crashes, partitions, kills, pauses, wrong clocks and faults of disks, with mirrors that lose their unflushed writes.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread::{panicking, sleep},
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use test_vms::{random::Random, threads::in_parallel};

use super::{MirrorCell, NODES, Roles, database::Database};
use crate::scenarios::long::{rounds, setting};

/// Short faults end around the time at which the cell reacts to them.
const SHORT_FAULT_MS: u64 = 3000;
/// A full resync would hide earlier differences, so the copies are also compared between faults.
const ROUNDS_PER_VERIFY: usize = 4;
/// A revert takes at least this many acknowledged rows from its copy.
const COMMITS_AFTER_SNAPSHOT: usize = 10;
/// With fewer rounds, chance may select no failover or no resync.
const REPRESENTATIVE_ROUNDS: usize = 50;
/// At this rate, a resync of [`BALLAST`] takes a few seconds.
const RESYNC_MBIT: u32 = 16;
const BALLAST: &str = "drop table if exists ballast; \
    create table ballast as select repeat(md5(random()::text), 31) from generate_series(1, 6000)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Crash,
    Isolate,
    /// Drops only the packets from the target to the other copy's node.
    CutOneWay,
    KillMirror,
    KillAgent,
    KillMesh,
    Pause,
    /// Makes the clock wrong by this many seconds.
    ShiftClock(i64),
    /// Takes a snapshot, lets the clients commit, and goes back to the snapshot.
    Revert,
    FailDisk,
    FillDisk,
    /// Overwrites the state of the copy, and kills its process.
    CorruptState,
}

impl Action {
    /// Whether the fault takes one copy away for good, so that the other must be in sync and survive.
    fn destroys_copy(self) -> bool {
        matches!(self, Action::Revert | Action::CorruptState)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Primary,
    Secondary,
    Both,
    Placer,
}

#[derive(Clone, Copy, Debug)]
struct Fault {
    action: Action,
    target: Target,
    during_resync: bool,
    /// `None` means until the database has resumed.
    length: Option<Duration>,
}

impl Fault {
    fn choose(random: &mut Random) -> Self {
        use Action::*;
        use Target::{Both, Placer, Primary, Secondary};
        let shift = ShiftClock(*random.pick(&[-400, -2, 2, 400]) * 86_400);
        let action = *random.pick(&[
            Crash,
            Crash,
            Crash,
            Isolate,
            Isolate,
            CutOneWay,
            KillMirror,
            KillMirror,
            KillAgent,
            KillMesh,
            Pause,
            shift,
            shift,
            Revert,
            Revert,
            Revert,
            FailDisk,
            FailDisk,
            FillDisk,
            CorruptState,
        ]);
        let target = match action {
            KillMirror | KillMesh | CutOneWay => *random.pick(&[Primary, Secondary, Both]),
            CorruptState | FailDisk => *random.pick(&[Primary, Secondary]),
            Revert | FillDisk => *random.pick(&[Primary, Secondary, Placer]),
            _ => *random.pick(&[Primary, Primary, Primary, Secondary, Both, Placer]),
        };
        let during_resync = random.below(6) == 0 && !action.destroys_copy();
        // In the first two cases, the database may be unable to resume before the fault ends.
        let is_short = during_resync || target == Both || random.below(4) == 0;
        let length = is_short.then(|| Duration::from_millis(random.below(SHORT_FAULT_MS)));
        Self { action, target, during_resync, length }
    }

    /// Begins the fault, waits, and ends it. The database must resume during a long fault.
    fn inject(self, database: &Database, roles: &Roles) {
        let cell = &database.cell;
        let nodes = match self.target {
            Target::Primary => vec![roles.primary.clone()],
            Target::Secondary => vec![roles.secondary.clone()],
            Target::Both => vec![roles.secondary.clone(), roles.primary.clone()],
            Target::Placer => vec![cell.placer(&roles.third)],
        };
        if self.length.is_none() || self.action.destroys_copy() {
            // On a busy machine, the secondary may have fallen out of sync since the last round.
            cell.wait_state(&roles.third, "in_sync");
        }
        nodes.iter().for_each(|node| self.begin(database, roles, node));
        let begun = Instant::now();
        let loses_primary = nodes.contains(&roles.primary)
            && matches!(
                self.action,
                Action::Crash
                    | Action::Isolate
                    | Action::KillAgent
                    | Action::Pause
                    | Action::Revert
                    | Action::FailDisk
            );
        if let Some(length) = self.length {
            sleep(length);
        } else {
            let servers = if loses_primary { vec![roles.secondary.as_str()] } else { NODES.to_vec() };
            database.wait_commit(&servers, begun);
        }
        for node in &nodes {
            match self.action {
                Action::Crash | Action::Revert => cell.boot(node, None).unwrap(),
                Action::FailDisk => {
                    database.crash(node);
                    cell.boot(node, None).unwrap();
                }
                Action::FillDisk => drop(cell.run_script(node, &format!("rm {}", ballast(cell, node)))),
                Action::Pause => signal_all(cell, node, Signal::SIGCONT),
                Action::ShiftClock(_) => cell.set_clock(node, 0).unwrap(),
                Action::Isolate | Action::CutOneWay => cell.heal().unwrap(),
                Action::KillAgent => cell.start_agent(node).unwrap(),
                Action::KillMirror | Action::KillMesh | Action::CorruptState => {}
            }
        }
    }

    fn begin(self, database: &Database, roles: &Roles, node: &str) {
        let cell = &database.cell;
        let peer = if node == roles.primary { &roles.secondary } else { &roles.primary };
        match self.action {
            Action::Crash => database.crash(node),
            Action::Isolate => cell.isolate(node),
            Action::CutOneWay => cell.cut(&[node], &[peer], true).unwrap(),
            Action::KillMirror => cell.kill(node, cell.mirror_pid(node)),
            Action::KillAgent => cell.kill_agent(node).unwrap(),
            Action::KillMesh => cell.kill(node, cell.mesh_worker_pid(node)),
            Action::Pause => signal_all(cell, node, Signal::SIGSTOP),
            Action::ShiftClock(seconds) => cell.set_clock(node, seconds).unwrap(),
            Action::Revert => {
                cell.snapshot(node).unwrap();
                cell.wait_state(&roles.third, "in_sync");
                (0..COMMITS_AFTER_SNAPSHOT).for_each(|_| drop(database.wait_commit(&NODES, Instant::now())));
                database.crash(node);
                cell.revert(node).unwrap();
            }
            Action::FailDisk => cell.fail_disk(node).unwrap(),
            Action::FillDisk => {
                // `fallocate` fails, but keeps all the space that it has got.
                cell.run_script(node, &format!("fallocate -l 1T {} || true", ballast(cell, node)));
            }
            Action::CorruptState => {
                cell.run_script(
                    node,
                    &format!("head -c 512 /dev/urandom > $(echo {}/state)", cell.copies(node)),
                );
                cell.kill(node, cell.mirror_pid(node));
            }
        }
    }
}

/// The file that fills a host's disk.
fn ballast(cell: &MirrorCell, node: &str) -> String {
    format!("{}/data/ballast", cell.dir(node).display())
}

fn signal_all(cell: &MirrorCell, node: &str, signal: Signal) {
    for pid in cell.processes(node).unwrap() {
        // The process may have ended.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Lets the secondary fall behind, and reconnects it through a slow link. Returns whether it is now resyncing.
fn begin_resync(database: &Database, roles: &Roles) -> bool {
    let cell = &database.cell;
    cell.isolate(&roles.secondary);
    // This fails if the previous fault has caused a late failover.
    let is_behind = database.sql(&roles.primary, BALLAST).is_ok();
    cell.set_bandwidth(&roles.secondary, RESYNC_MBIT).unwrap();
    cell.heal().unwrap();
    let mirror = cell.wait_mirror(&roles.primary, "reconnected", |mirror| mirror["state"] != "degraded");
    is_behind && mirror["state"] == "resyncing"
}

#[derive(Debug)]
struct Outcome {
    failed_over: bool,
    hit_resync: bool,
}

/// Tells the other cells to stop when one has failed.
struct StopOnPanic<'a>(&'a AtomicBool);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        self.0.fetch_or(panicking(), Ordering::Relaxed);
    }
}

fn run_cell(number: usize, faults: &[Fault], has_failed: &AtomicBool) -> Vec<Outcome> {
    let _stop = StopOnPanic(has_failed);
    let database = Database::with_quick_recovery(MirrorCell::lossy(&format!("mirror-faults{number}")));
    let mut roles = database.settle();
    let mut outcomes = Vec::new();
    for (index, fault) in faults.iter().enumerate() {
        if has_failed.load(Ordering::Relaxed) {
            return outcomes;
        }
        let round = format!("cell {number}, round {}/{}", index + 1, faults.len());
        println!("{round}: {fault:?}, {roles:?}");
        let begun = Instant::now();
        let hit_resync = fault.during_resync && begin_resync(&database, &roles);
        fault.inject(&database, &roles);
        if fault.during_resync {
            database.cell.set_bandwidth(&roles.secondary, 0).unwrap();
        }
        if (index + 1).is_multiple_of(ROUNDS_PER_VERIFY) {
            database.settle();
            database.cell.verify();
        }
        let next = database.settle();
        let failed_over = database.first_commit(&[&roles.secondary], begun).is_some();
        let outcome = Outcome { failed_over, hit_resync };
        let pause = database.writers.history().longest_pause(begun);
        println!("{round}: ok after {:.1?}, pause {pause:.1?}, {outcome:?}", begun.elapsed());
        outcomes.push(outcome);
        roles = next;
    }
    database.finish();
    outcomes
}

/// `ROUNDS` sets the number of faults, and `SEED` selects them. A round mostly waits for timeouts, so `CELLS` cells
/// share the rounds.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn no_acknowledged_row_is_lost_in_random_faults() {
    let seed: u64 = setting("SEED").unwrap_or_else(|| std::process::id().into());
    println!("SEED={seed}");
    let mut random = Random(seed);
    let faults: Vec<Fault> = (0..rounds(200)).map(|_| Fault::choose(&mut random)).collect();
    let shares = faults.chunks(faults.len().div_ceil(setting("CELLS").unwrap_or(3)));
    let has_failed = AtomicBool::new(false);
    let outcomes: Vec<Vec<Outcome>> =
        in_parallel(shares.enumerate(), |(number, share)| run_cell(number, share, &has_failed));

    let count = |counts: fn(&Outcome) -> bool| outcomes.iter().flatten().filter(|it| counts(it)).count();
    let failovers = count(|outcome| outcome.failed_over);
    let resyncs = count(|outcome| outcome.hit_resync);
    println!("{} faults, {resyncs} during a resync; {failovers} failovers", faults.len());
    assert!(
        faults.len() < REPRESENTATIVE_ROUNDS || (failovers > 0 && resyncs > 0),
        "the faults were too mild"
    );
}
