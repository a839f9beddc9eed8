//! Time from the power loss of the placer until another node accepts a job.

use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::wait::until;

use super::{Cell, HOSTS, TIMEOUT, timed};
use crate::peers::Swarm;
use crate::report::{Row, Unit};
use crate::samples::Samples;

const MAX_MEDIAN_SECONDS: f64 = 0.7;
const MAX_WORST_SECONDS: f64 = 1.5;

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let cell = Cell::up(HOSTS)?;
    cell.run("h1", "first", 1)?;
    let mut times = Samples::default();
    for round in 0..count {
        let placer = cell.placer("h1")?;
        let others = cell.others(&placer);
        let through = others[round % others.len()];
        let job = cell.job(&format!("p{round}"), 1)?;
        cell.crash(&placer)?;
        let begun = Instant::now();
        until("a job is accepted", TIMEOUT, Duration::ZERO, || {
            Ok(timed(cell.exec(through, "covey")?.arg("run").arg(&job)).map_err(String::from))
        })?;
        times.push(begun.elapsed().as_secs_f64());
        cell.boot(&placer, None)?;
        cell.wait_whole()?;
    }
    drop(cell);

    // Swarm is measured only once, because it is slow and its timers determine the result.
    let swarm = Swarm::up(HOSTS)?;
    let leader = swarm.leader()?;
    let swarm_time = swarm.crash_leader(&leader, swarm.others(&leader)[0], "next")?;

    let what = "from the loss of the leader to the next accepted job";
    Ok(vec![
        Row::new(what, times.median(), Unit::Seconds)
            .against(&swarm.name, swarm_time.as_secs_f64())
            .at_most(MAX_MEDIAN_SECONDS),
        Row::new(format!("{what}, worst"), times.max(), Unit::Seconds).at_most(MAX_WORST_SECONDS),
    ])
}
