//! The arguments of the verbs for updates.

use std::path::PathBuf;

use api::JobName;
use clap::Args;

use crate::{args::number, jobfile::DocumentOverride, values::times::DurationArg};

#[derive(Debug, Args)]
pub(crate) struct OfJob {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: JobName,
}

/// Roll a job back to an earlier version
///
/// While an update is in progress, this is the same as `covey abort`. Otherwise all tasks get the previous
/// version, or the one that you give, without stages. `covey history` lists the versions.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey rollback web\n  covey rollback web 4")]
pub(crate) struct Rollback {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: JobName,
    /// Version number [default: the version that ran previously]
    #[arg(value_name = "VERSION", value_parser = version)]
    pub(crate) version: Option<u64>,
}

impl Rollback {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("roll back {}", self.job)
    }
}

/// Parses a version number, written as `4` or `v4`.
fn version(text: &str) -> Result<u64, &'static str> {
    number(text.strip_prefix('v').unwrap_or(text))
}

/// Show what `covey run` would change, task by task, without changing anything
///
/// "in place" means that the task gets new limits and keeps running, "restart" that it restarts on its node,
/// and "move" that its node has no room for the new version. The placer computes this as it would for `run`,
/// and lists the lower-priority tasks that it would evict.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey diff web.toml")]
pub(crate) struct Diff {
    /// Job files or configurations; - for standard input
    #[arg(value_name = "FILE", required = true)]
    pub(crate) files: Vec<String>,
    /// Override a value, for example task.memory=64MiB; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<DocumentOverride>,
    /// Let a job file read this path outside its folder; may be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) allow_read: Vec<PathBuf>,
    /// Owner of the jobs, such as a team [default: you]
    #[arg(long, value_name = "OWNER", value_parser = crate::args::cell::parse_user_name)]
    pub(crate) owner: Option<String>,
}

impl Diff {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        "show what would change".into()
    }
}

/// Change single values of a job, without its file
///
/// Keys and values are the same as in job files. All other values are kept, and so are the job's images
/// unless you set one. The change is rolled out as after `covey run`. A later `covey run` of the job's file
/// restores the values in the file. If the file names no band and no priority, the job keeps its band.
///
/// `task.memory=1GiB` sets both the request and the limit. `task.memory.max=4GiB` sets only the limit, and the request
/// follows the measured use. `task.memory={}` makes both automatic again. The same applies to `task.cpu`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey set web task.memory.max=4GiB\n  covey set web task.image=app:2 --wait\n  covey set \
    web 'require=[\"disk=ssd\"]' --dry-run"
)]
pub(crate) struct Set {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: JobName,
    /// New values, for example task.memory=1GiB
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = DocumentOverride::positional)]
    pub(crate) values: Vec<DocumentOverride>,
    /// Allow a version that was rolled back, or a job that has ended
    #[arg(long)]
    pub(crate) again: bool,
    /// Proceed even if another job needs what this one stops providing
    #[arg(long)]
    pub(crate) force: bool,
    /// Only show what would change, as `covey diff` does
    #[arg(long, conflicts_with_all = ["wait", "again"])]
    pub(crate) dry_run: bool,
    /// Wait until the job is settled, and show its progress
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
}

impl Set {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("change {}", self.job)
    }
}

/// Start a run of a scheduled job now
///
/// This also works while the schedule is paused, and does not change the next scheduled time. If another run
/// is still active, the job needs overlap = "allow". `covey job JOB` lists the runs.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey job trigger backup --wait")]
pub(crate) struct Trigger {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: JobName,
    /// Wait until the run has ended; exit with 1 if it fails
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
}
