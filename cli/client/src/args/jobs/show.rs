//! The arguments of `covey ps` and `covey show`.

use clap::Args;

use super::targets::{Targets, required};
use crate::args::Wide;

/// List jobs with their state and URL
///
/// Jobs that have ended are only shown if you name them, with --all, and with --json. If you name a task, the list shows tasks.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey ps\n  covey ps shop\n  covey ps -l state=failing\n  covey ps --all"
)]
pub(crate) struct Ps {
    /// Also list jobs that have ended
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Print only the names, one per line. It has no effect with --json
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) targets: Targets,
    #[command(flatten)]
    pub(crate) wide: Wide,
}

/// Show jobs with their tasks and definition, or single tasks
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey show web\n  covey show web/0\n  covey show web --toml")]
#[command(mut_arg("names", required))]
pub(crate) struct Show {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Print only the job file, which `covey run` accepts. It includes the values of environment variables
    #[arg(long)]
    pub(crate) toml: bool,
    /// Show the environment variables with their values
    #[arg(long)]
    pub(crate) show_env: bool,
}
