//! Time from a Compose file until all its services are healthy: covey on three hosts, and Docker Compose on one.

use test_vms::Result;

use super::{Cell, timed, wait};
use crate::measure::samples::Paired;
use crate::peers::{ComposeHost, output, upstream_version};
use crate::report::{Row, Unit};

/// A stack with three levels of dependencies. The health check interval is short because Docker waits one
/// interval before its first check.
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

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let engine = ComposeHost::up()?;
    let version = output(engine.compose()?.args(["version", "--short"]))?;
    let cell = Cell::up(3)?;
    let file = cell.file("compose.yaml", FILE)?.display().to_string();
    let mut times = Paired::default();
    for round in 0..=count {
        let covey = timed(cell.exec("h1", "covey")?.args(["run", &file, "--wait", "--timeout", "1m"]))?;
        remove_stack(&cell, "shop")?;
        let docker = timed(engine.compose()?.args(["-f", &file, "up", "--wait"]))?;
        output(engine.compose()?.args(["-f", &file, "down"]))?;
        // The first round is not counted, because it brings the images to the hosts and creates the volumes.
        if round > 0 {
            times.covey.push(covey.as_secs_f64());
            times.other.push(docker.as_secs_f64());
        }
    }
    let row = Row::new("from a Compose file to four healthy services", times.covey.median(), Unit::Seconds);
    let peer = format!("Docker Compose {}", upstream_version(&version));
    Ok(vec![row.against(&peer, times.other.median()).ratio_at_most(1.0).headline("Start a Compose file")])
}

/// Removes a stack, and waits until no node has a task.
pub(super) fn remove_stack(cell: &Cell, stack: &str) -> Result<()> {
    cell.covey("h1", &["stack", "rm", stack])?;
    wait("all tasks have ended", || {
        let nodes = cell.nodes("h1")?;
        if nodes.iter().all(|node| node["tasks"] == 0) { Ok(()) } else { Err(format!("{nodes:?}")) }
    })
}
