//! The arguments of verbs that take one job or a selector.

use std::fmt;

use api::selector::Selector;
use clap::Args;

use crate::values::names::Target;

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

#[derive(Debug, Args)]
pub(crate) struct Stop {
    #[command(flatten)]
    pub(crate) targets: Targets,
    /// Stop only the copies on this node, even while it is cut off. The job is unchanged, so a placer
    /// restarts them
    #[arg(long, conflicts_with = "selector")]
    pub(crate) here: bool,
}

#[derive(Debug, Args)]
#[command(mut_arg("target", only_job))]
pub(crate) struct Rm {
    #[command(flatten)]
    pub(crate) targets: Targets,
    #[command(flatten)]
    pub(crate) data: WithVolumes,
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
