//! Measures a service while batch tasks flood the mesh into or out of its node. Each of the two hosts has one core,
//! so the service shares its core with the mesh process. Its clients are on the other host, and use the mesh too.

use std::{
    fs,
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};

use serde_json::Value;
use test_vms::{
    Error, Result,
    cgroups::processes_in,
    jobs::{local_address, server_job},
    process::KillOnDrop,
    random::Random,
    scratch,
    threads::in_network,
};

use super::{Cell, lab_config};
use crate::measure::{
    affinity::{self, CLIENT_CPU, MEASURED_CPU},
    http_load::{HttpRequest, closed_loop, poisson},
    samples::Samples,
};
use crate::report::{Row, Unit};

const MAX_P99_RATIO: f64 = 2.0;
const MIN_THROUGHPUT_PERCENT: f64 = 90.0;
const CLIENT_HOST: &str = "h1";
const SERVICE_HOST: &str = "h2";
/// Each request takes a millisecond, so this is about a third of the core.
const REQUESTS_PER_SECOND: f64 = 300.0;
const SATURATING_CLIENTS: usize = 4;
const LATENCY_WINDOW: Duration = Duration::from_secs(4);
const THROUGHPUT_WINDOW: Duration = Duration::from_secs(2);
/// The time for iperf3 to start, and for the packets of the last flood to drain.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// A description, and the options of iperf3's client.
const FLOODS: [(&str, &str); 4] = [
    ("UDP flood into its node", "--udp --bitrate 0 --length 64"),
    ("UDP flood out of its node", "--udp --bitrate 0 --length 64 --reverse"),
    ("TCP stream into its node", ""),
    ("TCP stream out of its node", "--reverse"),
];

#[derive(Default)]
struct Results {
    p99_ms: Samples,
    per_second: Samples,
    failed: usize,
}

pub(crate) fn run(count: usize) -> Result<Vec<Row>> {
    let mut config = lab_config(2)?;
    config.limits.cpu_milli = 1000;
    let cell = Cell::create(&config, scratch()?)?;
    let service = start_task(&cell, "service", "production", SERVICE_HOST)?;
    let near = start_task(&cell, "near", "batch", SERVICE_HOST)?;
    let far = start_task(&cell, "far", "batch", CLIENT_HOST)?;
    let request = HttpRequest { at: local_address(&service)?, path: "/work?us=1000".to_owned() };
    let near_address = local_address(&near)?.ip();

    let mut alone = Results::default();
    let mut beside = FLOODS.map(|_| Results::default());
    for _ in 0..count {
        sleep(SETTLE_TIME);
        measure(&cell, &request, &mut alone)?;
        for ((name, options), results) in FLOODS.iter().zip(&mut beside) {
            let _server = iperf_in(&cell, &near, "--server")?;
            let mut client = iperf_in(&cell, &far, &format!("--client {near_address} --time 600 {options}"))?;
            measure(&cell, &request, results)?;
            if !matches!(client.0.try_wait(), Ok(None)) {
                return Err(Error::Missing(format!("the {name} ended before the measurement did")));
            }
        }
    }

    let mut rows = Vec::new();
    for ((name, _), results) in FLOODS.iter().zip(&beside) {
        let p99 = Row::new(
            format!("p99 of a service during a {name}"),
            results.p99_ms.median(),
            Unit::Milliseconds,
        );
        rows.push(p99.against("the service alone", alone.p99_ms.median()).ratio_at_most(MAX_P99_RATIO));
        let percent = 100.0 * results.per_second.median() / alone.per_second.median();
        let throughput =
            Row::new(format!("throughput that it keeps during a {name}"), percent, Unit::Percent);
        rows.push(throughput.at_least(MIN_THROUGHPUT_PERCENT));
    }
    rows.push(Row::expect_none("failed requests", beside.iter().map(|results| results.failed).sum()));
    Ok(rows)
}

/// Starts a task without a CPU limit.
fn start_task(cell: &Cell, name: &str, band: &str, host: &str) -> Result<Value> {
    let text = format!("require = ['node={host}']\nband = '{band}'\n{}", server_job(name, None));
    cell.submit(host, "job.toml", &text, &["--wait"])?;
    cell.json(host, &["task", &format!("{name}/0")])
}

/// Runs iperf3 in the network namespace and the cgroups of a task.
fn iperf_in(cell: &Cell, task: &Value, options: &str) -> Result<KillOnDrop> {
    let pid = task["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
    let pid = pid.ok_or_else(|| Error::Missing(format!("the task has no process: {task}")))?;
    let mut command = Command::new("iperf3");
    command.args(options.split_whitespace()).stdout(Stdio::null()).stderr(Stdio::null());
    let iperf = in_network(pid, || command.spawn().map(KillOnDrop).map_err(Error::context("run iperf3")))?;
    for dir in cell.cgroups()?.descendants() {
        if processes_in(std::iter::once(dir.clone())).contains(&pid) {
            let file = dir.join("cgroup.procs");
            fs::write(&file, iperf.0.id().to_string()).map_err(Error::file("write", &file))?;
        }
    }
    sleep(SETTLE_TIME);
    Ok(iperf)
}

fn measure(cell: &Cell, request: &HttpRequest, results: &mut Results) -> Result<()> {
    affinity::pin_host(cell, CLIENT_HOST, CLIENT_CPU)?;
    affinity::pin_host(cell, SERVICE_HOST, MEASURED_CPU)?;
    in_network(cell.agent(CLIENT_HOST)?, || {
        let light = poisson(request, REQUESTS_PER_SECOND, LATENCY_WINDOW, &mut Random(0x5eed))?;
        let full = closed_loop(request, SATURATING_CLIENTS, THROUGHPUT_WINDOW)?;
        results.p99_ms.push(light.p99_ms());
        results.per_second.push(full.per_second);
        results.failed += light.failed.len() + full.failed.len();
        Ok(())
    })
}
