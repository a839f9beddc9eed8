//! The arguments of `covey logs`.

use clap::Args;

use crate::{
    args::number,
    values::{names::Target, times::TimeArg},
};

/// Print the logs of a task, or of all tasks of a job
///
/// The task's stdout goes to stdout and its stderr to stderr, byte for byte. On a terminal, control codes are
/// replaced, except for colours and codes that redraw a line. -f follows the log across restarts of the task
/// and the agent, until the task has ended for good. --since is accurate to a few seconds.
///
/// --previous prints the run before the last restart, move or update, or the run of an earlier job with the
/// same name.
///
/// If the job has several tasks, each line starts with the task's name, and --tail applies to each task. For
/// a scheduled job, the newest run is shown. To see another run, give its name, such as backup.17.
///
/// With --json, the `items` are pieces of the log, each with its `stream` and `text`. With -f, each item is
/// printed on its own line.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey logs web\n  covey logs web/0\n  covey logs -f --tail 20 web/0\n  covey logs --since 10m web/0\n  covey logs \
                        --previous web/0    the run before the last restart"
)]
pub(crate) struct Logs {
    /// The job, or the task
    #[arg(value_name = "JOB[/INDEX]")]
    pub(crate) target: Target,
    /// Print new output as it is written
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only the last lines [default: all]
    #[arg(short = 'n', long, value_name = "LINES", value_parser = number::<u64>, allow_negative_numbers = true)]
    pub(crate) tail: Option<u64>,
    /// Only newer output: an age (10m) or a time (2026-05-04T12:00:00Z)
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<TimeArg>,
    /// Print the log of the previous run
    #[arg(long, conflicts_with = "follow")]
    pub(crate) previous: bool,
}

impl Logs {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("show the logs of {}", self.target)
    }
}
