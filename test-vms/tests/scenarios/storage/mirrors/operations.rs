//! Maintenance and minor faults while PostgreSQL is under load. Times are printed, because they depend on the machine.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use test_vms::binary::{self, Defect};

use super::{
    MirrorCell, NODES, Roles,
    database::{Database, image},
};
use crate::scenarios::{fixture::names, programs::load};

/// Longer than a primary waits for a silent secondary.
const OBSERVATION: Duration = Duration::from_secs(4);

/// Runs `act`, checks the rows, and prints the longest time without a commit. Returns the new roles.
fn timed(database: &Database, what: &str, act: impl FnOnce(&Roles)) -> Roles {
    let before = database.settle();
    let begun = Instant::now();
    act(&before);
    let after = database.settle();
    println!("{what}: the longest pause was {:.2?}", database.writers.history().longest_pause(begun));
    after
}

/// The clients keep their connections, so a restart of the server would be an error too.
fn assert_no_errors(database: &Database) {
    assert_eq!(database.writers.history().errors, [""; 0]);
}

/// The pause should be at most three seconds.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_hanging_secondary_causes_no_error() {
    let database = Database::start(MirrorCell::new("mirror-hang"));
    timed(&database, "the secondary's node hangs", |roles| {
        println!("{roles:?}, placer {}", database.cell.placer("h1"));
        let signal_all = |signal: Signal| {
            for pid in database.cell.processes(&roles.secondary).unwrap() {
                // The process may have ended.
                let _ = kill(Pid::from_raw(pid), signal);
            }
        };
        signal_all(Signal::SIGSTOP);
        database.cell.wait_state(&roles.primary, "degraded");
        database.wait_commit(&[&roles.primary], Instant::now());
        signal_all(Signal::SIGCONT);
    });
    assert_no_errors(&database);
    database.finish();
}

/// The pause should be no longer than the one without a fault.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn an_upgrade_of_the_agents_leaves_the_mirrors_running() {
    let database = Database::start(MirrorCell::new("mirror-upgrade"));
    let cell = &database.cell;
    let next = cell.file("covey-next", "");
    binary::variant(next.as_ref(), "9.0.0", Defect::None).unwrap();
    let mirrors = |roles: Roles| [cell.mirror_pid(&roles.primary), cell.mirror_pid(&roles.secondary)];
    let before = mirrors(timed(&database, "no fault", |_| sleep(OBSERVATION)));
    let after = mirrors(timed(&database, "an upgrade", |_| {
        cell.covey("h1", &["upgrade", &next]).unwrap();
        let what = "all nodes have the new version".to_owned();
        cell.wait_for_nodes("h1", what, |nodes| nodes.iter().all(|node| node["version"] == "9.0.0")).unwrap();
    }));
    assert_eq!(after, before);
    assert_no_errors(&database);
    database.finish();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_copies_stay_in_sync_when_the_mesh_restarts() {
    let database = Database::start(MirrorCell::new("mirror-mesh"));
    let cell = &database.cell;
    timed(&database, "restarts of the mesh", |roles| {
        for node in [&roles.primary, &roles.secondary] {
            let worker = cell.mesh_worker_pid(node);
            cell.kill(node, worker);
            let killed = Instant::now();
            while killed.elapsed() < OBSERVATION {
                let mirror = cell.wait_mirror(&roles.primary, "mirrored", |mirror| mirror.is_object());
                assert_eq!(mirror["state"], "in_sync", "after the restart on {node}: {mirror}");
            }
            assert_ne!(cell.mesh_worker_pid(node), worker);
        }
    });
    assert_no_errors(&database);
    database.finish();
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_drain_a_move_and_reboots_lose_no_row() {
    let database = Database::start(MirrorCell::lossy("mirror-drain"));
    let cell = &database.cell;
    timed(&database, "a drain", |roles| {
        cell.command("h1", &format!("drain {} --wait --timeout 90s", roles.primary));
        database.wait_commit(&[&roles.secondary], Instant::now());
        cell.command("h1", &format!("undrain {}", roles.primary));
    });
    let moved = timed(&database, "a move to the third node", |roles| {
        cell.command("h1", &format!("volume move db/0 {} --wait --timeout 90s", roles.third));
        database.wait_commit(&[&roles.third], Instant::now());
    });
    cell.wait_no_copy(&moved.third);
    let reboot = |node: &str, survivor: &str| {
        cell.shut_down(node).unwrap();
        database.writers.disconnect(node);
        database.wait_commit(&[survivor], Instant::now());
        cell.boot(node, None).unwrap();
    };
    timed(&database, "a reboot of the primary", |roles| reboot(&roles.primary, &roles.secondary));
    timed(&database, "a reboot of the secondary", |roles| reboot(&roles.secondary, &roles.primary));
    database.finish();
}

/// Starts a server with pgbench's tables. `keys` are further keys of its volume.
fn start_for_pgbench(cell: &MirrorCell, name: &str, keys: &str) {
    let job = format!(
        r#"name = "{name}"
[task]
image = "postgres:small"
args = ["--max_wal_size=128MB"]
cpu = "2000m"
memory = "1GiB"
settle = "0s"
volumes = [{{ name = "data", path = "/data"{keys} }}]
"#
    );
    cell.run("h1", &cell.file("job.toml", &job));
    cell.wait_running("h1", name, 1, &names(&NODES));
    let initialize = ["exec", &format!("{name}/0"), "--", "pgbench", "--initialize", "--scale=10"];
    cell.wait("pgbench has created its tables", || Ok(cell.covey("h1", &initialize)?));
}

fn transactions_per_second(cell: &MirrorCell, name: &str) -> f64 {
    let report = cell.command("h1", &format!("exec {name}/0 -- pgbench --client=8 --time=8"));
    report.split_once("tps = ").unwrap().1.split(' ').next().unwrap().parse().unwrap()
}

/// The ratio should be at least 0.4, and a mirror should need at most 8 MiB.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn pgbench_is_compared_with_a_plain_volume() {
    let cell = MirrorCell::new("mirror-pgbench");
    load(&cell, &image());
    start_for_pgbench(&cell, "db", ", copies = 2, size = '640MiB'");
    start_for_pgbench(&cell, "plain", "");
    let roles = cell.wait_in_sync();
    for _ in 0..3 {
        let plain = transactions_per_second(&cell, "plain");
        let mirrored = transactions_per_second(&cell, "db");
        let mirror = cell.wait_mirror("h1", "mirrored", |mirror| mirror.is_object());
        assert_eq!(mirror["state"], "in_sync", "a primary that runs alone would be too fast");
        println!("8 clients: plain {plain:.0}/s, mirrored {mirrored:.0}/s, ratio {:.2}", mirrored / plain);
    }
    for (role, node) in [("primary", &roles.primary), ("secondary", &roles.secondary)] {
        let script = format!("grep -E 'VmHWM|RssAnon' /proc/{}/status | xargs", cell.mirror_pid(node));
        println!("memory of the {role}: {}", cell.run_script(node, &script).trim());
    }
    cell.verify();
}
