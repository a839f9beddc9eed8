//! Latency of a service whose limit is the node's whole CPU but whose load is not, alone and beside batch tasks that
//! want as much CPU again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::node::Node;

use crate::http_load::LoadResult;
use crate::paired_samples::{PairedSamples, Window, quantile, window_order};
use crate::report::{show_at_least, show_none};
use crate::service::{Service, burn, job, running_tasks, with_overcommit, without_overcommit};
use crate::{affinity, band};

/// Maximum p99 latency, relative to the service alone.
const MAX_P99_RATIO: f64 = 1.1;
/// Minimum CPU time of batch tasks, in percent of what the service leaves.
const MIN_CPU_PERCENT: f64 = 85.0;
/// Number of batch tasks; together their limits are one core.
const TASKS: usize = 10;
const WINDOW: Duration = Duration::from_secs(8);
/// Pause between two windows, until frozen tasks have left the run queue.
const SETTLE_TIME: Duration = Duration::from_millis(300);

/// How long the node may take to measure the service and start all batch tasks.
const FILL_TIME: Duration = Duration::from_secs(240);

pub(crate) fn run(count: usize) -> Result<bool> {
    let (met, per_second) = capacity_for_all(count)?;
    Ok(met & capacity_for_service(per_second)?)
}

/// All batch tasks fit within the node's capacity by their limits, so they run from the beginning. Measures the CPU
/// priority of bands. Returns the service's requests a second, too.
fn capacity_for_all(count: usize) -> Result<(bool, f64)> {
    let node = Node::start_with(without_overcommit())?;
    let mut service = Service::start(&node, "64MiB")?;
    node.run("burn", &job("burn", "batch", TASKS, "100m", "16MiB"))?;
    let batch = running_tasks(&node, "burn")?;
    batch.iter().try_for_each(burn)?;
    affinity::pin_tasks(&node)?;
    println!(
        "  {:.0} requests a second to the service; {} batch tasks of 0.1 CPUs each; all on one core",
        service.per_second,
        batch.len()
    );
    let (mut p99, mut median) = (PairedSamples::default(), PairedSamples::default());
    let (mut shares, mut failed) = (Vec::new(), Vec::new());
    for round in 0..count {
        p99.begin_round();
        median.begin_round();
        for window in window_order(round) {
            band::set_running(&node, "batch", window == Window::Beside)?;
            std::thread::sleep(SETTLE_TIME);
            let (answered, percent) = load_window(&node, &mut service)?;
            p99.record(window, answered.p99().as_secs_f64() * 1e3);
            median.record(window, answered.quantile(0.5).as_secs_f64() * 1e3);
            if window == Window::Beside {
                shares.push(percent);
            }
            failed.extend(answered.failed);
        }
    }
    shares.sort_by(f64::total_cmp);
    median.show("the service's median", "ms", "");
    let met = p99.show_at_most("the service's p99", MAX_P99_RATIO, "ms")
        & show_at_least("batch, of the remaining CPU", quantile(&shares, 0.5), MIN_CPU_PERCENT, "%")
        & show_none("no request failed", &failed);
    Ok((met, service.per_second))
}

/// The service's limit is the node's whole capacity. Batch tasks run as far as the node's estimates permit. `per_second`: the
/// service's load, measured elsewhere: a peak here would count for the whole horizon.
fn capacity_for_service(per_second: f64) -> Result<bool> {
    let node = Node::start_with(with_overcommit())?;
    let mut service = Service::start_with_load(&node, "64MiB", per_second)?;
    let file = node.job_file("burn", &job("burn", "batch", TASKS, "100m", "16MiB"))?;
    node.json(&["run", &file.display().to_string()])?;
    let (begun, mut burning) = (Instant::now(), BTreeSet::new());
    while begun.elapsed() < FILL_TIME {
        service.load(WINDOW / 4)?;
        for task in running_tasks(&node, "burn")? {
            if burning.insert(task["pid"].as_u64()) {
                burn(&task)?;
                affinity::pin_tasks(&node)?;
            }
        }
    }
    let (_, percent) = load_window(&node, &mut service)?;
    println!(
        "  {} of the {TASKS} batch tasks run after {} s on a node that the limits fill",
        running_tasks(&node, "burn")?.len(),
        FILL_TIME.as_secs()
    );
    Ok(show_at_least("batch with estimates, of that", percent, MIN_CPU_PERCENT, "%"))
}

/// The service's answers in one window, and the CPU time of batch tasks in percent of what the service has left.
fn load_window(node: &Node, service: &mut Service) -> Result<(LoadResult, f64)> {
    let before = (Instant::now(), band::cpu_time(node, "production")?, band::cpu_time(node, "batch")?);
    let answered = service.load(WINDOW)?;
    let left = before.0.elapsed().saturating_sub(band::cpu_time(node, "production")? - before.1);
    Ok((answered, (band::cpu_time(node, "batch")? - before.2).as_secs_f64() * 100.0 / left.as_secs_f64()))
}
