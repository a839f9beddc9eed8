//! The arguments of the verbs for updates.

use std::path::{Path, PathBuf};

use api::{JobName, selector::Selector};
use clap::Args;

use super::{
    targets::{Name, Targets},
    wait_options::WaitOptions,
};
use crate::{
    args::{number, values::times::DurationArg},
    jobfile::DocumentOverride,
};

#[derive(Debug, Args)]
pub(crate) struct OfJob {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::args::values::names::parse_job)]
    pub(crate) job: JobName,
}

/// Roll back a job, or a whole stack
///
/// While an update is in progress, this is the same as `covey job abort`. Otherwise all tasks get the previous
/// version, or the one that you give, without stages. `covey job history` lists the versions.
///
/// A stack returns to its previous release, or to the one that you give. `covey stack history` lists them. Steps such as
/// migrations are not undone. Unless you give a release, a service with a volume stays on its new image.
///
/// Without a name, covey looks for compose.yaml in this directory and above it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey rollback web\n  covey rollback web 4\n  covey rollback shop --wait"
)]
#[command(override_usage = "covey rollback [OPTIONS] [NAME]... [VERSION]")]
pub(crate) struct Rollback {
    /// Jobs, stacks or files. A version or release may follow one name [default: the one that ran previously]
    #[arg(value_name = "NAME")]
    words: Vec<String>,
    /// Select jobs by label: team=shop,tier!=db. Add owner=NAME for another owner's jobs
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
    /// Start an earlier image on data that a later one has opened, without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

impl Rollback {
    /// Whether the user has given at most the number of a release.
    pub(crate) fn lacks_target(&self) -> bool {
        self.selector.is_none() && self.words.iter().all(|word| word.parse::<u64>().is_ok())
    }

    pub(crate) fn add_files(&mut self, files: Vec<String>) {
        self.words.splice(..0, files);
    }

    /// Returns the targets and the version. A single word is a name, because a job can be named `v2`.
    pub(crate) fn split(&self) -> Result<(Targets, Option<u64>), String> {
        let to = self.words.last().filter(|_| self.words.len() > 1).and_then(|word| version(word).ok());
        let names = &self.words[..self.words.len() - usize::from(to.is_some())];
        Ok((Targets::of_jobs(names, self.selector.as_ref())?, to))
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
///
/// Names and -l limit the preview of a file to those jobs. Without a file, they show what --set would change, or else what
/// each job's current version has changed.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey diff web.toml")]
pub(crate) struct Diff {
    /// Files, jobs or stacks; - for standard input [default: compose.yaml]
    #[arg(value_name = "NAME")]
    words: Vec<String>,
    /// Select jobs by label: team=shop,tier!=db. Add owner=NAME for another owner's jobs
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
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
    /// Returns the files and the other targets. A job file can have any name here, as for `covey run`.
    pub(crate) fn split(&self) -> Result<(Vec<String>, Targets), String> {
        let is_file = |word: &String| {
            Path::new(word).is_file()
                || matches!(word.parse::<Name>(), Ok(Name::File(_) | Name::Service(_)) | Err(_))
        };
        let (files, names): (Vec<String>, Vec<String>) = self.words.iter().cloned().partition(is_file);
        Ok((files, Targets::of_jobs(&names, self.selector.as_ref())?))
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
///
/// A key that begins with a capital is a variable: `MODE=full` stands for `task.env.MODE=full`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey set web task.memory.max=4GiB\n  covey set web task.image=app:2 --wait\n  covey set \
    web 'require=[\"disk=ssd\"]' --dry-run"
)]
#[command(override_usage = "covey set [OPTIONS] [NAME]... <KEY=VALUE>...")]
pub(crate) struct Set {
    /// Jobs, stacks or files, followed by new values such as task.memory=1GiB
    #[arg(value_name = "NAME", required = true)]
    words: Vec<String>,
    /// Select jobs by label: team=shop,tier!=db. Add owner=NAME for another owner's jobs
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selector>,
    /// Allow a version that was rolled back, or a job that has ended
    #[arg(long)]
    pub(crate) again: bool,
    /// Proceed even if another job needs what this one stops providing
    #[arg(long)]
    pub(crate) force: bool,
    /// Only show what would change, as `covey diff` does
    #[arg(long, conflicts_with_all = ["wait", "again"])]
    pub(crate) dry_run: bool,
    /// Do not ask before several tasks write to the same volume
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOptions,
}

impl Set {
    /// Returns the targets and the new values.
    pub(crate) fn split(&self) -> Result<(Targets, Vec<DocumentOverride>), String> {
        let first_value = self.words.iter().position(|word| word.contains('='));
        let first_value = first_value.ok_or("give a value as KEY=VALUE, for example task.memory=1GiB")?;
        let (names, words) = self.words.split_at(first_value);
        let mut values = Vec::new();
        for word in words {
            // No key of a job has capitals.
            let is_variable = word.starts_with(|c: char| c.is_ascii_uppercase());
            let text = if is_variable { format!("task.env.{word}") } else { word.clone() };
            values.push(DocumentOverride::positional(&text).map_err(|why| format!("`{word}`: {why}"))?);
        }
        Ok((Targets::of_jobs(names, self.selector.as_ref())?, values))
    }
}

/// Start a run of a scheduled job now
///
/// This also works while the schedule is paused, and does not change the next scheduled time. If another run
/// is still active, the job needs overlap = "allow". `covey show JOB` lists the runs.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey job trigger backup --wait")]
pub(crate) struct Trigger {
    /// NAME or OWNER/NAME
    #[arg(value_name = "JOB", value_parser = crate::args::values::names::parse_job)]
    pub(crate) job: JobName,
    /// Wait until the run has ended; exit with 1 if it fails
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
}
