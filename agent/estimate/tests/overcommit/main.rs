#![allow(clippy::unwrap_used, clippy::expect_used)]
//! How much the estimator reclaims on several kinds of traces, and how often its forecast is below the real peak.
//!
//! `cargo nextest run -p estimate --test overcommit --no-capture` prints the table. With `COVEY_TRACES=DIR` set the traces are
//! written there, for `covey simulate overcommit --trace`.

mod plot;
mod traces;

use std::{
    env,
    fs::{self, File},
    io::Write,
    path::Path,
    thread,
};

use estimate::{CPU, MEMORY, Policy, PolicyScore, Preset, Trace, TraceRow, replay};

const SEED: u64 = 1;
const MIB: f64 = 1048576.0;
const DAY_MS: u64 = 86_400_000;
const COVEY: Policy = Policy::Covey(Preset::Normal);

/// The results for one resource.
struct Figures {
    covey: PolicyScore,
    /// What covey and `max` would save if they were raised, in hindsight, to the tolerated violation rate.
    at_equal_harm: [f64; 2],
}

/// The kinds of generated traces.
const KINDS: [&str; 9] =
    ["services", "batch", "leaks", "steps", "correlated", "churn", "uneven", "spiky", "midnight"];

fn generated(kind: &str, seed: u64) -> Trace {
    let rows = traces::make(kind, seed);
    if let Some(dir) = env::var_os("COVEY_TRACES") {
        write(&Path::new(&dir).join(format!("{kind}.csv")), &rows);
    }
    let mut trace = Trace::default();
    for row in &rows {
        let limit = [row.cpu_limit as f64, row.memory_limit as f64 * MIB];
        let usage = [row.cpu as f64, row.memory as f64 * MIB];
        let node = format!("n{:03}", row.node);
        trace
            .push(&TraceRow { time_ms: row.time_s * 1000, node: &node, task: &row.task, limit, usage })
            .unwrap();
    }
    trace
}

fn replayed(name: &str, trace: &Trace) -> [Figures; 2] {
    let replay = replay(trace, DAY_MS, &[COVEY, Policy::Max, Policy::Oracle], || ());
    let scores = replay.scores();
    [CPU, MEMORY].map(|resource| {
        let of = |policy| *scores.iter().find(|s| s.resource == resource && s.policy == policy).unwrap();
        let at_equal_harm = [COVEY, Policy::Max].map(|p| replay.savings_at_max_violations(p, resource));
        let [covey, max, oracle] = [COVEY, Policy::Max, Policy::Oracle].map(of);
        println!(
            "{name:10} {:6} covey {:.3} ({:5.2} % too low) max {:.3} ({:5.2} %); at equal harm {:.3}, max {:.3}; oracle {:.3}",
            ["cpu", "memory"][resource],
            covey.savings_ratio,
            100.0 * covey.violation_rate,
            max.savings_ratio,
            100.0 * max.violation_rate,
            at_equal_harm[0],
            at_equal_harm[1],
            oracle.savings_ratio,
        );
        Figures { covey, at_equal_harm }
    })
}

fn write(path: &Path, rows: &[traces::Row]) {
    let mut file = std::io::BufWriter::new(File::create(path).unwrap());
    writeln!(file, "time_s,node,task,band,cpu_limit_milli,cpu_milli,memory_limit_mib,memory_mib").unwrap();
    for r in rows {
        let cpu = (r.cpu_limit, r.cpu);
        let memory = (r.memory_limit, r.memory);
        let time_s = r.time_s;
        let node = r.node;
        let task = &r.task;
        let band = r.band;
        writeln!(file, "{time_s},n{node:03},{task},{band},{},{},{},{}", cpu.0, cpu.1, memory.0, memory.1)
            .unwrap();
    }
}

/// Over all kinds together, covey saves at least as much as `max` at equal harm.
#[test]
fn generated_traces() {
    let figures = thread::scope(|scope| {
        KINDS
            .map(|kind| scope.spawn(move || replayed(kind, &generated(kind, SEED))))
            .map(|thread| thread.join().unwrap())
    });
    for resource in [CPU, MEMORY] {
        let mean = |of: &dyn Fn(&Figures) -> f64| {
            figures.iter().map(|figures| of(&figures[resource])).sum::<f64>() / figures.len() as f64
        };
        let saved = mean(&|f| f.covey.savings_ratio);
        let too_low = mean(&|f| f.covey.violation_rate);
        let [covey, max] = [0, 1].map(|policy| mean(&|f| f.at_equal_harm[policy]));
        println!(
            "together   {:6} covey {saved:.3} ({:5.2} % too low); at equal harm {covey:.3}, max {max:.3}",
            ["cpu", "memory"][resource],
            100.0 * too_low
        );
        assert!(too_low <= 0.015, "{too_low}");
        assert!(covey >= max && saved >= max, "{saved}, at equal harm {covey}, max {max}");
    }
}

/// One day of 400 PlanetLab machines. The trace is not in the repository.
#[testing::needs(traces)]
#[test]
fn on_the_planetlab_trace_forecasts_are_rarely_too_low_and_save_most_cpu() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../shared/data/planetlab-20110303.csv");
    let text = fs::read_to_string(file).unwrap();
    let mut trace = Trace::default();
    for line in text.lines().skip(1) {
        let cells: Vec<&str> = line.split(',').collect();
        let [time, node, task, _, numbers @ ..] = cells.as_slice() else { panic!("{line}") };
        let numbers: Vec<f64> = numbers.iter().map(|number| number.parse().unwrap()).collect();
        let [cpu_limit, cpu, memory_limit, memory] = numbers[..] else { panic!("{line}") };
        let time_ms = time.parse::<u64>().unwrap() * 1000;
        let limit = [cpu_limit, memory_limit * MIB];
        let usage = [cpu, memory * MIB];
        trace.push(&TraceRow { time_ms, node, task, limit, usage }).unwrap();
    }
    let [cpu, memory] = replayed("planetlab", &trace);
    assert!(cpu.covey.violation_rate <= 0.005 && memory.covey.violation_rate <= 0.001);
    assert!(cpu.covey.savings_ratio >= 0.74, "{}", cpu.covey.savings_ratio);
}

/// The traces are the same on all machines.
#[test]
fn the_same_seed_gives_the_same_trace() {
    let [one, two] = [traces::make("churn", 7), traces::make("churn", 7)];
    assert!(one == two);
    assert!(one != traces::make("churn", 8));
}
