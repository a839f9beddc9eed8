//! Measures the time from `covey run --wait` until all tasks are healthy, submitting through each node in
//! turn. Swarm's tasks only have to be running.

use test_vms::Result;

use super::{Cell, HOSTS};
use crate::peers::Swarm;
use crate::report::{Row, Unit};
use crate::samples::Paired;

/// The number of tasks, what is measured, and the goal in seconds.
const SIZES: [(usize, &str, f64); 2] = [
    (1, "from the command to one healthy task in a cell", 0.37),
    (50, "from the command to 50 healthy tasks in a cell", 0.5),
];
/// A round with Swarm takes ten times as long as one with covey, so Swarm takes part only in every third round.
const ROUNDS_PER_SWARM_ROUND: usize = 3;

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let swarm = Swarm::up(HOSTS)?;
    let cell = Cell::up(HOSTS)?;
    cell.spread_image()?;
    let mut rows = Vec::new();
    for (tasks, what, goal) in SIZES {
        let mut times = Paired::default();
        for round in 0..count {
            let through = &cell.hosts[round % cell.hosts.len()];
            let name = format!("s{tasks}-{round}");
            times.covey.push(cell.run(through, &name, tasks)?.as_secs_f64());
            cell.stop(through, &name)?;
            if round % ROUNDS_PER_SWARM_ROUND == 0 {
                times.other.push(swarm.run(through, &name, tasks)?.as_secs_f64());
                swarm.remove(through, &name)?;
            }
        }
        let row = Row::new(what, times.covey.median(), Unit::Seconds);
        rows.push(row.against(&swarm.name, times.other.median()).at_most(goal));
    }
    Ok(rows)
}
