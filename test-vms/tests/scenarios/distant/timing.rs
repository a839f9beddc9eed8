//! Timeouts adapt to long round trips and slow disks.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use test_vms::{jobs::items, wait};

use super::observe::Events;
use crate::scenarios::{
    fixture::Cell,
    long::{rounds, setting},
};

const ROUND_TRIP: Duration = Duration::from_millis(300);
const MAX_FAILOVER: Duration = Duration::from_secs(10);
/// How long nodes get to measure a delay that has appeared all at once.
const ADAPTATION: Duration = Duration::from_secs(20);
const PAUSE_BETWEEN_CHANGES: Duration = Duration::from_secs(2);

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn three_distant_nodes_with_packet_loss_keep_their_placer_and_replace_a_lost_one() {
    let cell = Cell::with_round_trip("distant", 3, ROUND_TRIP);
    let hosts = cell.hosts().unwrap();
    for host in &hosts {
        // Each packet passes the ports of two hosts.
        cell.set_packet_loss(host, 0.5).unwrap();
    }
    cell.run("h1", &cell.web_job("web", 3));
    let deaths = Events::deaths(&cell);
    let placer_changes = Events::placer_changes(&cell);
    let placer = cell.placer("h1");
    let others = cell.others(&[&placer]);

    let changes = keep_changing(&cell, &others, minutes(10.0));
    let typical = print_median("a change through another node than the placer", changes);
    placer_changes.assert_none_added(&cell);
    deaths.assert_none_added(&cell);

    let crashed = Instant::now();
    cell.crash(&placer).unwrap();
    cell.wait("a new placer accepts a change", || Ok(cell.covey(&others[0], &["scale", "web", "4"])?));
    let failover = crashed.elapsed();
    println!("a change was accepted {failover:.1?} after the placer's crash");
    cell.wait_running(&others[0], "web", 4, &others);
    println!("all tasks ran after {:.1?}", crashed.elapsed());
    assert!(typical <= ROUND_TRIP * 6, "a change takes {typical:?}, more than 6 round trips");
    assert!(failover <= MAX_FAILOVER, "the failover took {failover:?}");
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_cell_keeps_working_when_its_round_trip_suddenly_grows() {
    let cell = Cell::with_namespaces("sudden-delay", 3);
    let hosts = cell.hosts().unwrap();
    let deaths = Events::deaths(&cell);
    let begun = Instant::now();
    cell.set_round_trip(ROUND_TRIP);
    let job = cell.web_job("web", 3);
    cell.wait("a change is accepted", || Ok(cell.covey("h2", &["run", &job])?));
    cell.wait_running("h2", "web", 3, &hosts);
    cell.wait_settled("h1", &hosts);
    println!("settled after {:.1?}; false deaths: {:#?}", begun.elapsed(), deaths.added(&cell));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn two_distant_nodes_do_not_slow_down_the_replacement_of_a_close_one() {
    let on_lan = print_median("a replacement on a LAN", replacement_times(0));
    let mixed = print_median("a replacement with two nodes at 200 ms", replacement_times(100));
    let ratio = mixed.div_duration_f64(on_lan);
    println!("ratio: {ratio:.2}");
    assert!(ratio <= 1.2, "{mixed:?} with distant nodes, {on_lan:?} without");
}

/// Crashes one of three close nodes several times, and measures how soon its task runs on another close node.
fn replacement_times(delay_ms: u32) -> Vec<Duration> {
    let cell = Cell::with_namespaces("mixed", 5);
    let hosts = cell.hosts().unwrap();
    cell.set_delay("h4", delay_ms).unwrap();
    cell.set_delay("h5", delay_ms).unwrap();
    sleep(ADAPTATION);
    let mut times = Vec::new();
    for round in 0..rounds(7) {
        cell.wait_settled("h1", &hosts);
        let placer = cell.placer("h1");
        let victim = if placer == "h3" { "h2" } else { "h3" };
        let job = format!("web{round}");
        cell.start_on(victim, &job, "require = ['node!=h4', 'node!=h5']");
        let survivors = cell.others(&[victim]);
        let containers = || survivors.iter().map(|host| cell.containers(host).len()).sum::<usize>();
        let before = containers();

        let crashed = Instant::now();
        cell.crash(victim).unwrap();
        let is_replaced =
            wait::within(Duration::from_secs(90), Duration::from_millis(20), || containers() > before);
        assert!(is_replaced, "the task of {victim} was not replaced: {:?}", cell.tasks("h1", &job));
        times.push(crashed.elapsed());
        println!("the placer {placer} replaced {victim} in {:.2?}", crashed.elapsed());
        cell.boot(victim, None).unwrap();
    }
    times
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn five_nodes_with_slow_disks_keep_their_votes_their_placer_and_all_changes() {
    let cell = Cell::with_namespaces("slow-disks", 5);
    let hosts = cell.hosts().unwrap();
    cell.run("h1", &cell.web_job("web", 5));
    let tasks = cell.wait_running("h1", "web", 5, &hosts);
    let deaths = Events::deaths(&cell);
    let placer_changes = Events::placer_changes(&cell);
    for host in &hosts {
        cell.set_slow_disk(host, 500).unwrap();
    }

    let changes = keep_changing(&cell, &hosts, minutes(2.0));
    let accepted = changes.len();
    let typical = print_median("a change", changes);
    assert!(typical >= Duration::from_millis(500), "changes do not wait for the slow disks");
    placer_changes.assert_none_added(&cell);
    deaths.assert_none_added(&cell);
    assert_eq!(cell.wait_running("h1", "web", 5, &hosts), tasks);

    hosts.iter().for_each(|host| cell.crash(host).unwrap());
    hosts.iter().for_each(|host| cell.boot(host, None).unwrap());
    cell.wait_settled("h1", &hosts);
    cell.wait(&format!("all {accepted} accepted jobs exist after a restart of the cell"), || {
        let jobs = items(cell.json("h1", &["jobs"])?);
        let exists = |name: &String| jobs.iter().any(|job| job["name"] == *name);
        let lost: Vec<String> = (0..accepted).map(change_name).filter(|name| !exists(name)).collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("{lost:?} are missing")) }
    });
}

fn minutes(default: f64) -> Duration {
    Duration::from_secs_f64(60.0 * setting("MINUTES").unwrap_or(default))
}

fn change_name(number: usize) -> String {
    format!("change{number}")
}

/// Submits jobs without tasks through each host in turn, and asserts that all nodes stay voters. Returns how long each
/// submission took.
fn keep_changing(cell: &Cell, through: &[String], duration: Duration) -> Vec<Duration> {
    let until = Instant::now() + duration;
    let mut times = Vec::new();
    for (number, host) in through.iter().cycle().enumerate() {
        let file = cell.web_job(&change_name(number), 0);
        let begun = Instant::now();
        cell.submit(host, &file);
        times.push(begun.elapsed());
        let nodes = cell.nodes(host).unwrap();
        assert!(nodes.iter().all(|node| node["voter"] == true), "a node has lost its vote: {nodes:?}");
        if Instant::now() >= until {
            break;
        }
        sleep(PAUSE_BETWEEN_CHANGES);
    }
    times
}

/// Prints a summary of the measurements and returns their median.
fn print_median(what: &str, mut times: Vec<Duration>) -> Duration {
    times.sort();
    let count = times.len();
    let median = times[count / 2];
    println!(
        "{what}: median {median:.2?}, from {:.2?} to {:.2?}, {count} samples",
        times[0],
        times[count - 1]
    );
    median
}
