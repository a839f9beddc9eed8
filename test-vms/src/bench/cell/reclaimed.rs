//! Overcommit on five nodes: services with periodic load far below their limits, and more batch tasks than fit by their
//! limits. Measures which share of all work ran in reclaimed resources, and the latency of the services.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use test_vms::jobs::{items, local_address};
use test_vms::random::Random;
use test_vms::threads::joined;
use test_vms::{Error, Result};

use super::{Cell, HOSTS, lab_config, wait};
use crate::measure::affinity;
use crate::measure::http_load::{HttpRequest, poisson};
use crate::measure::samples::Samples;
use crate::measure::service::job;
use crate::peers::output;
use crate::report::{Row, Unit};

/// The argument that makes `covey-bench` act as the clients of a service; its address and the number of seconds follow.
pub(crate) const CLIENTS_FLAG: &str = "--users-of";
const REQUESTS_PER_SECOND: f64 = 10.0;

/// The CPU capacity of each node in thousandths: a fifth of the core that all tasks share (see [`affinity`]).
const CPU_MILLI: u64 = 200;
const MEMORY_BYTES: u64 = 1 << 30;
const CONFIG: &str =
    "capacity = { cpu = 0.2 }\nestimate = { preset = \"normal\", hold = \"10s\", horizon = \"600s\" }\n";
/// How much each service allocates, out of its limit of 800 MiB.
const SERVICE_MIB: u64 = 160;
/// How much each batch task allocates, out of its limit of 96 MiB.
const BATCH_MIB: u64 = 80;
/// More batch tasks than can ever run.
const BATCH_TASKS: usize = 60;
/// The load of a service varies between 0.013 and 0.053 CPUs with this period.
const PERIOD: Duration = Duration::from_secs(100);

const MIN_RECLAIMED_PERCENT: f64 = 30.0;
/// Maximum p99 latency of the services, relative to the services alone.
const MAX_P99_RATIO: f64 = 1.5;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The services run alone for one period of their load, and then beside batch tasks for `count` periods.
pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let mut config = lab_config(HOSTS)?;
    config.limits.memory_bytes = MEMORY_BYTES;
    let cell = Cell::configured(config, CONFIG)?;
    cell.production_first()?;
    affinity::pin_hosts(&cell)?;
    // Each host gets one service, whose limits are nearly the whole node.
    cell.submit("h1", "web.toml", &job("web", "production", HOSTS as usize, "170m", "800MiB"), &[])?;
    let services = running_services(&cell)?;
    for task in &services {
        http_get(&cell, task, &format!("/alloc?mib={SERVICE_MIB}"))?;
        http_get(
            &cell,
            task,
            &format!("/wave?low=0.013&high=0.053&period={}&seconds=86400", PERIOD.as_secs()),
        )?;
    }
    let alone = run_clients(&cell, &services, PERIOD)?;

    cell.submit("h1", "crunch.toml", &job("crunch", "batch", BATCH_TASKS, "20m", "96MiB"), &[])?;
    let length = PERIOD * count as u32;
    let mut cpu = Work::new("cpu_milli", CPU_MILLI);
    let mut memory = Work::new("memory_bytes", MEMORY_BYTES);
    let beside = thread::scope(|scope| {
        let cell = &cell;
        let clients = scope.spawn(|| run_clients(cell, &services, length));
        let begun = Instant::now();
        let mut loaded = BTreeSet::new();
        while begun.elapsed() < length {
            let mut tasks = items(cell.json("h1", &["tasks"])?);
            tasks.retain(|task| task["state"] == "running");
            for task in tasks.iter().filter(|task| task["job"] == "crunch") {
                if loaded.insert(task["pid"].as_u64()) {
                    let task = task.clone();
                    // Errors are ignored: the task may have been evicted.
                    scope.spawn(move || {
                        http_get(cell, &task, &format!("/alloc?mib={BATCH_MIB}"))?;
                        http_get(cell, &task, "/burn?cpu=1&seconds=86400")
                    });
                }
            }
            cpu.add(&tasks);
            memory.add(&tasks);
            sleep(SAMPLE_INTERVAL);
        }
        joined(clients.join())
    })?;

    let after = running_services(&cell)?;
    let restarted = services.iter().filter(|old| after.iter().all(|new| new["pid"] != old["pid"])).count();
    let failed: usize = alone.iter().chain(&beside).map(|result| result.failed).sum();
    let p99 =
        |results: &[ClientResult]| results.iter().map(|result| result.p99_ms).collect::<Samples>().median();
    Ok(vec![
        Row::new("share of all work that runs in reclaimed CPU", cpu.reclaimed_percent(), Unit::Percent)
            .at_least(MIN_RECLAIMED_PERCENT)
            .headline("Work done in reclaimed CPU"),
        Row::new(
            "share of all work that runs in reclaimed memory",
            memory.reclaimed_percent(),
            Unit::Percent,
        )
        .at_least(MIN_RECLAIMED_PERCENT),
        Row::new("p99 of the services beside that work", p99(&beside), Unit::Milliseconds)
            .against("the services alone", p99(&alone))
            .ratio_at_most(MAX_P99_RATIO),
        Row::expect_none("failed requests and restarts of the services", failed + restarted),
    ])
}

/// The usage of one resource, summed over all samples.
struct Work {
    /// The name of the resource in the fields `limit` and `usage` of a task.
    resource: &'static str,
    node_capacity: f64,
    all: f64,
    reclaimed: f64,
}

/// One resource of one node, in one sample.
#[derive(Default)]
struct NodeSums {
    service_limits: f64,
    batch_limits: f64,
    batch_usage: f64,
}

impl Work {
    fn new(resource: &'static str, node_capacity: u64) -> Self {
        Self { resource, node_capacity: node_capacity as f64, all: 0.0, reclaimed: 0.0 }
    }

    /// Adds a sample of the running tasks. The usage of batch tasks counts as reclaimed to the extent that their limits exceed
    /// what the limits of the services leave.
    fn add(&mut self, tasks: &[Value]) {
        let mut nodes: BTreeMap<&str, NodeSums> = BTreeMap::new();
        for task in tasks {
            let limit = task["limit"][self.resource].as_f64().unwrap_or_default();
            let usage = task["usage"][self.resource].as_f64().unwrap_or_default();
            let sums = nodes.entry(node_of(task)).or_default();
            self.all += usage;
            if task["job"] == "crunch" {
                sums.batch_limits += limit;
                sums.batch_usage += usage;
            } else {
                sums.service_limits += limit;
            }
        }
        for sums in nodes.values().filter(|sums| sums.batch_limits > 0.0) {
            let unreserved = (self.node_capacity - sums.service_limits).max(0.0);
            let beyond = (sums.batch_limits - unreserved).max(0.0);
            self.reclaimed += sums.batch_usage * beyond / sums.batch_limits;
        }
    }

    fn reclaimed_percent(&self) -> f64 {
        100.0 * self.reclaimed / self.all
    }
}

fn running_services(cell: &Cell) -> Result<Vec<Value>> {
    wait("all services run", || {
        let mut tasks = cell.tasks("h1", "web")?;
        tasks.retain(|task| task["state"] == "running");
        if tasks.len() == HOSTS as usize { Ok(tasks) } else { Err(format!("{} run", tasks.len())) }
    })
}

fn node_of(task: &Value) -> &str {
    task["node"].as_str().unwrap_or_default()
}

fn http_get(cell: &Cell, task: &Value, path: &str) -> Result<()> {
    let mut curl = cell.exec(node_of(task), "curl")?;
    curl.args(["-sS", "--noproxy", "*", "--max-time", "10"]);
    curl.args(["--retry", "20", "--retry-delay", "1", "--retry-connrefused"]);
    output(curl.arg(format!("http://{}{path}", local_address(task)?))).map(drop)
}

/// What the clients of one service have seen.
#[derive(Deserialize, Serialize)]
struct ClientResult {
    p99_ms: f64,
    failed: usize,
}

/// Runs clients beside each service. They use the host's network, but not its CPU and memory, so they are not part of its load.
fn run_clients(cell: &Cell, services: &[Value], length: Duration) -> Result<Vec<ClientResult>> {
    let this_program = std::env::current_exe().map_err(Error::context("find the path of this program"))?;
    let start = |task: &Value| -> Result<Child> {
        let mut clients = cell.exec_unlimited(node_of(task), &this_program.display().to_string())?;
        clients.args([CLIENTS_FLAG, &local_address(task)?.to_string(), &length.as_secs().to_string()]);
        clients.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(Error::file("run", &this_program))
    };
    let finish = |clients: Child| {
        let output =
            clients.wait_with_output().map_err(Error::context("wait for the clients of a service"))?;
        serde_json::from_slice(&output.stdout).map_err(Error::context("parse the result of the clients"))
    };
    let started: Vec<Child> = services.iter().map(start).collect::<Result<_>>()?;
    started.into_iter().map(finish).collect()
}

/// Runs as the client process, and prints a `ClientResult` as JSON.
pub(crate) fn client(address: &str, seconds: &str) -> Result<()> {
    let at = address.parse().map_err(Error::context("parse the address"))?;
    let length = Duration::from_secs(seconds.parse().map_err(Error::context("parse the duration"))?);
    let request = HttpRequest { at, path: "/work?us=1000".to_owned() };
    // Each service has its own seed, so that the clients of different services do not send at the same times.
    let mut random = Random(0x5eed ^ u64::from(std::process::id()));
    let answered = poisson(&request, REQUESTS_PER_SECOND, length, &mut random)?;
    answered.failed.iter().for_each(|why| eprintln!("  a request to {address} failed {why}"));
    let result = ClientResult { p99_ms: answered.p99_ms(), failed: answered.failed.len() };
    println!("{}", serde_json::to_string(&result).map_err(Error::context("print the result"))?);
    Ok(())
}
