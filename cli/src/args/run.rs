//! The arguments of `covey run`.

use std::path::Path;

use clap::Args;

use super::number;
use crate::{jobfile::DocumentOverride, times::DurationArg};

/// Create a job from a file, or update it; or run a command once in an image
///
/// The file is TOML or JSON. A changed file updates the job: one task gets the new version first, then the others follow, and if it
/// fails, the job goes back to the old version by itself. `max_unavailable` and [update] in the file control this. A file without
/// changes has no effect. If somebody else changes the job at the same time, the command fails and changes nothing.
///
/// With --wait the command returns when the job is settled. A service is settled when all its tasks run and are healthy; a
/// task without health checks must have run for `task.settle` (default 3s). A batch job is settled when all its tasks have
/// succeeded. The command fails if the job cannot settle, if a task of a service fails three times in a row, or after
/// --timeout. The job itself continues in each case.
///
/// A configuration in Starlark (FILE.star) describes any number of jobs; `covey render` prints them. --set gives it arguments.
///
/// A Compose file (FILE.yaml) describes a stack of jobs; `covey compose convert` prints them. Several are merged.
///
/// Several files are accepted together or not at all. A job with `after = ["db"]` starts, and is updated, once db is ready; if its update
/// goes back, so does that of db.
///
/// With an image instead of a file, one task runs on a node that has room for it. The command prints its output and exits with its
/// exit code, or with 125 if it could not run. Ctrl-C stops the task. Standard input is not connected. Nothing is left afterwards.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey run web.toml --wait --timeout 1m\n  covey run web.toml --count 3 --set \
                        task.memory=64MiB\n  sed s/v1/v2/ web.toml | covey run -\n  covey run alpine:3 -- echo hello\n  covey run \
                        alpine:3 --set task.memory=1GiB --set task.env.MODE=full -- sh -c 'echo $MODE'\n\nA minimal job \
                        file:\n  name = \"web\"\n  task = { image = \"hello:1\", ports = [\"http\"] }"
)]
pub(crate) struct Run {
    /// Job files, - for standard input, or the name of an image
    #[arg(value_name = "FILE|IMAGE", required = true)]
    pub(crate) sources: Vec<String>,
    /// Only create: fail if the job exists
    #[arg(long)]
    pub(crate) create: bool,
    /// Also run a version that was taken back before
    #[arg(long)]
    pub(crate) again: bool,
    /// Also if another job needs what this one does not provide any more
    #[arg(long)]
    pub(crate) force: bool,
    /// Stop jobs of an earlier run of the same configuration that it does not describe any more
    #[arg(long)]
    pub(crate) prune: bool,
    /// Only show what would change, as `covey diff` does
    #[arg(long, conflicts_with_all = ["wait", "create", "again", "prune"])]
    pub(crate) dry_run: bool,
    /// Submit the job for another owner, such as a team [default: you]
    #[arg(long, value_name = "OWNER", value_parser = super::cell::parse_user_name)]
    pub(crate) owner: Option<String>,
    /// Override a value, for example task.memory=64MiB; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<DocumentOverride>,
    /// Override the number of tasks
    #[arg(long, value_name = "N", value_parser = number::<u32>, allow_negative_numbers = true)]
    pub(crate) count: Option<u32>,
    /// Wait until the job is settled, and show its progress
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
    /// Command to run in the image [default: that of the image]
    #[arg(value_name = "CMD", last = true)]
    pub(crate) command: Vec<String>,
    #[command(flatten)]
    pub(crate) compose: super::stack::ComposeOptions,
}

impl Run {
    /// Whether `source` is an image: a command follows, or it neither is a file nor looks like the name of one.
    pub(crate) fn is_image(&self) -> bool {
        let [source] = self.sources.as_slice() else { return !self.command.is_empty() };
        let path = Path::new(source);
        let like_a_file = source == "-"
            || source.starts_with(['.', '/'])
            || path
                .extension()
                .is_some_and(|end| ["toml", "json", "star", "yaml", "yml"].iter().any(|e| end == *e));
        !self.command.is_empty() || !(like_a_file || path.is_file())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::args::{Cli, Verb};

    #[test]
    fn a_file_is_told_from_an_image() {
        let is_image = |args: &[&str]| {
            let args = ["covey", "run"].iter().chain(args);
            matches!(Cli::try_parse_from(args), Ok(Cli { verb: Verb::Run(run), .. }) if run.is_image())
        };
        // Tests run in the directory of the crate.
        for file in ["-", "web.toml", "./web", "/etc/web", "jobs/web.json", "build.rs"] {
            assert!(!is_image(&[file]), "{file}");
        }
        for image in ["hello:1", "alpine", "ghcr.io/ann/tool:v1.2", "python:3.12"] {
            assert!(is_image(&[image]), "{image}");
        }
        assert!(is_image(&["build.rs", "--", "ls"]));
    }
}
