#![allow(clippy::unwrap_used, clippy::expect_used)]
//! How much the estimator reclaims on several kinds of traces, and how often its forecast is below the real peak.
//!
//! `cargo nextest run -p test-vms --test overcommit --no-capture` prints the table. With `COVEY_TRACES=DIR` set the traces are
//! written there, for `covey-lab simulate overcommit --trace`. `make bench NAME=forecast` replays real traces.

mod plot;
mod traces;

use std::{env, fs::File, io::Write, path::Path, thread};

use estimate::{CPU, MEMORY, Preset};
use test_vms::simulate::overcommit::{Policy, PolicyScore, Rule, Timing, Trace, TraceRow, replay};

use self::traces::Size;

const SEED: u64 = 1;
const MIB: f64 = 1048576.0;
const DAY_MS: u64 = 86_400_000;
const TIMING: Timing = Timing { horizon_ms: DAY_MS, warm_up_ms: 0 };
const COVEY: Policy = Policy::Covey(Preset::Normal);
const RULE: Policy = Policy::Weekly(Rule::NodePeak);

/// The results for one resource.
struct Figures {
    covey: PolicyScore,
    /// The rule of thumb, which has no allowance for new tasks and new nodes.
    rule: PolicyScore,
}

/// The kinds of generated traces.
const KINDS: [&str; 9] =
    ["services", "batch", "leaks", "steps", "correlated", "churn", "uneven", "spiky", "midnight"];

fn to_trace(name: &str, rows: &[traces::Row]) -> Trace {
    if let Some(dir) = env::var_os("COVEY_TRACES") {
        write(&Path::new(&dir).join(format!("{name}.csv")), rows);
    }
    let mut trace = Trace::default();
    for row in rows {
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
    let replay = replay(trace, TIMING, &[COVEY, RULE, Policy::Oracle], || ());
    let scores = replay.scores();
    [CPU, MEMORY].map(|resource| {
        let of = |policy| *scores.iter().find(|s| s.resource == resource && s.policy == policy).unwrap();
        let [covey, rule, oracle] = [COVEY, RULE, Policy::Oracle].map(of);
        println!(
            "{name:10} {:6} covey {:.3} ({:5.2} % too low) rule {:.3} ({:5.2} %) oracle {:.3}",
            ["cpu", "memory"][resource],
            covey.savings_ratio,
            100.0 * covey.violation_rate,
            rule.savings_ratio,
            100.0 * rule.violation_rate,
            oracle.savings_ratio,
        );
        Figures { covey, rule }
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

/// The bounds for the mean over all kinds of traces.
struct Goals {
    max_too_low: f64,
    /// For CPU and memory: the share of the limits that covey must save.
    min_saved: [f64; 2],
}

fn judge_all_kinds(period: &str, size: fn(&str) -> Size, goals: &Goals) {
    let judge = |kind: &str| {
        let rows = traces::make(kind, SEED, size(kind));
        replayed(kind, &to_trace(&format!("{kind}-{period}"), &rows))
    };
    let figures = thread::scope(|scope| {
        KINDS.map(|kind| scope.spawn(move || judge(kind))).map(|thread| thread.join().unwrap())
    });
    for resource in [CPU, MEMORY] {
        let mean = |of: &dyn Fn(&Figures) -> f64| {
            figures.iter().map(|figures| of(&figures[resource])).sum::<f64>() / figures.len() as f64
        };
        let saved = mean(&|f| f.covey.savings_ratio);
        let too_low = mean(&|f| f.covey.violation_rate);
        let rule_too_low = mean(&|f| f.rule.violation_rate);
        println!(
            "together   {:6} covey {saved:.3} ({:5.2} % too low) rule {:.3} ({:5.2} %)",
            ["cpu", "memory"][resource],
            100.0 * too_low,
            mean(&|f| f.rule.savings_ratio),
            100.0 * rule_too_low,
        );
        assert!(
            too_low <= goals.max_too_low && too_low <= rule_too_low,
            "{too_low}, the rule {rule_too_low}"
        );
        assert!(saved >= goals.min_saved[resource], "{saved}");
    }
}

#[test]
fn forecasts_are_rarely_too_low_in_the_first_days_of_a_node() {
    judge_all_kinds("first-days", Size::first_days, &Goals { max_too_low: 0.015, min_saved: [0.54, 0.37] });
}

#[test]
fn forecasts_are_rarely_too_low_over_ten_days() {
    judge_all_kinds("ten-days", |_| Size::TEN_DAYS, &Goals { max_too_low: 0.01, min_saved: [0.57, 0.41] });
}

#[test]
fn two_weeks_of_steady_noise_rarely_exceed_the_forecast() {
    let trace = to_trace("steady", &traces::steady(SEED));
    for score in replay(&trace, TIMING, &[COVEY], || ()).scores() {
        println!("steady: {score:?}");
        assert!(score.savings_ratio >= 0.80 && score.violation_rate <= 0.01, "{score:?}");
    }
}

/// The traces are the same on all machines.
#[test]
fn the_same_seed_gives_the_same_trace() {
    let make = |seed| traces::make("churn", seed, Size::first_days("churn"));
    let [one, two] = [7, 7].map(make);
    assert!(one == two);
    assert!(one != make(8));
}
