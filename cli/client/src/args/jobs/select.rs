//! The arguments of stop, start, restart, scale and rm.

use api::selector::Selector;
use clap::Args;

use super::{
    targets::{Name, Targets, required},
    wait_options::WaitOptions,
};
use crate::args::number;

/// Stop jobs, tasks or stacks
///
/// Each task gets SIGTERM, and SIGKILL after its grace period. A task that was stopped by its index stays stopped until
/// it is started or its job changes. The command returns when the cell has committed the stop; tasks may still be
/// stopping.
///
/// A stack stops in reverse dependency order. The cell finishes that even if you interrupt the command.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey stop web\n  covey stop web/2\n  covey stop -l team=shop")]
#[command(mut_arg("names", required))]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) targets: Targets,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
    /// Stop only the copies on this node, even while it is cut off. The job is unchanged, so a placer
    /// restarts them
    #[arg(long, conflicts_with = "selector")]
    pub(crate) here: bool,
}

/// Remove jobs or stacks
///
/// The jobs of a stack or a file are stopped first, and removed once their containers have exited. A job that you name or
/// select with -l is removed only if it has ended, unless you add --force. The cell finishes a removal even if you interrupt
/// the command. A stack keeps its variables, secrets and history for as long as it has volumes.
///
/// The cell forgets the job and its versions. The logs and files of its tasks are deleted later, like
/// those of any ended task. Its volumes are kept unless you add --volumes.
///
/// `covey rm` needs a name or -l. Without either, `covey down` looks for compose.yaml in this directory and above it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey rm etl\n  covey rm --force web\n  covey rm compose.yaml --volumes\n  covey rm -l team=shop"
)]
pub(crate) struct Rm {
    #[command(flatten)]
    pub(crate) targets: Targets,
    #[command(flatten)]
    pub(crate) data: WithVolumes,
    /// Stop jobs that are still active
    #[arg(long, short)]
    pub(crate) force: bool,
    /// Leave the active jobs of a stack alone. This implements `covey compose rm`
    #[arg(long, hide = true)]
    pub(crate) ended: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

impl Rm {
    /// Completes "cannot …" in error messages. It must not sound as if covey tried to delete a file.
    pub(crate) fn action(&self) -> String {
        match self.targets.names.first() {
            _ if self.targets.is_empty() => "remove jobs".into(),
            Some(Name::File(_)) => format!("remove the jobs of {}", self.targets),
            _ => format!("remove {}", self.targets),
        }
    }
}

/// Restart jobs, tasks or stacks
///
/// Each task is stopped as by `covey stop`, and started again on the same node with the same image and settings.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey restart web\n  covey restart web/2\n  covey restart resize --failed"
)]
#[command(mut_arg("names", required))]
pub(crate) struct Restart {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Run only the failed tasks of a batch job again, and leave its running tasks alone
    #[arg(long)]
    pub(crate) failed: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

/// Start stopped jobs, tasks or stacks
///
/// You need no file: a job starts with the definition, count, images and volumes that it had. Jobs wait for the jobs that
/// they depend on. Rights and quota are checked as for `covey run`. The job keeps its version and history.
///
/// Without a name, covey looks for compose.yaml in this directory and above it. If you name a service of that file, the
/// services that it depends on start too.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey start web")]
pub(crate) struct Start {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Start an earlier image on data that a later one has opened, without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

/// Change the number of tasks of a job
///
/// This sets `count` in the job's document. A later `covey run` of a file that has a `count` sets it again.
///
/// If the job's count is a range, this pins the count instead. The service then neither scales nor sleeps until you run
/// `covey scale JOB auto`.
///
/// With a stack or -l, jobs that keep data in a volume are skipped. Scale such a job by its own name.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey scale web 5\n  covey scale web auto\n  covey scale -l tier=front 2"
)]
#[command(override_usage = "covey scale [OPTIONS] [NAME]... <N|auto>")]
pub(crate) struct Scale {
    /// Jobs, stacks or files, followed by the number of tasks or `auto`
    #[arg(value_name = "NAME", required = true, allow_negative_numbers = true)]
    words: Vec<String>,
    /// Select jobs by label: team=shop,tier!=db. Add owner=NAME for another owner's jobs
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
    /// Do not ask before several tasks write to the same volume
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

impl Scale {
    /// Returns the targets and the count, which is `None` for `auto`.
    pub(crate) fn split(&self) -> Result<(Targets, Option<u32>), String> {
        // Compose writes `web=3`.
        let words: Vec<String> =
            self.words.iter().flat_map(|word| word.split('=')).map(String::from).collect();
        let (count, names) = words.split_last().ok_or("the number of tasks is missing")?;
        if count == "auto" {
            return Ok((Targets::of_jobs(names, self.selector.as_ref())?, None));
        }
        let count: u32 = number(count)
            .map_err(|why| format!("the last argument, `{count}`, {why} (example: covey scale web 3)"))?;
        Ok((Targets::of_jobs(names, self.selector.as_ref())?, Some(count)))
    }
}

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Args)]
pub(crate) struct WithVolumes {
    /// Also delete the volumes and their data, after confirmation. External volumes stay
    #[arg(long, short)]
    pub(crate) volumes: bool,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "volumes")]
    pub(crate) yes: bool,
}
