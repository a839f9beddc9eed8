//! A service with periodic load, like that of a day but faster, shares a core with batch tasks. They should use the CPU
//! that the service leaves, and yield when its load rises. The CPU time of both is sampled each second.

use std::collections::BTreeSet;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use test_vms::Result;
use test_vms::node::{Node, NodeOptions};
use test_vms::threads::joined;

use crate::http_load::{LoadResult, poisson};
use crate::paired_samples::correlation;
use crate::random::Random;
use crate::report::{show_at_least, show_at_most, show_check};
use crate::service::{Service, burn, job, restarts, running_tasks, with_overcommit, without_overcommit};
use crate::{affinity, band};

const PERIOD: Duration = Duration::from_secs(120);
/// The minimum and maximum load of the service, as shares of a core.
const LOAD_RANGE: [f64; 2] = [0.1, 0.7];
/// Number of batch tasks; together their limits are one core.
const TASKS: usize = 10;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// After how many samples new batch tasks are looked for.
const SAMPLES_PER_CHECK: u32 = 5;
/// Periods before the measurement, in which the node measures the service and starts batch tasks.
const WARM_UP_PERIODS: usize = 1;

const MAX_CORRELATION: f64 = -0.7;
/// Minimum CPU time of batch tasks, in percent of what the service leaves.
const MIN_CPU_PERCENT: f64 = 85.0;
/// Maximum p99 latency, relative to the service alone.
const MAX_P99_RATIO: f64 = 1.5;

pub(crate) fn run(count: usize) -> Result<bool> {
    Ok(capacity_for_all(count)? & capacity_for_service(count)?)
}

/// All batch tasks fit within the node's capacity by their limits, so they run from the beginning. Measures the CPU
/// priority of bands.
fn capacity_for_all(count: usize) -> Result<bool> {
    println!("  a node whose capacity covers all limits:");
    let days = ServiceNode::begin(without_overcommit())?;
    let alone = days.run_periods(1, || Ok(()))?;
    days.node.run("burn", &work())?;
    days.burn(&mut BTreeSet::new())?;
    let beside = days.run_periods(count, || Ok(()))?;
    println!("  the service's p99: {:.2} ms alone, {:.2} ms beside batch tasks", alone.p99(), beside.p99());
    Ok(show_at_most("CPU of batch and service", correlation(&beside.cpu), MAX_CORRELATION, "correlation")
        & show_at_least("batch, of the remaining CPU", beside.cpu_percent(), MIN_CPU_PERCENT, "%")
        & show_at_most("the service's p99 / alone", beside.p99() / alone.p99(), MAX_P99_RATIO, "×")
        & days.show_service_health(&beside)?)
}

/// The service's limit is the node's whole capacity. Batch tasks run as far as the node's estimates permit.
fn capacity_for_service(count: usize) -> Result<bool> {
    println!("  a node whose capacity equals the service's limit:");
    let days = ServiceNode::begin(with_overcommit())?;
    let file = days.node.job_file("burn", &work())?;
    days.node.json(&["run", &file.display().to_string()])?;
    let mut all = BTreeSet::new();
    let mut newcomers = || days.burn(&mut all);
    days.run_periods(WARM_UP_PERIODS, &mut newcomers)?;
    let beside = days.run_periods(count, &mut newcomers)?;
    println!("  {} of {TASKS} batch tasks run", running_tasks(&days.node, "burn")?.len());
    Ok(show_at_most("CPU of batch and service", correlation(&beside.cpu), MAX_CORRELATION, "correlation")
        & days.show_service_health(&beside)?)
}

struct ServiceNode {
    node: Node,
    service: Service,
}

/// The results of some periods.
struct PeriodResults {
    answered: LoadResult,
    /// CPU time of the service and of the batch tasks in each sample, as shares of a core.
    cpu: Vec<[f64; 2]>,
}

impl ServiceNode {
    fn begin(plan: NodeOptions) -> Result<Self> {
        let node = Node::start_with(plan)?;
        let service = Service::start(&node, "64MiB")?;
        Ok(Self { node, service })
    }

    /// Makes new batch tasks use as much CPU as they can get.
    fn burn(&self, burning: &mut BTreeSet<Option<u64>>) -> Result<()> {
        for task in running_tasks(&self.node, "burn")? {
            let pid = task["pid"].as_u64();
            if !burning.contains(&pid) && burn(&task).is_ok() {
                burning.insert(pid);
                affinity::pin_tasks(&self.node)?;
            }
        }
        Ok(())
    }

    fn run_periods(
        &self,
        days: usize,
        mut now_and_then: impl FnMut() -> Result<()>,
    ) -> Result<PeriodResults> {
        now_and_then()?;
        let (length, request) = (PERIOD * days as u32, self.service.request.clone());
        let most = self.service.rate_for_share(LOAD_RANGE[1]);
        let rate = |at: Duration| most * load(at) / LOAD_RANGE[1];
        thread::scope(|scope| {
            let users = scope.spawn(move || poisson(&request, rate, length, &mut Random(0x5eed)));
            let (begun, mut cpu) = (Instant::now(), Vec::new());
            let mut before = self.cpu()?;
            for number in (1..).take_while(|number| SAMPLE_INTERVAL * *number <= length) {
                sleep((SAMPLE_INTERVAL * number).saturating_sub(begun.elapsed()));
                let after = self.cpu()?;
                let took = (after.0 - before.0).as_secs_f64();
                cpu.push([0, 1].map(|of| (after.1[of] - before.1[of]).as_secs_f64() / took));
                before = after;
                if number % SAMPLES_PER_CHECK == 0 {
                    now_and_then()?;
                }
            }
            let answered = joined(users.join())?;
            Ok(PeriodResults { answered, cpu })
        })
    }

    fn cpu(&self) -> Result<(Instant, [Duration; 2])> {
        let used = [band::cpu_time(&self.node, "production")?, band::cpu_time(&self.node, "batch")?];
        Ok((Instant::now(), used))
    }

    fn show_service_health(&self, beside: &PeriodResults) -> Result<bool> {
        let (failed, again) = (&beside.answered.failed, restarts(&self.node, "service")?);
        let detail = format!(
            "{} failed {}, {again} restarts",
            failed.len(),
            failed.first().map_or("", String::as_str)
        );
        Ok(show_check(
            "no request failed, and no restart of the service",
            failed.is_empty() && again == 0,
            &detail,
        ))
    }
}

impl PeriodResults {
    /// The service's p99 latency in milliseconds.
    fn p99(&self) -> f64 {
        self.answered.p99().as_secs_f64() * 1e3
    }

    /// CPU time of the batch tasks, in percent of what the service left.
    fn cpu_percent(&self) -> f64 {
        let left: f64 = self.cpu.iter().map(|[service, _]| 1.0 - service).sum();
        self.cpu.iter().map(|[_, batch]| batch).sum::<f64>() * 100.0 / left
    }
}

/// The load of the service at a time, as a share of a core.
fn load(at: Duration) -> f64 {
    let turn = at.as_secs_f64() / PERIOD.as_secs_f64() * std::f64::consts::TAU;
    LOAD_RANGE[0] + (LOAD_RANGE[1] - LOAD_RANGE[0]) * (1.0 - turn.cos()) / 2.0
}

fn work() -> String {
    job("burn", "batch", TASKS, "100m", "16MiB")
}
