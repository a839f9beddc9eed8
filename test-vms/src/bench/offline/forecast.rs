//! The quality of a node's forecast on real traces. Runs `covey-lab simulate overcommit`; `docs/resources.md` explains the results.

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

struct Trace {
    name: &'static str,
    file: &'static str,
    goals: &'static [Goal],
}

/// The goals for one resource, in percent.
struct Goal {
    resource: &'static str,
    min_saved: Option<f64>,
    max_too_low: f64,
}

const TRACES: [Trace; 3] = [
    Trace {
        name: "Google 2011, 10 days",
        file: "google-2011-10-days.csv.xz",
        goals: &[
            Goal { resource: "CPU", min_saved: Some(69.0), max_too_low: 3.5 },
            Goal { resource: "memory", min_saved: Some(76.0), max_too_low: 6.0 },
        ],
    },
    Trace {
        name: "Bitbrains, 14 days",
        file: "bitbrains-14-days.csv.xz",
        goals: &[
            Goal { resource: "CPU", min_saved: Some(63.0), max_too_low: 9.0 },
            Goal { resource: "memory", min_saved: Some(71.0), max_too_low: 9.0 },
        ],
    },
    Trace {
        name: "PlanetLab, one day",
        file: PLANETLAB,
        goals: &[
            Goal { resource: "CPU", min_saved: Some(74.0), max_too_low: 0.5 },
            Goal { resource: "memory", min_saved: None, max_too_low: 0.1 },
        ],
    },
];

/// The result of `covey-lab simulate overcommit`.
#[derive(Deserialize)]
struct Simulated {
    items: Vec<Score>,
}

#[derive(Deserialize)]
struct Score {
    resource: String,
    savings_ratio: f64,
    violation_rate: f64,
}

/// Replays each trace once, since a replay always gives the same result.
pub(crate) fn run(_count: usize) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for Trace { name, file, goals } in TRACES {
        let Some(path) = find_trace(file)? else {
            rows.push(Row::new(name, f64::NAN, Unit::Percent));
            continue;
        };
        let scores = simulate(&path)?.items;
        for Goal { resource, min_saved, max_too_low } in goals {
            let score = scores.iter().find(|score| score.resource.eq_ignore_ascii_case(resource));
            let score = score
                .ok_or_else(|| Error::Missing(format!("the simulation has no result for {resource}")))?;
            let row = |what: &str, share: f64| {
                Row::new(format!("{name}: {resource} {what}"), 100.0 * share, Unit::Percent)
            };
            rows.extend(min_saved.map(|goal| row("saved", score.savings_ratio).at_least(goal)));
            rows.push(row("forecasts that are too low", score.violation_rate).at_most(*max_too_low));
        }
    }
    Ok(rows)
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
    serde_json::from_str(&output(&mut command)?).map_err(Error::context("parse the simulation's result"))
}
