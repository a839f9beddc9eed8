//! `covey upgrade` on five hosts whose tasks serve requests: with good binaries, and with one whose agent crashes at its start.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::binary::{self, Defect};
use test_vms::lab::LabConfig;
use test_vms::steady_load::Outcome;
use test_vms::{Result, scratch};

use super::{Cell, lab_config, timed};
use crate::names::{address, steady_load};
use crate::report::{Series, show, show_at_most, show_check};

const TASKS: usize = 50;
pub(super) const REQUESTS_PER_SECOND: u32 = 500;
/// A lower rate means that the machine is too busy for a valid result.
const MIN_RATE: f64 = 450.0;
const MAX_UPGRADE: Duration = Duration::from_secs(60);
const MAX_BACK_S: f64 = 30.0;

/// `count`: the number of upgrades and downgrades, which alternate.
pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::create(LabConfig { racks: 3, ..lab_config()? }, scratch()?)?;
    let [newer, older, broken] = ["newer", "older", "broken"].map(|name| cell.files.path().join(name));
    binary::variant(&newer, "9.1.0", Defect::None)?;
    binary::variant(&older, "9.0.0", Defect::None)?;
    binary::variant(&broken, "9.2.0", Defect::Crashes)?;
    cell.run("h1", "web", TASKS)?;
    let before = runs(&cell)?;
    let load = steady_load(&cell, "h1", &[address(&cell, "web")?], REQUESTS_PER_SECOND)?;
    let mut times = Series::new("covey upgrade");
    for path in [&newer, &older].into_iter().cycle().take(count) {
        times.push(timed(cell.exec("h1", "covey")?.arg("upgrade").arg(path))?);
    }
    let mut met = show(&[times], MAX_UPGRADE);
    println!("  k3s, Nomad: by hand, node by node");
    met &= crashes(&cell, &broken)?;
    let (load, after) = (load.stop(), runs(&cell)?);
    let restarted = before.iter().filter(|run| !after.contains(run)).count();
    met &= show_check("no container restarted", restarted == 0, &format!("{restarted} of {}", before.len()));
    Ok(met & show_lost(&load))
}

pub(super) fn show_lost(load: &Outcome) -> bool {
    let (lost, rate) = (load.failed.len(), load.per_second);
    let detail = format!("{lost} of {} lost, {rate:.0} a second {}", load.requests, load.first_failure());
    show_check("no request lost", lost == 0 && rate >= MIN_RATE, &detail)
}

/// What changes when a task is restarted or moved.
pub(super) fn runs(cell: &Cell) -> Result<Vec<[Value; 3]>> {
    let run = |task: &Value| ["pid", "generation", "restarts"].map(|key| task[key].clone());
    Ok(cell.tasks("h1", "web")?.iter().map(run).collect())
}

/// The command returns when the node reports to the placer again, with its previous binary.
fn crashes(cell: &Cell, broken: &Path) -> Result<bool> {
    let begun = Instant::now();
    let failure = timed(cell.exec("h1", "covey")?.arg("upgrade").arg(broken)).err();
    let took = begun.elapsed().as_secs_f64();
    let is_back = failure.is_some_and(|why| why.to_string().contains("the previous one runs again"));
    let had_it = |host: &&String| {
        fs::read_to_string(cell.dir(host).join("agent.log")).is_ok_and(|log| log.contains("agent/redb"))
    };
    let nodes = cell.hosts.iter().filter(had_it).count();
    let detail = format!("nodes that had it: {nodes}; back by itself: {is_back}");
    Ok(show_check("a crash reaches one node", nodes == 1 && is_back, &detail)
        & show_at_most("until that node is back", took, MAX_BACK_S, "s"))
}
