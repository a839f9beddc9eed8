//! Speed and packing of the planner. Runs the example `planner` and `covey-lab simulate placement`.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use test_vms::{Error, Result, binary};

use crate::measure::examples::Figures;
use crate::measure::samples::Samples;
use crate::peers::output;
use crate::report::{Row, Unit};

const MIN_PER_SECOND: f64 = 200_000.0;
const MIN_DISTINCT_PER_SECOND: f64 = 20_000.0;
/// The throughput with fair shares and reservations, relative to that without them.
const MIN_FAIR_RATIO: f64 = 0.8;
/// For each measurement: its name in the example's output, a description, and the goal in milliseconds.
const PLAN_TIMES: [(&str, &str, f64); 8] = [
    ("unchanged_ms", "a plan in which nothing has changed", 0.1),
    ("reported_ms", "a plan after one node's report", 1.0),
    ("pending_ms", "a plan for 10,000 tasks that do not fit", 20.0),
    ("pending_again_ms", "the next plan for those tasks", 3.0),
    ("preemptors_ms", "a plan for 10,000 tasks that may evict but do not fit", 40.0),
    ("preemptors_again_ms", "the next plan for those tasks that may evict", 3.0),
    ("preemption_median_ms", "a plan for one task that evicts others", 0.5),
    ("preemption_p99_ms", "a plan for one task that evicts others, p99", 1.0),
];

/// Maximum number of nodes for the mixed workload, relative to the lower bound given by its total demand.
const MAX_RATIO_TO_BOUND: f64 = 1.04;
/// Alibaba's GPU cluster trace. It is not in the repository, so this path is looked up in every ancestor of
/// the working directory.
const OPENB: &str = "shared/data/openb";
const OPENB_MIN_PLACED: f64 = 8120.0;
const OPENB_MAX_NODES: f64 = 1220.0;
const OPENB_MAX_RATIO_TO_BEST_FIT: f64 = 0.96;

/// The example's measurements for several generated cells.
struct Cells(Vec<Figures>);

impl Cells {
    fn measure(mode: &str, count: usize) -> Result<Self> {
        let cells = (1..=count).map(|seed| Figures::of("planner", &[mode, &seed.to_string()]));
        Ok(Self(cells.collect::<Result<_>>()?))
    }

    fn median(&self, name: &str) -> f64 {
        self.0.iter().map(|figures| figures.get(name)).collect::<Samples>().median()
    }
}

/// The speed of the planner on `count` cells of 10,000 nodes and 100,000 tasks.
pub(crate) fn speed(count: usize) -> Result<Vec<Row>> {
    let cells = Cells::measure("speed", count)?;
    let row =
        |what: &str, name: &str, unit| Row::new(format!("10,000 nodes: {what}"), cells.median(name), unit);
    let unfair = cells.median("unfair_per_second");
    let mut rows = vec![
        row("placements per second", "shapes_per_second", Unit::Count).at_least(MIN_PER_SECOND),
        row("placements per second if all tasks differ", "distinct_per_second", Unit::Count)
            .at_least(MIN_DISTINCT_PER_SECOND),
        row("placements per second with fair sharing", "fair_per_second", Unit::Count)
            .against("without it", unfair)
            .at_least((MIN_FAIR_RATIO * unfair).ceil()),
    ];
    rows.extend(PLAN_TIMES.map(|(name, what, goal)| row(what, name, Unit::Milliseconds).at_most(goal)));
    Ok(rows)
}

/// The number of nodes that workloads need with covey's policy, and with best fit.
pub(crate) fn packing(count: usize) -> Result<Vec<Row>> {
    let cells = Cells::measure("packing", count)?;
    let row = |workload: &str, other: &str, figure: &str| {
        let nodes = cells.median(&format!("{workload}_covey"));
        Row::new(format!("nodes that the {workload} workload needs"), nodes, Unit::Count)
            .against(other, cells.median(&format!("{workload}_{figure}")))
    };
    let mut rows = vec![
        row("mixed", "best fit", "best-fit").ratio_at_most(1.0),
        row("mixed", "the volume bound", "bound").ratio_at_most(MAX_RATIO_TO_BOUND),
        row("tight", "best fit", "best-fit").ratio_at_most(1.0),
        row("tight", "the volume bound", "bound"),
    ];
    match find_openb() {
        Some(dir) => rows.extend(openb(&dir)?),
        None => {
            println!("  the trace OpenB is missing: no directory above this one contains {OPENB}");
            rows.push(Row::new("trace OpenB", f64::NAN, Unit::Count));
        }
    }
    Ok(rows)
}

fn find_openb() -> Option<PathBuf> {
    std::env::current_dir().ok()?.ancestors().map(|above| above.join(OPENB)).find(|dir| dir.exists())
}

/// The result of `covey-lab simulate placement --compact`.
#[derive(Deserialize)]
struct Simulated {
    placed: f64,
    nodes_used: f64,
    nodes_needed: f64,
}

fn openb(dir: &Path) -> Result<[Row; 3]> {
    let simulate = |policy: &str| -> Result<Simulated> {
        let mut command = Command::new(binary::lab()?);
        command.args(["simulate", "placement", "--compact", "--json", "--policy", policy]);
        command.arg("--nodes").arg(dir.join("nodes.csv")).arg("--tasks").arg(dir.join("tasks.csv"));
        serde_json::from_str(&output(&mut command)?).map_err(Error::context("parse the simulation's result"))
    };
    let covey = simulate("covey")?;
    let best_fit = simulate("best-fit")?;
    Ok([
        Row::new("trace OpenB: tasks placed", covey.placed, Unit::Count)
            .against("best fit", best_fit.placed)
            .at_least(OPENB_MIN_PLACED),
        Row::new("trace OpenB: nodes used", covey.nodes_used, Unit::Count)
            .against("best fit", best_fit.nodes_used)
            .at_most(OPENB_MAX_NODES),
        Row::new("trace OpenB: nodes needed after compaction", covey.nodes_needed, Unit::Count)
            .against("best fit", best_fit.nodes_needed)
            .ratio_at_most(OPENB_MAX_RATIO_TO_BEST_FIT),
    ])
}
