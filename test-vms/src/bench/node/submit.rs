//! Time from `covey run --wait` to the running container, with the image present, beside `docker run -d` and `crun run -d`.
//!
//! All containers have the host's network, new pid, mount, ipc and uts namespaces, and limits for memory and CPU. crun does less
//! than the others: it has no daemon, no image, no user namespace and no seccomp filter. The like-for-like comparison with
//! crun is the last row, which measures covey's runtime without the agent.

use std::env;
use std::process::Command;
use std::time::Instant;

use test_vms::jobs::{SMALL_LIMITS, server_job};
use test_vms::node::Node;
use test_vms::{Result, binary, scratch};

use crate::measure::examples::Figures;
use crate::measure::samples::Samples;
use crate::peers::{Crun, Docker, run_silent};
use crate::report::{Row, Unit, millis};

const MAX_MS: f64 = 15.0;
const MAX_COMMAND_RATIO_TO_CRUN: f64 = 1.2;
const MAX_RUNTIME_RATIO_TO_CRUN: f64 = 1.0;
/// If this environment variable is set, only `covey run --wait` and `crun run -d` are compared, which is much quicker.
const ONLY_CRUN_VARIABLE: &str = "COVEY_BENCH_ONLY_CRUN";

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let node = Node::start()?;
    let docker = env::var_os(ONLY_CRUN_VARIABLE).is_none().then(Docker::start).transpose()?;
    let crun = Crun::new(node.scratch())?;
    let mut covey_times = Samples::default();
    let mut docker_times = Samples::default();
    let mut crun_times = Samples::default();
    for round in 0..count {
        let name = format!("s{round}");
        let job = server_job(&name, None) + SMALL_LIMITS + "network = 'host'\n";
        let file = node.job_file(&name, &job)?.display().to_string();
        covey_times.push(timed_ms(&mut node.covey(&["run", &file, "--wait"]))?);
        node.stop(&name)?;
        if let Some(docker) = &docker {
            docker_times.push(timed_ms(&mut docker.run(&name))?);
            docker.remove(&name)?;
        }
        crun_times.push(timed_ms(&mut crun.run(&name)?)?);
        crun.delete(&name)?;
    }
    let row =
        || Row::new("from the command to a running container", covey_times.median(), Unit::Milliseconds);
    let against_crun = row()
        .against(&crun.name, crun_times.median())
        .ratio_at_most(MAX_COMMAND_RATIO_TO_CRUN)
        .headline("Start a task on one node");
    let Some(docker) = docker else { return Ok(vec![against_crun]) };
    Ok(vec![
        row().against(&docker.name, docker_times.median()).at_most(MAX_MS),
        against_crun,
        start_and_end(&crun, count)?,
    ])
}

fn start_and_end(crun: &Crun, count: usize) -> Result<Row> {
    let files = scratch()?;
    let covey = binary::covey()?.display().to_string();
    let dir = files.path().display().to_string();
    let figures = Figures::of("cycles", &[&covey, &dir, &count.to_string()])?;
    let what = "a container's start and end, with the host's network";
    Ok(Row::new(what, figures.get("covey_ms"), Unit::Milliseconds)
        .against(&crun.name, figures.get("crun_ms"))
        .ratio_at_most(MAX_RUNTIME_RATIO_TO_CRUN)
        .note("covey's runtime forks from a running server, while crun is executed for each container. Only covey mounts an overlay and keeps logs."))
}

/// Runs a command that must succeed, and returns its duration in milliseconds.
fn timed_ms(command: &mut Command) -> Result<f64> {
    let begun = Instant::now();
    run_silent(command)?;
    Ok(millis(begun.elapsed()))
}
