//! The quality of a node's forecast on real traces. Runs `covey-lab simulate overcommit`; `docs/borg-experiments.md` explains the results.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use tempfile::NamedTempFile;
use test_vms::{Error, Result, binary};

use crate::peers::output;
use crate::report::{Row, Unit};

/// The traces are not in the repository, so this path is looked up in every ancestor of the working directory.
const DATA: &str = "shared/data";
pub(crate) const PLANETLAB: &str = "planetlab-20110303.csv";

/// The first week of a trace is not scored, because the forecast and the rule of thumb both look back that far.
const WARM_UP: &str = "7d";
/// The goals for the harm on every trace, in percent.
const MAX_WORK_LOST: f64 = 0.5;
const MAX_MEMORY_SHORTAGES: f64 = 0.1;

struct Trace {
    name: &'static str,
    file: &'static str,
    goals: [Goal; 2],
    /// The goal for the batch work that is gained, in percent of the nodes' CPU time.
    min_gained: f64,
}

/// The goals for one resource, in percent.
struct Goal {
    resource: &'static str,
    min_saved: f64,
    max_too_low: f64,
}

const TRACES: [Trace; 2] = [
    Trace {
        name: "Google 2011",
        file: "google-2011-10-days.csv.xz",
        goals: [
            Goal { resource: "CPU", min_saved: 65.0, max_too_low: 1.0 },
            Goal { resource: "memory", min_saved: 72.0, max_too_low: 1.0 },
        ],
        min_gained: 65.0,
    },
    Trace {
        name: "Bitbrains",
        file: "bitbrains-14-days.csv.xz",
        goals: [
            Goal { resource: "CPU", min_saved: 63.0, max_too_low: 4.0 },
            Goal { resource: "memory", min_saved: 68.0, max_too_low: 4.0 },
        ],
        min_gained: 50.0,
    },
];

/// The result of `covey-lab simulate overcommit`.
#[derive(Deserialize)]
struct Simulated {
    items: Vec<Score>,
    /// Both forms of the rule of thumb, tuned to covey's risk.
    equal_risk: Vec<Score>,
    evictions: [BatchOutcome; 1],
}

#[derive(Deserialize)]
struct Score {
    resource: String,
    savings_ratio: f64,
    violation_rate: f64,
}

#[derive(Deserialize)]
struct BatchOutcome {
    gained_ratio: f64,
    lost_ratio: f64,
    memory_shortage_rate: f64,
}

/// Replays each trace once, since a replay always gives the same result.
pub(crate) fn run(_count: usize) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for trace in &TRACES {
        match find_trace(trace.file)? {
            Some(path) => rows.extend(trace.rows(&simulate(&path)?)?),
            None => rows.push(Row::new(trace.name, f64::NAN, Unit::Percent)),
        }
    }
    Ok(rows)
}

impl Trace {
    fn rows(&self, simulated: &Simulated) -> Result<Vec<Row>> {
        let row =
            |what: &str, share: f64| Row::new(format!("{}: {what}", self.name), 100.0 * share, Unit::Percent);
        let mut rows = Vec::new();
        for Goal { resource, min_saved, max_too_low } in &self.goals {
            let covey = best_score(&simulated.items, resource)?;
            let rule = best_score(&simulated.equal_risk, resource)?;
            let saved = row(&format!("{resource} saved"), covey.savings_ratio).at_least(*min_saved);
            rows.push(saved.against("the week's peak, tuned to equal risk", 100.0 * rule.savings_ratio));
            let too_low = row(&format!("{resource} forecasts that are too low"), covey.violation_rate);
            rows.push(too_low.at_most(*max_too_low));
        }
        let [batch] = &simulated.evictions;
        rows.extend([
            row("CPU time gained for batch work", batch.gained_ratio).at_least(self.min_gained),
            row("batch work lost to evictions", batch.lost_ratio).at_most(MAX_WORK_LOST),
            row("samples in which production outgrew the free memory", batch.memory_shortage_rate)
                .at_most(MAX_MEMORY_SHORTAGES),
        ]);
        Ok(rows)
    }
}

/// Returns the score that saves most of the resource.
fn best_score<'a>(scores: &'a [Score], resource: &str) -> Result<&'a Score> {
    scores
        .iter()
        .filter(|score| score.resource.eq_ignore_ascii_case(resource))
        .max_by(|one, other| one.savings_ratio.total_cmp(&other.savings_ratio))
        .ok_or_else(|| Error::Missing(format!("the simulation has no result for {resource}")))
}

/// Looks for a trace, and prints a message if it is missing.
pub(crate) fn find_trace(file: &str) -> Result<Option<PathBuf>> {
    let here = std::env::current_dir().map_err(Error::context("find the working directory"))?;
    let found = here.ancestors().map(|above| above.join(DATA).join(file)).find(|path| path.exists());
    if found.is_none() {
        println!("  a trace is missing: no directory above this one contains {DATA}/{file}");
    }
    Ok(found)
}

fn simulate(trace: &Path) -> Result<Simulated> {
    let unpacked = NamedTempFile::new().map_err(Error::context("create a temporary file"))?;
    let writer = unpacked.reopen().map_err(Error::file("open", unpacked.path()))?;
    // With `--force`, xz copies a file that is not compressed.
    output(Command::new("xz").args(["--decompress", "--stdout", "--force"]).arg(trace).stdout(writer))?;
    let mut command = Command::new(binary::lab()?);
    command.args(["simulate", "overcommit", "--json", "--policy", "covey", "--trace"]).arg(unpacked.path());
    command.args(["--warm-up", WARM_UP, "--equal-risk", "--evictions"]);
    serde_json::from_str(&output(&mut command)?).map_err(Error::context("parse the simulation's result"))
}
