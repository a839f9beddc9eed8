//! Time from `covey run --wait` until all tasks are running and healthy, through one node after another.

use std::time::Duration;

use test_vms::Result;

use super::{Cell, HOSTS, swarm, swarm_series};
use crate::report::{Series, show};

/// Number of tasks, goal, and the known result of Docker Swarm on five hosts.
const SIZES: [(usize, Duration, Duration); 2] = [
    (1, Duration::from_millis(370), Duration::from_millis(370)),
    (50, Duration::from_millis(500), Duration::from_secs(3)),
];

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let swarm = swarm();
    cell.spread_image()?;
    let mut takes = SIZES.map(|(tasks, _, known)| {
        [Series::new(format!("covey run --wait, {tasks}")), swarm_series(swarm.as_ref(), known)]
    });
    for round in 0..count {
        for ((tasks, ..), [covey, docker]) in SIZES.iter().zip(&mut takes) {
            let through = format!("h{}", round % HOSTS as usize + 1);
            let name = format!("s{tasks}-{round}");
            covey.push(cell.run(&through, &name, *tasks)?);
            cell.stop(&through, &name)?;
            if let Some(swarm) = &swarm {
                docker.push(swarm.run(&through, &name, *tasks)?);
                swarm.remove(&through, &name)?;
            }
        }
    }
    println!("  (covey also waits until the tasks are healthy)");
    Ok(SIZES.iter().zip(&takes).fold(true, |met, ((_, goal, _), series)| met & show(series, *goal)))
}
