//! Speed and packing of the planner: runs the examples `planner` and `large_cell`, and `covey simulate placement`.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::Value;
use test_vms::{Error, Result};

use crate::peers::{example, output};
use crate::report::{show_at_least, show_at_most};

/// Name of the figure, its title, and its goal in milliseconds.
const MAX_TIMES: [(&str, &str, f64); 8] = [
    ("unchanged_ms", "nothing changed", 0.1),
    ("reported_ms", "one node reported", 1.0),
    ("pending_ms", "10,000 pending, none fits", 20.0),
    ("pending_again_ms", "  again", 3.0),
    ("preemptors_ms", "  with the right to evict", 40.0),
    ("preemptors_again_ms", "  again", 3.0),
    ("preemption_median_ms", "one preemptor, median", 0.5),
    ("preemption_p99_ms", "  p99", 1.0),
];
const MIN_PER_SECOND: f64 = 200_000.0;
const MIN_DISTINCT_PER_SECOND: f64 = 20_000.0;
/// The threshold of kube-scheduler's own performance test.
const KUBERNETES_PER_SECOND: f64 = 270.0;
const MAX_PERCENT_ABOVE_BOUND: f64 = 4.0;
const MAX_OFFERED_MS: f64 = 1000.0;
const MAX_PLACER_MIB: f64 = 1024.0;
/// Alibaba's trace of a GPU cluster. Not in the repository: a directory above it may have this path.
const OPENB: &str = "shared/data/openb";
const OPENB_MIN_PLACED: f64 = 8120.0;
const OPENB_MAX_NODES: f64 = 1220.0;
const OPENB_MIN_PERCENT_SAVED: f64 = 4.0;

/// `count`: the number of generated cells.
pub(crate) fn run(count: usize) -> Result<bool> {
    let mut met = true;
    for seed in (1..=count).map(|seed| seed.to_string()) {
        let speed = figures("planner", &["speed", &seed])?;
        println!("  cell {seed}: 10,000 nodes, 100,000 tasks of {} shapes", speed("shapes_jobs"));
        met &= show_at_least("placements from empty", speed("shapes_per_second"), MIN_PER_SECOND, "/s");
        println!(
            "    {:.0} × kube-scheduler (known result)",
            speed("shapes_per_second") / KUBERNETES_PER_SECOND
        );
        met &= show_at_least(
            "  all shapes different",
            speed("distinct_per_second"),
            MIN_DISTINCT_PER_SECOND,
            "/s",
        );
        for (name, title, goal) in MAX_TIMES {
            met &= show_at_most(title, speed(name), goal, "ms");
        }
        let nodes = figures("planner", &["packing", &seed])?;
        for workload in ["mixed", "tight"] {
            let [covey, best_fit, bound] =
                ["covey", "best-fit", "bound"].map(|of| nodes(&format!("{workload}_{of}")));
            let above = (covey / bound - 1.0) * 100.0;
            met &= show_at_most(&format!("{workload} load, against best fit"), covey, best_fit, "nodes");
            match workload {
                "mixed" => {
                    met &= show_at_most("  above the volume bound", above, MAX_PERCENT_ABOVE_BOUND, "%")
                }
                _ => println!(
                    "    above the volume bound     {above:7.1} %   a known limit: see docs/placement.md"
                ),
            }
        }
    }
    let offered = figures("large_cell", &["2000", "20000"])?("offered_ms");
    met &= show_at_most("1,000 offers, 2,000 nodes", offered, MAX_OFFERED_MS, "ms");
    let large = figures("large_cell", &["10000", "100000"])?;
    met &= show_at_most(
        &format!("placer of {} tasks", large("running")),
        large("placer_mib"),
        MAX_PLACER_MIB,
        "MiB",
    );
    Ok(met & openb()?)
}

/// Runs an example, and returns its figures by name. One that is missing is NaN, which meets no goal.
pub(crate) fn figures(program: &str, args: &[&str]) -> Result<impl Fn(&str) -> f64 + use<>> {
    let stdout = output(Command::new(example(program)?).args(args))?;
    let lines = stdout.lines().filter_map(|line| line.split_once(' '));
    let all: BTreeMap<String, f64> =
        lines.filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?))).collect();
    Ok(move |name: &str| all.get(name).copied().unwrap_or(f64::NAN))
}

fn openb() -> Result<bool> {
    let here = std::env::current_dir().unwrap_or_default();
    let dir = here.ancestors().map(|above| above.join(OPENB)).find(|dir| dir.exists());
    let dir = dir.ok_or_else(|| Error::Missing(format!("no directory above this one has {OPENB}")))?;
    let simulate = |policy: &str| -> Result<[f64; 3]> {
        let mut command = Command::new(test_vms::binary::covey()?);
        command.args(["simulate", "placement", "--compact", "--json", "--policy", policy]);
        command.arg("--nodes").arg(dir.join("nodes.csv")).arg("--tasks").arg(dir.join("tasks.csv"));
        let result: Value = serde_json::from_str(&output(&mut command)?).unwrap_or_default();
        let [placed, used, needed] =
            ["placed", "nodes_used", "nodes_needed"].map(|key| result[key].as_f64().unwrap_or(f64::NAN));
        println!("  OpenB, {policy}: {placed} placed on {used} nodes; compacted: {needed} nodes");
        Ok([placed, used, needed])
    };
    simulate("first-fit")?;
    let ([.., best_fit], [placed, used, needed]) = (simulate("best-fit")?, simulate("covey")?);
    Ok(show_at_least("OpenB, placed", placed, OPENB_MIN_PLACED, "tasks")
        & show_at_most("  on", used, OPENB_MAX_NODES, "nodes")
        & show_at_least(
            "  compacted, below best fit",
            (1.0 - needed / best_fit) * 100.0,
            OPENB_MIN_PERCENT_SAVED,
            "%",
        ))
}
