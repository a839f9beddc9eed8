//! Overcommit on five nodes: services with periodic load far below their limits, and more batch tasks than fit by their
//! limits. Measures which share of all work ran in reclaimed resources, and the latency of the services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde_json::Value;
use test_vms::threads::joined;
use test_vms::{Error, Result};

use super::{Cell, HOSTS, items, wait};
use crate::affinity;
use crate::http_load::{HttpRequest, poisson};
use crate::paired_samples::quantile;
use crate::random::Random;
use crate::report::{show_at_least, show_at_most, show_check, show_none};

/// The argument that makes `covey-bench` act as the clients of a service; its address and the number of seconds follow.
pub(crate) const CLIENTS_FLAG: &str = "--users-of";
const REQUESTS_PER_SECOND: f64 = 10.0;

/// The CPU capacity of each node in thousandths: a fifth of the core that all tasks share (see [`affinity`]).
const CPU_MILLI: u64 = 200;
const MEMORY_BYTES: u64 = 1 << 30;
const CONFIG: &str =
    "capacity = { cpu = 0.2 }\nestimate = { preset = \"normal\", hold = \"10s\", horizon = \"600s\" }\n";
/// CPU limit, memory limit, and allocated MiB of each service. There is one on each host, and its limits are nearly the
/// whole node.
const SERVICE: (&str, &str, u64) = ("170m", "800MiB", 160);
/// The load of a service: between 0.013 and 0.053 CPUs, with a period of 100 seconds.
const LOAD_PATH: &str = "/wave?low=0.013&high=0.053&period=100&seconds=86400";
/// CPU limit, memory limit, allocated MiB and number of the batch tasks: more than can ever run.
const BATCH: (&str, &str, u64, usize) = ("20m", "96MiB", 80, 60);

const MIN_RECLAIMED_PERCENT: f64 = 30.0;
/// Maximum p99 latency of the services, relative to the services alone.
const MAX_P99_RATIO: f64 = 1.5;
/// Seconds of load without batch tasks, before and after the measurement: one period of the services' load each.
const ALONE_SECONDS: u64 = 100;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// `count` is the duration in minutes.
pub(crate) fn run(count: usize) -> Result<bool> {
    let cell = Cell::up_with(MEMORY_BYTES, CONFIG)?;
    cell.production_first()?;
    affinity::pin_hosts(&cell)?;
    let through = "h1";
    submit(&cell, "web", "production", (SERVICE.0, SERVICE.1, HOSTS as usize))?;
    let web = wait("all services run", || running(&cell, "web", HOSTS as usize))?;
    let before = container_ids(&web);
    for task in &web {
        http_get(&cell, task, &format!("/alloc?mib={}", SERVICE.2))?;
        http_get(&cell, task, LOAD_PATH)?;
    }
    let alone = run_clients(&cell, &web, ALONE_SECONDS)?;
    submit(&cell, "crunch", "batch", (BATCH.0, BATCH.1, BATCH.3))?;
    let length = Duration::from_secs(60 * count as u64);
    let mut work = UsedResources::default();
    let beside = thread::scope(|scope| {
        let users = scope.spawn(|| run_clients(&cell, &web, length.as_secs()));
        let (begun, mut requested) = (Instant::now(), BTreeSet::new());
        while begun.elapsed() < length {
            let tasks = items(cell.json(through, &["tasks"])?);
            for task in tasks.iter().filter(|task| task["job"] == "crunch" && task["state"] == "running") {
                // Each container gets the requests once.
                let run = (task["node"].to_string(), task["pid"].as_u64());
                if requested.insert(run) {
                    let (cell, task) = (&cell, task.clone());
                    // Errors are ignored: the task may have been evicted.
                    scope.spawn(move || {
                        http_get(cell, &task, &format!("/alloc?mib={}", BATCH.2))?;
                        http_get(cell, &task, "/burn?cpu=1&seconds=86400")
                    });
                }
            }
            work.add(&tasks);
            sleep(SAMPLE_INTERVAL);
        }
        joined(users.join())
    })?;
    let after = container_ids(&wait("all services run", || running(&cell, "web", HOSTS as usize))?);
    let events = items(cell.json(through, &["events"])?);
    cell.stop(through, "crunch")?;
    let again = run_clients(&cell, &web, ALONE_SECONDS)?;
    let of = |kind: &str| events.iter().filter(|event| event["kind"] == kind).count();
    println!(
        "  {} minutes; {} batch tasks at a time on average; {} evictions",
        count,
        work.tasks / work.samples.max(1),
        of("reclaimed")
    );
    for (when, users) in [("alone", &alone), ("beside batch work", &beside), ("alone again", &again)] {
        println!(
            "  the services' p99 {when}: {:.2} ms ({:.2} to {:.2}), worst {:.1} ms; p99 of the client's own delay {:.2} ms",
            users.p99(),
            quantile(&users.p99, 0.0),
            quantile(&users.p99, 1.0),
            users.worst,
            users.late
        );
    }
    println!("  the services' p99, alone again / alone: {:.2}", again.p99() / alone.p99());
    let failed = [&alone, &beside, &again].map(|users| users.failed.clone()).concat();
    Ok(show_at_least("CPU, reclaimed", work.reclaimed_percent(0), MIN_RECLAIMED_PERCENT, "% of all work")
        & show_at_least(
            "memory, reclaimed",
            work.reclaimed_percent(1),
            MIN_RECLAIMED_PERCENT,
            "% of all work",
        )
        & show_at_most("the services' p99 / alone", beside.p99() / alone.p99(), MAX_P99_RATIO, "×")
        & show_none("no request failed", &failed)
        & show_check("no service was moved or restarted", before == after, &format!("{before:?} {after:?}")))
}

/// Sums over all samples of CPU in thousandths and memory in bytes.
#[derive(Default)]
struct UsedResources {
    all: [f64; 2],
    reclaimed: [f64; 2],
    samples: usize,
    tasks: usize,
}

impl UsedResources {
    /// Adds a sample. A batch task's usage counts as reclaimed to the extent that the limits of all batch tasks exceed
    /// what the limits of the services leave.
    fn add(&mut self, tasks: &[Value]) {
        let mut nodes: BTreeMap<&str, [[[f64; 2]; 2]; 2]> = BTreeMap::new();
        for task in tasks.iter().filter(|task| task["state"] == "running") {
            let batch = usize::from(task["job"] == "crunch");
            let sums = &mut nodes.entry(task["node"].as_str().unwrap_or_default()).or_default()[batch];
            for (place, name) in ["cpu_milli", "memory_bytes"].iter().enumerate() {
                sums[0][place] += task["limit"][name].as_f64().unwrap_or_default();
                sums[1][place] += task["usage"][name].as_f64().unwrap_or_default();
            }
            self.tasks += batch;
        }
        for [[prod, served], [limits, done]] in nodes.into_values() {
            for (place, capacity) in [CPU_MILLI as f64, MEMORY_BYTES as f64].into_iter().enumerate() {
                self.all[place] += served[place] + done[place];
                let beyond = (limits[place] - (capacity - prod[place]).max(0.0)).max(0.0);
                if limits[place] > 0.0 {
                    self.reclaimed[place] += done[place] * beyond / limits[place];
                }
            }
        }
        self.samples += 1;
    }

    /// The share of reclaimed resources in percent.
    fn reclaimed_percent(&self, place: usize) -> f64 {
        self.reclaimed[place] * 100.0 / self.all[place]
    }
}

fn submit(cell: &Cell, name: &str, band: &str, (cpu, memory, count): (&str, &str, usize)) -> Result<()> {
    cell.submit("h1", &format!("{name}.toml"), &crate::service::job(name, band, count, cpu, memory), &[])
}

fn running(cell: &Cell, job: &str, count: usize) -> std::result::Result<Vec<Value>, String> {
    let mut tasks = cell.tasks("h1", job)?;
    tasks.retain(|task| task["state"] == "running");
    if tasks.len() == count { Ok(tasks) } else { Err(format!("{} tasks of {job} run", tasks.len())) }
}

/// The identity of each task's container, to detect restarts.
fn container_ids(tasks: &[Value]) -> Vec<String> {
    tasks.iter().map(|task| format!("{} {} {}", task["index"], task["pid"], task["restarts"])).collect()
}

fn port(task: &Value) -> u64 {
    task["ports"]["http"].as_u64().unwrap_or_default()
}

fn http_get(cell: &Cell, task: &Value, path: &str) -> Result<()> {
    let node = task["node"].as_str().unwrap_or_default();
    let url = format!("http://127.0.0.1:{}{path}", port(task));
    let mut curl = cell.exec(node, "curl")?;
    let done = curl
        .args(["-sS", "--max-time", "10", "--retry", "20", "--retry-delay", "1", "--retry-connrefused", &url])
        .stdin(Stdio::null())
        .output();
    let done = done.map_err(Error::context("run curl"))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(Error::Missing(format!("{url}: {}", String::from_utf8_lossy(&done.stderr)))),
    }
}

/// The results of the clients of all services.
#[derive(Debug, Default)]
struct ClientResults {
    /// The p99 latency of each service in milliseconds, sorted.
    p99: Vec<f64>,
    /// The longest latency in milliseconds.
    worst: f64,
    /// The highest p99 of the clients' own delays in milliseconds.
    late: f64,
    failed: Vec<String>,
}

impl ClientResults {
    /// The median of the services' p99 latencies.
    fn p99(&self) -> f64 {
        quantile(&self.p99, 0.5)
    }

    /// Adds the output of the clients of one service.
    fn add(&mut self, node: &str, output: &str) -> Option<()> {
        let (numbers, failed) = output.split_once('\n')?;
        let numbers: Vec<f64> =
            numbers.split(' ').map(str::parse).collect::<std::result::Result<_, _>>().ok()?;
        let [p99, worst, late] = numbers[..] else { return None };
        self.p99.push(p99);
        self.p99.sort_by(f64::total_cmp);
        (self.worst, self.late) = (self.worst.max(worst), self.late.max(late));
        self.failed.extend(failed.lines().map(|why| format!("on {node} {why}")));
        Some(())
    }
}

/// Runs clients beside each service for `seconds`. They use the host's network, but not its CPU and memory, so they are
/// not part of its load.
fn run_clients(cell: &Cell, web: &[Value], seconds: u64) -> Result<ClientResults> {
    let me = std::env::current_exe().map_err(Error::context("find the path of this program"))?;
    let node = |task: &Value| task["node"].as_str().unwrap_or_default().to_owned();
    let start = |task: &Value| -> Result<std::process::Child> {
        let mut users: Command = cell.exec_unlimited(&node(task), &me.display().to_string())?;
        users.args([CLIENTS_FLAG, &format!("127.0.0.1:{}", port(task)), &seconds.to_string()]);
        let users = users.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        users.map_err(Error::file("run", &me))
    };
    let started: Vec<_> = web.iter().map(start).collect::<Result<_>>()?;
    let mut all = ClientResults::default();
    for (task, users) in web.iter().zip(started) {
        let said = users.wait_with_output().map_err(Error::context("wait for the clients of a service"))?;
        let text = String::from_utf8_lossy(&said.stdout);
        all.add(&node(task), &text).ok_or_else(|| {
            Error::Missing(format!("unexpected output of the clients of a service: {text:?}"))
        })?;
    }
    Ok(all)
}

/// The program of the clients. Prints p99 latency, longest latency and p99 of the client's own delay in milliseconds,
/// then a line for each failed request.
pub(crate) fn client(at: &str, seconds: &str) -> Result<()> {
    let wrong = |what: &str| Error::Missing(format!("invalid argument {what:?}"));
    let at: SocketAddr = at.parse().map_err(|_| wrong(at))?;
    let length = Duration::from_secs(seconds.parse().map_err(|_| wrong(seconds))?);
    let request = HttpRequest { at, path: "/work?us=1000".to_owned() };
    // Different seeds, so that the clients of different services do not send at the same times.
    let answered =
        poisson(&request, |_| REQUESTS_PER_SECOND, length, &mut Random(0x5eed ^ u64::from(at.port())))?;
    let numbers = [answered.p99(), answered.quantile(1.0), answered.p99_delay()];
    let numbers = numbers.map(|time| (time.as_secs_f64() * 1e3).to_string());
    println!("{}", numbers.join(" "));
    answered.failed.iter().for_each(|why| println!("{why}"));
    Ok(())
}
