//! The arguments of `covey up`.

use std::{collections::BTreeMap, path::PathBuf, str::FromStr};

use api::JobName;
use clap::{Args, ValueEnum};

use super::{run::Run, stack::ComposeOptions, wait_options::WaitOptions};
use crate::{
    args::{number, values::names::parse_job},
    jobfile::DocumentOverride,
};

/// Deploy a Compose file, or some of its services
///
/// Without a file, covey looks for compose.yaml in this directory and above it. It builds the images, and updates the
/// services that have changed as one release. If one of them fails, all of them are rolled back.
///
/// If you name services, covey deploys only those and the services that they depend on. All others stay as they are.
///
/// With --rehearse, covey first tries the release on a confined copy of the stack and its data. The real release begins only
/// if that succeeds. --data-from starts such a copy under a name of your choice, and keeps it.
///
/// The command also accepts the job files of `covey run`, but never an image. `covey compose` takes the exact syntax of
/// `docker compose`, for use in scripts.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey up --wait\n  covey up --no-deps web\n  covey up -f compose.prod.yaml --scale web=3\n  covey up --rehearse --wait\n  covey up --stack staging --data-from shop"
)]
pub(crate) struct Up {
    /// Services of the Compose file, or files [default: all services of compose.yaml]
    #[arg(value_name = "SERVICE|FILE")]
    pub(crate) words: Vec<String>,
    /// A file, as with `docker compose -f`; may be repeated
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<String>,
    #[command(flatten)]
    waiting: WaitOptions,
    /// Leave out the services that the named ones depend on
    #[arg(long)]
    no_deps: bool,
    /// Override the number of tasks of one service; may be repeated
    #[arg(long, value_name = "SERVICE=N")]
    pub(crate) scale: Vec<ServiceCount>,
    /// When to ask the registry for newer images [default: each service's `pull_policy`]
    #[arg(long, value_name = "POLICY")]
    pull: Option<Pull>,
    /// Override a value in all jobs, for example task.memory=64MiB; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<DocumentOverride>,
    /// Override the number of tasks of all jobs
    #[arg(long, value_name = "N", value_parser = number::<u32>, allow_negative_numbers = true)]
    count: Option<u32>,
    /// Only show what would change, as `covey diff` does
    #[arg(long, conflicts_with_all = ["wait", "create", "again", "prune"])]
    dry_run: bool,
    /// Only create: fail if a job exists
    #[arg(long)]
    create: bool,
    /// Allow a version that was rolled back before
    #[arg(long)]
    again: bool,
    /// Proceed even if another job needs what this one stops providing
    #[arg(long)]
    force: bool,
    /// Stop the services that the files no longer describe
    #[arg(long, visible_alias = "remove-orphans")]
    pub(crate) prune: bool,
    /// Undo changes that were made outside of your files, such as a `covey set`, and accept an earlier image on later data
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Keep changes that were made outside of your files
    #[arg(long, conflicts_with = "overwrite")]
    keep_changes: bool,
    /// Describe the release in the stack's history
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    /// Deploy for another owner, such as a team [default: you]
    #[arg(long, value_name = "OWNER", value_parser = crate::args::cell::parse_user_name)]
    owner: Option<String>,
    /// Let a job file read this path outside its folder; may be repeated
    #[arg(long, value_name = "PATH")]
    allow_read: Vec<PathBuf>,
    /// Has no effect: services always run in the background
    #[arg(short, long)]
    detach: bool,
    /// Deploy nothing. This implements `covey compose pull`, `build` and `config`
    #[arg(long, value_name = "STEP", hide = true)]
    pub(crate) only: Option<Step>,
    /// Treat the files as hostile: read nothing outside this folder, and no variable of the environment
    #[arg(long, value_name = "DIR", hide = true, conflicts_with_all = ["allow_read", "in_place"])]
    pub(crate) within: Option<PathBuf>,
    /// Record this commit in the release
    #[arg(long, value_name = "HASH", hide = true)]
    commit: Option<String>,
    #[command(flatten)]
    pub(crate) compose: ComposeOptions,
    #[command(flatten)]
    pub(crate) copying: CopyOptions,
}

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct CopyOptions {
    /// Try the release on a copy of the stack and its data first
    #[arg(long, group = "copy_mode", conflicts_with_all = ["dry_run", "only", "create"], help_heading = "Copies")]
    pub(crate) rehearse: bool,
    /// Keep the copy of a rehearsal, so that you can examine it
    #[arg(long, requires = "rehearse", conflicts_with = "data_from", help_heading = "Copies")]
    pub(crate) keep: bool,
    /// Create the stack that --stack names as a confined copy, with the data of this stack
    #[arg(
        long,
        value_name = "STACK",
        value_parser = parse_job,
        group = "copy_mode",
        requires = "stack",
        conflicts_with_all = ["dry_run", "only", "in_place"],
        help_heading = "Copies"
    )]
    pub(crate) data_from: Option<JobName>,
    /// Copy the data straight from the volumes, even if they have backups
    #[arg(long, requires = "copy_mode", help_heading = "Copies")]
    pub(crate) live: bool,
    /// Let the copy reach a job, a stack, an IPv4 address or `outside`; may be repeated
    #[arg(long, value_name = "RULE", requires = "copy_mode", help_heading = "Copies")]
    pub(crate) allow: Vec<String>,
}

impl CopyOptions {
    pub(crate) fn is_set(&self) -> bool {
        self.rehearse || self.data_from.is_some()
    }
}

/// The value of `--scale`.
#[derive(Debug, Clone)]
pub(crate) struct ServiceCount {
    pub(crate) service: String,
    pub(crate) count: u32,
}

impl FromStr for ServiceCount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (service, count) = text.split_once('=').ok_or("must have the form SERVICE=N, such as web=3")?;
        Ok(ServiceCount { service: service.to_owned(), count: number(count)? })
    }
}

/// The value of `--pull`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Pull {
    Always,
    Missing,
    Never,
    #[value(hide = true)]
    Policy,
}

/// Something to do with a Compose file instead of deploying it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    Pull,
    Build,
    Check,
    Services,
    Images,
}

/// What `covey up` does with the single jobs of a stack.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selection {
    /// The jobs to deploy. Empty means all.
    pub(crate) jobs: Vec<String>,
    pub(crate) no_deps: bool,
    /// Whether the jobs whose volumes the selected ones use count as dependencies.
    pub(crate) with_holders: bool,
    /// The numbers of tasks, by job.
    pub(crate) counts: BTreeMap<String, u32>,
    pub(crate) pull: Option<Pull>,
}

impl Up {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        let names: Vec<&str> = self.words.iter().chain(&self.file).map(String::as_str).collect();
        match self.only {
            None if names.is_empty() => "run the Compose file".into(),
            None => format!("run {}", names.join(", ")),
            Some(Step::Pull) => "pull the images".into(),
            Some(Step::Build) => "build the images".into(),
            Some(Step::Check | Step::Services | Step::Images) => "read the Compose file".into(),
        }
    }

    /// Returns the `covey run` that deploys the files. The caller has resolved `words` and `scale` to `jobs` and `counts`.
    pub(crate) fn into_run(self, jobs: Vec<String>, counts: BTreeMap<String, u32>) -> Run {
        let selection =
            Selection { jobs, no_deps: self.no_deps, with_holders: false, counts, pull: self.pull };
        Run {
            sources: self.file,
            no_image: true,
            waiting: self.waiting,
            set: self.set,
            count: self.count,
            dry_run: self.dry_run,
            create: self.create,
            again: self.again,
            force: self.force,
            prune: self.prune,
            overwrite: self.overwrite,
            keep_changes: self.keep_changes,
            message: self.message,
            owner: self.owner,
            allow_read: self.allow_read,
            detach: self.detach,
            compose: ComposeOptions { selection, commit: self.commit, ..self.compose },
            ..Run::default()
        }
    }
}
