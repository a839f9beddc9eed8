//! The arguments of verbs that take one job or a selector.

use std::fmt;

use api::{JobName, selector::Selector};
use clap::Args;

use crate::{args::number, values::names::Target};

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Targets {
    /// The job, or the task
    #[arg(value_name = "JOB[/INDEX]")]
    pub(crate) target: Option<Target>,
    /// All your jobs with these labels: team=shop,tier!=db. With owner=NAME those of that owner
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
}

/// Stop a job, or one of its tasks
///
/// Each task gets SIGTERM, and SIGKILL after its grace period. A task that was stopped by its index stays stopped until
/// it is restarted or its job changes. The command returns when the cell has committed the stop; tasks may still be
/// stopping.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey stop web\n  covey stop web/2\n  covey stop -l team=shop")]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Stop only the copies on this node, even while it is cut off. The job is unchanged, so a placer
    /// restarts them
    #[arg(long, conflicts_with = "selector")]
    pub(crate) here: bool,
}

impl Stop {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("stop {}", self.targets)
    }
}

/// Remove a job that has ended
///
/// The cell forgets the job and its versions. The logs and files of its tasks are deleted later, like
/// those of any ended task. Its volumes are kept unless you add --volumes.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey rm etl")]
#[command(mut_arg("target", only_job))]
pub(crate) struct Rm {
    #[command(flatten)]
    pub(crate) targets: Targets,
    #[command(flatten)]
    pub(crate) data: WithVolumes,
}

impl Rm {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("remove {}", self.targets)
    }
}

/// Restart the tasks of a job, or one of them
///
/// Each task is stopped as by `covey stop`, and started again on the same node with the same image and settings.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey restart web\n  covey restart web/2")]
pub(crate) struct Restart {
    #[command(flatten)]
    pub(crate) targets: Targets,
}

impl Restart {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("restart {}", self.targets)
    }
}

/// Start a stopped job or task again
#[derive(Debug, Args)]
#[command(after_help = "Example: covey start web")]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) targets: Targets,
}

impl Start {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("start {}", self.targets)
    }
}

/// Change the number of tasks of a job
///
/// This sets `count` in the job's document. A later `covey run` of a file that has a `count` sets it again.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey scale web 5")]
pub(crate) struct Scale {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: JobName,
    /// Number of tasks
    #[arg(value_name = "N", value_parser = number::<u32>, allow_negative_numbers = true)]
    pub(crate) count: u32,
}

impl Scale {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("scale {}", self.job)
    }
}

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Args)]
pub(crate) struct WithVolumes {
    /// Also delete the volumes and their data, after confirmation
    #[arg(long)]
    pub(crate) volumes: bool,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "volumes")]
    pub(crate) yes: bool,
}

/// Restricts the target to a job, for verbs that do not accept a task.
fn only_job(arg: clap::Arg) -> clap::Arg {
    let parse = |text: &str| crate::values::names::parse_job(text).map(|job| Target { job, index: None });
    arg.value_name("JOB").help("NAME or OWNER/NAME").value_parser(parse)
}

impl fmt::Display for Targets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.target.iter().try_for_each(|target| target.fmt(f))?;
        self.selector.iter().try_for_each(|selector| write!(f, "the jobs with {selector}"))
    }
}
