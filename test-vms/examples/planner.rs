//! Measures the planner on generated cells, for the benchmarks `placement` and `packing`. Prints one metric
//! per line, as a name and a value.
//!
//! Usage: `planner speed SEED` or `planner packing SEED`.
#![allow(clippy::unwrap_used)]

#[path = "../../placement/tests/generated/mod.rs"]
mod generated;

use std::time::Instant;

use model::{
    ids::NodeId,
    job::{Band, Job, Kind},
    resources::{CPU, Resources},
};
use placement::{
    plan::{Plan, Planner},
    simulate::Cell,
};
use test_vms::simulate::packing::{Policy, Task, compact};

use generated::Random;

const NODES: usize = 10_000;
const TASKS: u32 = 100_000;
const RUNS: usize = 5;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let random = &mut Random(args.get(2).map_or(1, |seed| seed.parse().unwrap()));
    if args.get(1).is_some_and(|what| what == "packing") {
        return packing(random);
    }
    let mut cell = from_empty("shapes", TASKS / 12, random);
    at_rest(&mut cell, random);
    one_preemptor(&mut cell, random);
    nothing_fits(&mut cell, random);
    from_empty("distinct", 1, random);
    cost_of_fairness(random);
}

/// Returns the next plan and the time it took to compute, in milliseconds.
fn timed(cell: &mut Cell) -> (Plan, f64) {
    let start = Instant::now();
    let plan = cell.plan();
    (plan, start.elapsed().as_secs_f64() * 1e3)
}

fn quantile(mut values: Vec<f64>, share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * share).round() as usize]
}

/// A new planner reads all nodes and places all tasks.
fn from_empty(name: &str, largest: u32, random: &mut Random) -> Cell {
    let nodes = generated::nodes(NODES, random);
    let mut jobs = generated::jobs(TASKS, largest, random);
    generated::fill(&mut jobs, &nodes, 0.85);
    let mut cell = Cell::new(&nodes);
    println!("{name}_jobs {}", jobs.len());
    jobs.into_iter().for_each(|(owner, job)| _ = cell.submit(&owner, job));
    let run = |_| {
        cell.planner = Planner::default();
        let (plan, ms) = timed(&mut cell);
        plan.offers.len() as f64 / ms * 1e3
    };
    println!("{name}_per_second {}", quantile((0..RUNS).map(run).collect(), 1.0));
    cell
}

/// Compares the throughput with and without fair shares and reservations. The batch jobs ask for more than the
/// cell has, and the first half of them is running already, so that there are shares to read and tasks to wait for.
fn cost_of_fairness(random: &mut Random) {
    let nodes = generated::nodes(NODES, random);
    let mut jobs = generated::jobs(TASKS, TASKS / 12, random);
    generated::fill(&mut jobs, &nodes, 1.1);
    let mut cell = Cell::new(&nodes);
    let half = jobs.len() / 2;
    for (at, (owner, job)) in jobs.into_iter().enumerate() {
        if at == half {
            cell.settle();
        }
        let priority = Band::Batch.default_priority();
        cell.submit(&owner, Job { kind: Kind::Batch, band: Band::Batch, priority, ..job });
    }
    for (name, skips_fairness) in [("fair", false), ("unfair", true)] {
        cell.view.skips_fairness = skips_fairness;
        let run = |_| {
            cell.planner = Planner::default();
            let (plan, ms) = timed(&mut cell);
            plan.offers.len() as f64 / ms * 1e3
        };
        println!("{name}_per_second {}", quantile((0..RUNS).map(run).collect(), 1.0));
    }
}

fn settle_without_pending(cell: &mut Cell) {
    let pending = cell.settle().pending;
    pending.ranges().for_each(|(uid, ..)| _ = cell.withdraw(uid));
    cell.settle();
}

/// Fills the cell to 95 %.
fn at_rest(cell: &mut Cell, random: &mut Random) {
    let full = |cell: &Cell| {
        let nodes = || cell.view.nodes.values();
        let used: u64 = nodes().map(|node| node.allocations.limits().get(CPU)).sum();
        used as f64 / nodes().map(|node| node.info.as_ref().unwrap().capacity.get(CPU)).sum::<u64>() as f64
    };
    settle_without_pending(cell);
    // Smaller and smaller tasks.
    for at in 0..400 {
        if full(cell) >= 0.95 {
            break;
        }
        let limit =
            Resources::new(500 + random.below(1500), (1 + random.below(4096 >> (at / 20).min(8))) << 20);
        cell.submit("filler", Job { count: 500, ..Job::new(format!("j{at}"), Band::Free, limit) });
        settle_without_pending(cell);
    }
    assert!(full(cell) >= 0.95, "{}", full(cell));
    println!("unchanged_ms {}", quantile((0..300).map(|_| timed(cell).1).collect(), 0.5));
    let reported = |_| {
        cell.planner.node_changed(NodeId(random.below(NODES as u64)));
        timed(cell).1
    };
    println!("reported_ms {}", quantile((0..300).map(reported).collect(), 0.5));
}

/// 200 jobs of 50 tasks. They would fit on an empty node of the largest kind.
fn nothing_fits(cell: &mut Cell, random: &mut Random) {
    // First such tasks take the few nodes that a preemption can empty.
    loop {
        let job =
            Job::new(format!("j{}", cell.intent.applied), Band::Batch, Resources::new(63_700, 255 << 30));
        let uid = cell.submit("first", job);
        settle_without_pending(cell);
        if cell.intent.by_uid(uid).is_none() {
            break;
        }
    }
    for (name, band, priority) in [("pending", Band::Free, 0), ("preemptors", Band::Batch, 149)] {
        let run = |_| {
            let submit = |at| {
                let (owner, mut job) = generated::job(format!("large{at}"), random);
                job.task.request =
                    Resources::new(63_700 + random.below(300), (255 << 30) + (random.below(1024) << 20));
                cell.submit(&owner, Job { count: 50, band, priority, ..job })
            };
            let jobs: Vec<_> = (0..200).map(submit).collect();
            let (plan, first) = timed(cell);
            let (_, again) = timed(cell);
            assert_eq!(plan.pending.len(), 10_000);
            jobs.into_iter().for_each(|uid| _ = cell.withdraw(uid));
            (first, again)
        };
        let (first, again) = (0..RUNS).map(run).unzip();
        println!("{name}_ms {}\n{name}_again_ms {}", quantile(first, 0.0), quantile(again, 0.0));
    }
}

/// 300 tasks of new shapes that need victims. Those that find room stay, so the cell may get fuller than 95 %.
fn one_preemptor(cell: &mut Cell, random: &mut Random) {
    let mut run = || {
        let request = || {
            let (owner, mut job) = generated::job(format!("urgent{}", cell.intent.applied), random);
            job.task.request.add(&random.limit());
            let uid = cell
                .submit(&owner, Job { band: Band::Batch, priority: 100 + random.below(100) as u32, ..job });
            let (plan, ms) = timed(cell);
            match plan.offers.first() {
                Some(offer) if offer.victims.is_empty() => drop(cell.settle()),
                _ => drop(cell.withdraw(uid)),
            }
            plan.offers.iter().any(|offer| !offer.victims.is_empty()).then_some(ms)
        };
        let times: Vec<f64> = std::iter::repeat_with(request).take(100_000).flatten().take(300).collect();
        assert_eq!(times.len(), 300, "too few tasks need victims");
        (quantile(times.clone(), 0.5), quantile(times, 0.99))
    };
    let (median, p99) = (0..RUNS).map(|_| run()).unzip();
    println!("preemption_median_ms {}\npreemption_p99_ms {}", quantile(median, 0.0), quantile(p99, 0.0));
}

/// Compaction of a cell of 600 nodes, with two workloads.
fn packing(random: &mut Random) {
    let nodes = generated::nodes(600, random);
    let mut jobs = generated::jobs(6_000, 500, random);
    let print = |workload: &str, tasks: Vec<Task>| {
        for policy in [Policy::Covey, Policy::BestFit] {
            let found = compact(&nodes, &tasks, policy, 1, &mut || {}).unwrap();
            println!(
                "{workload}_{} {}\n{workload}_bound {}",
                policy.as_str(),
                found.nodes_needed,
                found.lower_bound
            );
        }
    };
    let tasks = |(_, job): &(String, Job)| {
        let task = Task {
            name: String::new(),
            limit: job.task.request.clone(),
            band: job.band,
            priority: job.priority,
        };
        std::iter::repeat_n(task, job.count as usize)
    };
    // Job after job; CPU and memory are equally scarce; hardly any task has the shape that fills two of the five kinds of node.
    generated::fill(&mut jobs, &nodes, 0.95);
    print("tight", jobs.iter().flat_map(tasks).collect());
    // 1 to 16 GiB for each core, and the jobs take turns.
    jobs.iter_mut().for_each(|(_, job)| job.task.request = random.limit_between(1.0, 16.0));
    let mut mixed: Vec<Task> = jobs.iter().flat_map(tasks).collect();
    mixed.sort_by_cached_key(|_| random.below(u64::MAX));
    print("mixed", mixed);
}
