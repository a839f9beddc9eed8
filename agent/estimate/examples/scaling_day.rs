//! Replays the CPU use in a trace through the autoscaler, for `make bench NAME=scaling`. The demand of each
//! simulated service is the sum of 20 tasks of the trace.

use std::{collections::BTreeMap, error::Error};

use estimate::count::{Goal, INTERVAL_MS, Load, Scaler, WINDOW_MS, is_saturated};

use self::simulated::{GOAL, LIMIT_MILLI, Service};

#[path = "../src/count/tests/simulated.rs"]
mod simulated;

const TASKS_PER_SERVICE: usize = 20;
/// The time between two samples of the trace.
const SAMPLE_MS: u64 = 300_000;

fn main() -> Result<(), Box<dyn Error>> {
    let path = std::env::args().nth(1).ok_or("usage: scaling_day TRACE.csv")?;
    let tasks = read_tasks(&std::fs::read_to_string(path)?)?;
    let mut intervals = 0_u64;
    let mut overloaded = 0_u64;
    let mut scaled_tasks = 0_u64;
    let mut fixed_tasks = 0_u64;
    for group in tasks.chunks(TASKS_PER_SERVICE) {
        let demand_at = |at: usize| group.iter().filter_map(|samples| samples.get(at)).sum::<u64>();
        let demands: Vec<u64> = (0..group[0].len()).map(demand_at).collect();
        let fixed = GOAL.need(demands.iter().copied().max().unwrap_or(0));
        let mut service = Service::new(demand_at(0));
        for demand in demands {
            for _ in 0..SAMPLE_MS / INTERVAL_MS {
                intervals += 1;
                overloaded += u64::from(demand > LIMIT_MILLI * u64::from(service.settled));
                scaled_tasks += u64::from(service.count);
                fixed_tasks += u64::from(fixed);
                service.serve(demand);
            }
        }
    }
    println!("tasks_percent {}", 100.0 * scaled_tasks as f64 / fixed_tasks as f64);
    println!("overloaded_percent {}", 100.0 * overloaded as f64 / intervals as f64);
    Ok(())
}

/// Returns the CPU samples of each task, in thousandths of a core.
fn read_tasks(trace: &str) -> Result<Vec<Vec<u64>>, Box<dyn Error>> {
    let mut tasks: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for line in trace.lines().skip(1) {
        let fields: Vec<&str> = line.split(',').collect();
        let [_time, _node, task, _band, _limit, cpu_milli, ..] = fields[..] else {
            return Err(format!("too few columns: {line}").into());
        };
        tasks.entry(task).or_default().push(cpu_milli.parse()?);
    }
    Ok(tasks.into_values().collect())
}
