//! The arguments of `covey ps` and `covey show`.

use api::selector::Selector;
use clap::Args;

use crate::values::names::Target;

/// List jobs
///
/// Jobs that have ended are only shown with --all, and with --json.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey ps")]
pub(crate) struct Ps {
    /// Also list jobs that have ended
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Only jobs with these labels: team=shop,tier!=db. Also takes owner, kind, band and state
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
}

impl Ps {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        "list jobs".into()
    }
}

/// Show a job or a task in detail
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey show web\n  covey show web/0")]
pub(crate) struct Show {
    /// The job, or the task
    #[arg(value_name = "JOB[/INDEX]")]
    pub(crate) target: Target,
    /// Show the environment variables with their values
    #[arg(long)]
    pub(crate) show_env: bool,
}

impl Show {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("show {}", self.target)
    }
}
