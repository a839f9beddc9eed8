//! Requests to a job's name while its tasks are replaced many times.

mod nginx;

use std::time::Duration;

use test_vms::steady_load::{Connections, SteadyLoad};

use super::{assert_nothing_lost, rounds};
use crate::scenarios::fixture::Cell;
use nginx::Nginx;

/// The rate of each kind of client.
const REQUESTS_PER_SECOND: u32 = 500;
const REPLACEMENTS_PER_DRAIN: usize = 5;
/// The longest pause for the clients of a job with one task. The kernel repeats a SYN after 1 s.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A short watch only makes the updates follow each other faster.
const SHORT_WATCH: &str = "update.watch = '1s'";

/// The clients open a connection for each request, keep their connections, or go through nginx.
#[test]
#[ignore = "slow: run by make long"]
fn rolling_replacements_and_drains_cost_no_request() {
    let cell = Cell::new("long-names", 5);
    let keys = format!("count = 3\n{SHORT_WATCH}");
    cell.release("web", &keys, 0);
    let web = cell.http_address("web");
    let (_nginx, proxy) = Nginx::start(&cell, "h3", web).unwrap();
    cell.wait("nginx listens", || {
        let connect = format!(": </dev/tcp/{}/{}", proxy.ip(), proxy.port());
        let output = cell.exec("h3", "bash")?.args(["-c", &connect]).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    let loads = [
        cell.clients("h1", &[web], REQUESTS_PER_SECOND, Connections::New),
        cell.clients("h2", &[web], REQUESTS_PER_SECOND, Connections::Kept),
        cell.clients("h3", &[proxy], REQUESTS_PER_SECOND, Connections::New),
    ];
    for version in 1..=rounds(30) {
        cell.release("web", &keys, version);
        if version % REPLACEMENTS_PER_DRAIN == 0 {
            let node = &cell.tasks("h1", "web").unwrap()[0].node;
            cell.covey("h1", &["drain", node]).unwrap();
            cell.covey("h1", &["undrain", node]).unwrap();
        }
    }
    for load in loads.map(SteadyLoad::stop) {
        assert_nothing_lost(&load, REQUESTS_PER_SECOND);
    }
}

/// The two tasks are spread, so the clients reach at least one of them through the mesh.
#[test]
#[ignore = "slow: run by make long"]
fn a_hundred_updates_in_a_row_cost_no_request() {
    let cell = Cell::new("long-names-updates", 3);
    let keys = "count = 2\nupdate.watch = '0s'";
    cell.release("web", keys, 0);
    let load = cell.clients("h1", &[cell.http_address("web")], REQUESTS_PER_SECOND, Connections::New);
    for version in 1..=rounds(100) {
        cell.release("web", keys, version);
    }
    assert_nothing_lost(&load.stop(), REQUESTS_PER_SECOND);
}

#[test]
#[ignore = "slow: run by make long"]
fn the_clients_of_a_single_task_wait_briefly_for_its_replacement() {
    let cell = Cell::new("long-names-single", 5);
    cell.release("one", SHORT_WATCH, 0);
    let load = cell.clients("h1", &[cell.http_address("one")], REQUESTS_PER_SECOND, Connections::New);
    for version in 1..=rounds(10) {
        cell.release("one", SHORT_WATCH, version);
    }
    let load = load.stop();
    assert!(load.failed.is_empty() && load.requests > 0, "{load:?}");
    assert!(load.slowest <= MAX_PAUSE, "{load:?}");
}
