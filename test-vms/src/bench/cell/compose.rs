//! Compose files: how soon one is healthy, beside `docker-compose`; and whether published ones run.

mod published;

use test_vms::lab::LabConfig;
use test_vms::{Result, scratch};

use super::{Cell, lab_config, timed, wait};
use crate::peers::{Swarm, output};
use crate::report::{Series, show_ratio};

/// Three levels of dependencies. The short interval is for Docker, whose first check comes after it.
const FILE: &str = r#"
name: shop
x-hello: &hello
  image: hello:1
  command: --listen :8000
  expose: [8000]
  cpus: 1
  mem_limit: 128m
  healthcheck: { test: [CMD, /hello, --exit-after, "1"], interval: 100ms }
services:
  db: { <<: *hello, volumes: ["data:/data"] }
  cache: *hello
  api: { <<: *hello, depends_on: { db: { condition: service_healthy }, cache: { condition: service_started } } }
  web: { <<: *hello, ports: ["8080:8000"], depends_on: { api: { condition: service_healthy } } }
volumes: { data: }
"#;

pub(crate) fn run(count: usize) -> Result<bool> {
    let mut config = LabConfig { hosts: 3, ..lab_config()? };
    // For the images of the published files.
    config.limits.disk_bytes = 8 << 30;
    let (cell, _) = Cell::create(config, scratch()?)?;
    Ok(beside_docker(&cell, count)? & published::run(&cell)?)
}

fn beside_docker(cell: &Cell, count: usize) -> Result<bool> {
    let file = cell.file("compose.yaml", FILE)?.display().to_string();
    let engine = Swarm::engines(1)?;
    let version = output(engine.compose()?.args(["version", "--short"]))?;
    let peer = format!("docker-compose {} with {}", version.trim(), engine.name.replace(" swarm", ""));
    let mut series = [Series::new("covey"), Series::new(peer)];
    // The first round is not counted: in it the images reach the hosts, and the volumes are made.
    for round in 0..=count {
        let own = timed(cell.exec("h1", "covey")?.args(["run", &file, "--wait", "--timeout", "1m"]))?;
        remove(cell, "shop")?;
        let theirs = timed(engine.compose()?.args(["-f", &file, "up", "--wait"]))?;
        output(engine.compose()?.args(["-f", &file, "down"]))?;
        series
            .iter_mut()
            .zip([own, theirs])
            .filter(|_| round > 0)
            .for_each(|(series, time)| series.push(time));
    }
    Ok(show_ratio(&series, 1.0))
}

/// Removes a stack, and waits until no node has a task.
fn remove(cell: &Cell, stack: &str) -> Result<()> {
    cell.covey("h1", &["stack", "rm", stack])?;
    wait("all tasks have ended", || {
        let nodes = cell.nodes("h1")?;
        if nodes.iter().all(|node| node["tasks"] == 0) { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
}
