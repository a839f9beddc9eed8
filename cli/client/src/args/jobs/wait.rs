//! The arguments of `covey wait`, and of the verbs that let an update continue.

use api::JobName;
use clap::{Args, ValueEnum};

use super::{targets::Targets, wait_options::WaitOptions};
use crate::args::values::times::DurationArg;

/// Wait until jobs are ready, stopped or gone
///
/// By default, the command waits as `covey run --wait` does: until all tasks of a service are running and
/// healthy, or all tasks of a batch job have succeeded. For `ready`, a task stands for its whole job.
///
/// The command exits with 1 if a job cannot become ready, or after --timeout. It changes nothing.
///
/// Without a name, covey looks for compose.yaml in this directory and above it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey wait shop --timeout 2m\n  covey wait web --for stopped")]
pub(crate) struct Wait {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// The condition to wait for
    #[arg(long = "for", value_name = "CONDITION", value_enum, default_value = "ready")]
    pub(crate) condition: Goal,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION")]
    pub(crate) timeout: Option<DurationArg>,
}

/// The condition to wait for.
// The variants have no doc comments, because clap would show them in the help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    // A service runs its newest version and has completed all restarts, or a batch job has succeeded. A task stands
    // for its whole job.
    Ready,
    // The job or task is not meant to run, and its containers have exited.
    Stopped,
    // The job does not exist, and its containers have exited.
    Gone,
}

// The arguments of `resume`, `promote` and `abort`.
#[derive(Debug, Args)]
pub(crate) struct Proceed {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::args::values::names::parse_job)]
    pub(crate) job: JobName,
    #[command(flatten)]
    pub(crate) waiting: WaitOptions,
}
