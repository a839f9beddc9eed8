//! Time from `covey run --wait` to the running container, with the image present, compared with the equivalent commands
//! of the peers.

use std::process::Command;
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::node::Node;

use crate::many::server_job;
use crate::peers::{Docker, Runtime, available, run_silent};
use crate::report::{Series, show};

const GOAL: Duration = Duration::from_millis(15);
/// Docker's known result on this kind of machine, for where it cannot be measured.
const DOCKER_MS: u64 = 127;

pub(crate) fn run(count: usize) -> Result<bool> {
    let node = Node::start()?;
    let docker = Docker::start();
    let runtimes = ["crun", "runc"].map(|program| available(program, Runtime::new(program, node.scratch())));
    let runtimes: Vec<Runtime> = runtimes.into_iter().flatten().collect();
    let mut all = vec![Series::new("covey run --wait")];
    match &docker {
        Ok(docker) => all.push(Series::new(format!("{} run -d", docker.name))),
        Err(why) => println!("  docker: not measured here ({why}); known result: {DOCKER_MS} ms"),
    }
    all.extend(runtimes.iter().map(|runtime| Series::new(format!("{} run -d", runtime.name))));

    for round in 0..count {
        let name = format!("s{round}");
        let mut takes = vec![covey(&node, &name)?];
        if let Ok(docker) = &docker {
            takes.push(timed(&mut docker.run(&name))?);
            docker.remove(&name)?;
        }
        for runtime in &runtimes {
            takes.push(timed(&mut runtime.run(&name)?)?);
            runtime.delete(&name)?;
        }
        all.iter_mut().zip(takes).for_each(|(series, took)| series.push(took));
    }
    println!("  (all: host network; new pid, mount, ipc and uts namespaces; memory and CPU limits;");
    println!("   crun and runc only: no daemon, no image, no user namespace, no seccomp)");
    Ok(show(&all, GOAL))
}

fn covey(node: &Node, name: &str) -> Result<Duration> {
    let file = node.job_file(name, &server_job(name, None))?.display().to_string();
    let took = timed(&mut node.covey(&["run", &file, "--wait"]))?;
    node.stop(name)?;
    Ok(took)
}

/// Runs a command that must succeed; returns its duration.
fn timed(command: &mut Command) -> Result<Duration> {
    let begun = Instant::now();
    run_silent(command)?;
    Ok(begun.elapsed())
}
