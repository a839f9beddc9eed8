//! Duration of `covey-lab up --hosts 5`, as a new user sees it.

use std::time::Duration;

use test_vms::Result;

use super::Cell;
use crate::report::{Series, millis, show};

const MAX_ALIVE: Duration = Duration::from_secs(2);
const MAX_SETTLED: Duration = Duration::from_secs(10);

pub(crate) fn run(count: usize) -> Result<bool> {
    let mut alive = Series::new("all alive, a placer leads");
    let mut settled = Series::new("voters settled");
    let mut hosts = Series::new("hosts only");
    for _ in 0..count {
        let (_cell, times) = Cell::up()?;
        hosts.push(times.hosts);
        alive.push(times.hosts + times.alive);
        settled.push(times.hosts + times.settled);
    }
    println!("  (including the creation of the hosts: {})", millis(hosts.median()));
    Ok(show(&[alive], MAX_ALIVE) & show(&[settled], MAX_SETTLED))
}
