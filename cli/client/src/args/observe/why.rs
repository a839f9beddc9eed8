//! The arguments of `covey why`.

use clap::Args;

use crate::args::jobs::targets::Targets;

/// Explain problems in the cell, or why a job or task does not run, with fixes
///
/// Without an argument, lists all problems in the cell, one per cause, worst first.
///
/// For a job that fails, shows the cause, the last lines of the log and the command that helps.
///
/// For a job that waits, each fix is a command that needs no job file. covey has tried it on a copy of the
/// cell's state, and checked that no similar task of the job is left waiting. Changes to nodes are listed
/// first, then fixes that give the job less, then fixes at the expense of other jobs.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey why\n  covey why web\n  covey why web/2\n  covey why --fit")]
pub(crate) struct Why {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Show the largest tasks that fit now, by band
    #[arg(long, conflicts_with_all = ["names", "selector"])]
    pub(crate) fit: bool,
}
