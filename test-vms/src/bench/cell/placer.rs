//! Time from the power loss of the placer until another node accepts a job.

use std::time::{Duration, Instant};

use test_vms::{Error, Result};

use super::{Cell, SWARM_CRASHES, TIMEOUT, swarm, swarm_series, timed};
use crate::report::{Series, show_with_worst};

/// Median and worst.
const GOALS: [Duration; 2] = [Duration::from_millis(700), Duration::from_millis(1500)];
const SWARM_RESULT: Duration = Duration::from_secs(22);

pub(crate) fn run(count: usize) -> Result<bool> {
    let (cell, _) = Cell::up()?;
    let mut swarm = swarm();
    cell.run("h1", "first", 1)?;
    let mut series = Series::new("covey run");
    let mut docker = swarm_series(swarm.as_ref(), SWARM_RESULT);
    let mut refused = 0;
    for round in 0..count {
        let placer = cell.placer("h1")?;
        let others = cell.others(&placer);
        let through = others[round % others.len()];
        let job = cell.job(&format!("p{round}"), 1)?;
        cell.crash(&placer)?;
        let begun = Instant::now();
        loop {
            let mut covey = cell.exec(through, "covey")?;
            match timed(covey.arg("run").arg(&job)) {
                Ok(_) => break,
                Err(why) if begun.elapsed() > TIMEOUT => {
                    return Err(Error::Missing(format!("no job was accepted within a minute: {why}")));
                }
                Err(_) => refused += 1,
            }
        }
        series.push(begun.elapsed());
        cell.boot(&placer, None)?;
        cell.wait_whole()?;

        if let Some(swarm) = swarm.as_mut().filter(|_| round < SWARM_CRASHES) {
            let leader = swarm.leader()?;
            let others = swarm.others(&leader);
            let through = others[round % others.len()];
            docker.push(swarm.crash_leader(&leader, through, &format!("p{round}"))?);
            swarm.restore_host(&leader)?;
        }
    }
    println!("  ({refused} requests were refused before; 0 means that no retry was needed)");
    Ok(show_with_worst(&[series, docker], GOALS))
}
