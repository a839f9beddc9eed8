//! A production service whose CPU limit is one core. Each request takes about one millisecond of CPU time.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde_json::Value;
use test_vms::node::{Node, NodeOptions};
use test_vms::{Error, Result};

use crate::http_load::{HttpRequest, LoadResult, closed_loop, poisson};
use crate::random::Random;
use crate::{affinity, band};

/// The load of the service, as a share of its core.
const LOAD_SHARE: f64 = 0.3;

/// A node that reports two CPUs, although its tasks share one core: the limits of the service and of other tasks fit
/// without overcommit.
pub(crate) fn without_overcommit() -> NodeOptions {
    NodeOptions {
        config: "capacity = { cpu = 2 }\nestimate = { preset = \"off\" }\n".to_owned(),
        ..NodeOptions::default()
    }
}

/// A node with one CPU and estimates that adapt quickly, so that the benchmark does not take hours.
pub(crate) fn with_overcommit() -> NodeOptions {
    let estimate = "{ preset = \"aggressive\", hold = \"10s\", horizon = \"600s\" }";
    NodeOptions {
        config: format!("capacity = {{ cpu = 1 }}\nestimate = {estimate}\n"),
        ..NodeOptions::default()
    }
}

/// A service on the measured core, and its clients.
pub(crate) struct Service {
    pub(crate) request: HttpRequest,
    pub(crate) per_second: f64,
    random: Random,
}

impl Service {
    /// Starts the service and measures how many requests a second cause the desired load.
    pub(crate) fn start(node: &Node, memory: &str) -> Result<Self> {
        let mut service = Self::start_with_load(node, memory, 0.0)?;
        let request = &service.request;
        let (before, length) = (band::cpu_time(node, "production")?, Duration::from_secs(2));
        let answered = closed_loop(request, 1, length)?;
        let used = band::cpu_time(node, "production")?.saturating_sub(before);
        let requests = answered.per_second * length.as_secs_f64();
        if requests < 100.0 {
            return Err(Error::Missing(format!("the service answered {requests} requests in {length:?}")));
        }
        service.per_second = LOAD_SHARE * requests / used.as_secs_f64();
        Ok(service)
    }

    /// Pins the agent, and starts the service, whose load is known.
    pub(crate) fn start_with_load(node: &Node, memory: &str, per_second: f64) -> Result<Self> {
        affinity::pin_agent(node)?;
        node.run("service", &job("service", "production", 1, "1", memory))?;
        affinity::pin_tasks(node)?;
        let request =
            HttpRequest { at: address(&running_task(node, "service")?)?, path: "/work?us=1000".to_owned() };
        Ok(Self { request, per_second, random: Random(0x5eed) })
    }

    /// The number of requests a second that use this share of a core.
    pub(crate) fn rate_for_share(&self, share: f64) -> f64 {
        self.per_second * share / LOAD_SHARE
    }

    /// Applies the normal load for a while.
    pub(crate) fn load(&mut self, length: Duration) -> Result<LoadResult> {
        poisson(&self.request, |_| self.per_second, length, &mut self.random)
    }

    /// Applies maximum load for a while.
    pub(crate) fn max_load(&self, length: Duration) -> Result<LoadResult> {
        closed_loop(&self.request, 8, length)
    }
}

/// A job of `count` `hello` servers.
pub(crate) fn job(name: &str, band: &str, count: usize, cpu: &str, memory: &str) -> String {
    format!(
        "name = \"{name}\"\nband = \"{band}\"\ncount = {count}\n[task]\nimage = \"hello:1\"\nsettle = \"0s\"\ncpu = \"{cpu}\"\n\
         memory = \"{memory}\"\nports = [\"http\"]\ncommand = [\"/hello\", \"--listen\", \":${{PORT_http}}\"]\n\
         grace = \"1s\"\npids = 256\n"
    )
}

/// The running tasks of a job.
pub(crate) fn running_tasks(node: &Node, job: &str) -> Result<Vec<Value>> {
    let mut tasks = node.items(&["tasks", job])?;
    tasks.retain(|task| task["state"] == "running");
    Ok(tasks)
}

pub(crate) fn running_task(node: &Node, job: &str) -> Result<Value> {
    running_tasks(node, job)?.pop().ok_or_else(|| Error::Missing(format!("no task of {job} runs")))
}

/// The address at which a task listens.
pub(crate) fn address(task: &Value) -> Result<SocketAddr> {
    let port = task["ports"]["http"].as_u64().and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or_else(|| Error::Missing(format!("a task without a port: {task}")))?;
    Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}

/// The number of restarts of all tasks of a job.
pub(crate) fn restarts(node: &Node, job: &str) -> Result<u64> {
    let tasks = node.items(&["tasks", job])?;
    Ok(tasks.iter().filter_map(|task| task["restarts"].as_u64()).sum())
}

/// Sends one request to a task, and waits for the response.
pub(crate) fn get(task: &Value, path: &str) -> Result<()> {
    HttpRequest { at: address(task)?, path: path.to_owned() }.send_once()
}

/// Makes a task use as much CPU as it can get.
pub(crate) fn burn(task: &Value) -> Result<()> {
    get(task, "/burn?cpu=1&seconds=86400")
}
