//! The arguments of `covey report sql` and `covey report export`.

use std::path::PathBuf;

use clap::{Args, builder::PossibleValuesParser};
use query::{examples::EXAMPLES, export::Format};

use crate::args::{
    Wide,
    values::times::{DurationArg, TimeArg},
};

/// Query the whole cell's history in SQL
///
/// The statement is a single `select` in the SQLite dialect. Without a statement, the command lists the
/// tables and examples. You see all usage, and the events of the jobs that you may read. A note lists any
/// nodes that did not respond; their rows come from copies.
///
/// The result is limited to 10,000 rows; use `covey report export` for more. Text is truncated to fit 100 columns,
/// except with -o wide.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey report sql\n  covey report sql --example waste\n  \
                        covey report sql \"select kind, count(*) from events group by kind\"")]
pub(crate) struct Sql {
    /// The statement
    pub(crate) statement: Option<String>,
    /// Run this example, and show its statement
    #[arg(long, value_name = "NAME", conflicts_with = "statement", hide_possible_values = true)]
    #[arg(value_parser = PossibleValuesParser::new(EXAMPLES.iter().map(|example| example.name)))]
    pub(crate) example: Option<String>,
    /// End the statement after this time, at most 10m [default: 10s]
    #[arg(long, value_name = "DURATION")]
    pub(crate) timeout: Option<DurationArg>,
    #[command(flatten)]
    pub(crate) wide: Wide,
}

/// Write a part of the history to a file
///
/// WHAT is a table of `covey report sql` (events, usage, band_usage, daily, releases), a statement, `trace` or `cell`. Rows of a table
/// have no particular order. An Avro file contains its schema.
///
/// `trace` is the usage of all tasks for `covey-lab simulate overcommit`. `cell` writes nodes.csv and tasks.csv for `covey-lab simulate
/// placement` into a directory: the nodes and tasks that ran at one moment of the last week.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey report export events --since 1d > events.csv\n  covey report export usage -o usage.avro\n  \
                        covey report export \"select * from daily where owner = 'ann'\" --format jsonl\n  \
                        covey report export trace --step 5m -o week.csv\n  covey report export cell --at 2h -o then"
)]
pub(crate) struct Export {
    /// A table, a statement, trace or cell
    pub(crate) what: String,
    /// Output file, replaced only once complete; for cell, a directory [default: standard output]
    #[arg(short, long, value_name = "PATH")]
    pub(crate) output: Option<PathBuf>,
    /// csv, jsonl or avro [default: by the file's extension, or csv]
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<Format>,
    /// For a table or trace, only rows since this age (1d) or time (2026-05-04T12:00:00Z)
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<TimeArg>,
    /// Only rows before this time
    #[arg(long, value_name = "TIME")]
    pub(crate) until: Option<TimeArg>,
    /// For trace: the time between samples, in whole minutes up to 1d [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = step)]
    pub(crate) step: Option<u64>,
    /// For cell: the moment, as an age or a time [default: 30s]
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<TimeArg>,
}

/// Parses `--step` into seconds.
fn step(text: &str) -> Result<u64, String> {
    match text.parse::<DurationArg>()?.millis() {
        ms @ 1..=86_400_000 if ms.is_multiple_of(60_000) => Ok(ms / 1000),
        _ => Err("must be whole minutes, from 1m to 1d".into()),
    }
}
