//! The arguments of `covey logs`.

use clap::Args;

use crate::args::{jobs::targets::Targets, number, values::times::TimeArg};

/// Print the logs of jobs, tasks or stacks
///
/// The task's stdout goes to stdout and its stderr to stderr, byte for byte. On a terminal, control codes are
/// replaced, except for colours and codes that redraw a line. -f follows the log across restarts of the task
/// and the agent, and adds new tasks, until all tasks have ended for good.
///
/// --previous prints the run before the last restart, move or update, or the run of an earlier job with the
/// same name.
///
/// The lines of several tasks are interleaved by time, and each starts with its task's name. --tail applies to
/// each task. For a scheduled job, the newest run is shown.
/// To see another run, give its name, such as backup.17.
///
/// With --json, the `items` are pieces of the log, each with its `stream` and `text`. With -f, each item is
/// printed on its own line.
///
/// --access prints the latest requests for one job's domains, merged from all public nodes. With --json, each
/// item is a request.
///
/// Without a name, covey looks for compose.yaml in this directory and above it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey logs web\n  covey logs -f shop\n  covey logs -t web db\n  covey logs -f --tail 20 web/0\n  covey logs --since 10m web/0\n  covey logs \
                        --previous web/0    the run before the last restart"
)]
pub(crate) struct Logs {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Print new output as it is written
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show when each line was written, in UTC
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    /// Print only the last lines [default: all]
    #[arg(short = 'n', long, value_name = "LINES", value_parser = number::<u64>, allow_negative_numbers = true)]
    pub(crate) tail: Option<u64>,
    /// Only newer output: an age (10m) or a time (2026-05-04T12:00:00Z)
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<TimeArg>,
    /// Print the log of the previous run
    #[arg(long, conflicts_with = "follow")]
    pub(crate) previous: bool,
    /// Print the requests for the job's domains instead
    #[arg(long, conflicts_with = "previous")]
    pub(crate) access: bool,
}
