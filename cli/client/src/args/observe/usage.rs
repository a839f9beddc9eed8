//! Verbs about limits, reservations and usage: usage, top, advise.

use api::{JobName, observe::usage::UsageBy};
use clap::Args;

use crate::args::values::times::{DurationArg, TimeArg};

/// Show requests, reservations and usage by band, owner, job, node or task
///
/// REQUEST is what the placer and the quota count. LIMIT (with --by task) is the most that a task may use. AUTO names the
/// resources whose request follows their usage.
///
/// RESERVED is what their nodes expect them to need now. USED is what they use.
/// RECLAIMED (with -o wide) is REQUEST minus RESERVED; batch and free tasks may use it. EVICTED counts the evictions of the last 24 hours; --json
/// has their causes.
///
/// By band, the command also shows the capacity that is left for new tasks, how long tasks wait for CPU, memory or IO, and how
/// many of the terminated tasks got SIGTERM and their full grace period (notice). Tasks that were killed without SIGTERM, at a
/// limit of their own or for lack of time, are not counted there.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey report usage\n  covey report usage --by job\n  covey report usage --by owner --since 6d\n  covey report usage --by node --json"
)]
pub(crate) struct Usage {
    /// Group by band, owner, job, node or task
    #[arg(long, value_name = "WHAT", default_value = "band", value_parser = parse_by)]
    pub(crate) by: UsageBy,
    /// Show usage since an age (6d) or time, including deleted jobs; history goes back a week
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<TimeArg>,
    #[command(flatten)]
    pub(crate) wide: crate::args::Wide,
}

fn parse_by(text: &str) -> Result<UsageBy, &'static str> {
    text.parse().map_err(|_| "must be band, owner, job, node or task")
}

/// Show live usage of nodes, bands and tasks
///
/// The bars show parts of a node's capacity: # used, + reserved beyond that, - limits beyond that. Keys: c, m and n sort tasks by
/// CPU, memory or name; q quits. Without a terminal the command prints one page after another. With --json it prints one
/// document, or with -n one per line.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey report top\n  covey report top --json")]
pub(crate) struct Top {
    /// Number of updates [default: until q or Ctrl-C]
    #[arg(short = 'n', long, value_name = "N", value_parser = count, allow_negative_numbers = true)]
    pub(crate) count: Option<u64>,
}

fn count(text: &str) -> Result<u64, &'static str> {
    crate::args::number_within(text, 1.., "must be a number of updates, 1 or more")
}

/// Recommend CPU and memory limits for jobs, from their measured usage
///
/// Nodes record how much CPU and memory the tasks of each job use; the weight of a measurement halves every day. THROTTLED is the
/// share of time in which a task needs more CPU than its limit, OOM/DAY the probability that it reaches its memory limit within a
/// day: at the current limit → at the recommended one. `?` means unknown: the task was often at its limit, so its real need was
/// never measured, and a higher limit is worth a try.
///
/// --apply changes the limits of running tasks without a restart. A later `covey run` of the job's file sets the values of the
/// file again.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey report advise\n  covey report advise web --risk low\n  covey report advise web --apply\n  covey report advise --history 10m --json"
)]
pub(crate) struct Advise {
    /// NAME or OWNER/NAME [default: all jobs]
    #[arg(value_name = "JOB", value_parser = crate::args::values::names::parse_job)]
    pub(crate) job: Option<JobName>,
    /// Risk: low (0.1 %), normal (1 %), high (5 %) or N%
    #[arg(long, value_name = "RISK", default_value = "normal", value_parser = parse_risk)]
    pub(crate) risk: f64,
    /// Minimum time for which a job must have been measured
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    pub(crate) history: DurationArg,
    /// Set the recommended limits
    #[arg(long)]
    pub(crate) apply: bool,
    #[command(flatten)]
    pub(crate) waiting: crate::args::jobs::wait_options::WaitOptions,
}

/// Parses `--risk` into a probability from 0 to 1.
fn parse_risk(text: &str) -> Result<f64, &'static str> {
    let percent = match text {
        "low" => 0.1,
        "normal" => 1.0,
        "high" => 5.0,
        other => other.strip_suffix('%').and_then(|n| n.trim().parse().ok()).unwrap_or(f64::NAN),
    };
    let sane = (0.001..=50.0).contains(&percent);
    sane.then_some(percent / 100.0).ok_or("must be low, normal, high, or a percentage from 0.001% to 50%")
}
