//! The arguments of `covey run`.

pub(crate) mod image;
pub(crate) mod words;

use std::path::{Path, PathBuf};

use api::calls::{RunAll, RunJob};
use clap::Args;

use self::image::ImageOptions;
use super::{targets::has_file_extension, wait_options::WaitOptions};
use crate::{args::number, jobfile::DocumentOverride};

/// Create or update a job from a file, or run a command once in an image
///
/// The file is TOML or JSON. A changed file updates the job: one task gets the new version first, and then
/// the others follow. If the new version fails, the job rolls back automatically. `max_unavailable` and
/// [update] in the file control this. An unchanged file has no effect. If somebody else changes the job at
/// the same time, the command fails and changes nothing.
///
/// With --wait, the command returns when the job is settled. A service is settled when all its tasks are
/// running and healthy; a task without health checks must have run for `task.settle` (default 3s). A batch
/// job is settled when all its tasks have succeeded. The command fails if the job cannot settle, if a task of
/// a service fails three times in a row, or after --timeout. The job itself continues in each case.
///
/// A Starlark configuration (FILE.star) describes any number of jobs; `covey job render` prints them. --set
/// passes arguments to it.
///
/// A Compose file (FILE.yaml) describes a stack of jobs; `covey job render` prints them. Multiple
/// Compose files are merged. Without a file, covey looks for compose.yaml in this directory and above it.
///
/// Several files are accepted together or not at all. A job with `after = ["db"]` is started or updated once
/// db is ready. The jobs of a stack are released together: if one fails, all of them are rolled back.
///
/// With several -c options, the command deploys to one cell after the other. It waits in each cell as with
/// --wait, and stops at the first rollback or other failure.
///
/// With an image instead of a file, one task runs on a node that has room for it. The command prints the
/// task's output and exits with its exit code, or with 125 if it could not run. Ctrl-C stops the task.
/// Piped input is passed on. Only named volumes are left behind. With -d, the image runs as a service.
///
/// With the name of a service in your Compose file, the task gets that service's image, variables, secrets,
/// networks and volumes, but no traffic. covey first starts the services that it depends on.
///
/// Words after the image are passed to its entry point, as in Docker. A command after -- replaces the entry
/// point.
#[derive(Debug, Clone, Default, Args)]
#[command(
    after_help = "Examples:\n  covey run web.toml --wait --timeout 1m\n  covey run web.toml --count 3 --set \
                        task.memory=64MiB\n  sed s/v1/v2/ web.toml | covey run -\n  covey run -it alpine:3 sh\n  \
                        covey run -d -p 8080:80 --name web nginx\n  covey run \
                        alpine:3 --set task.memory=1GiB --set task.env.MODE=full -- sh -c 'echo $MODE'\n\nA minimal job \
                        file:\n  name = \"web\"\n  task = { image = \"hello:1\", ports = [\"http\"] }"
)]
pub(crate) struct Run {
    /// Job files, - for standard input, or the name of an image [default: compose.yaml]
    #[arg(value_name = "FILE|IMAGE")]
    pub(crate) sources: Vec<String>,
    #[command(flatten)]
    pub(crate) waiting: WaitOptions,
    /// Override a value, for example task.memory=64MiB; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<DocumentOverride>,
    /// Override the number of tasks
    #[arg(long, value_name = "N", value_parser = number::<u32>, allow_negative_numbers = true)]
    pub(crate) count: Option<u32>,
    /// Only show what would change, as `covey diff` does
    #[arg(long, conflicts_with_all = ["wait", "create", "again", "prune"])]
    pub(crate) dry_run: bool,
    /// A file, as with `docker compose -f`; may be repeated
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<String>,
    /// Run the image in the background, as the jobs of a file always do
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Treat every source as a file, as `covey apply` does
    #[arg(long, hide = true)]
    pub(crate) no_image: bool,
    /// Only create: fail if the job exists
    #[arg(long)]
    pub(crate) create: bool,
    /// Allow a version that was rolled back before
    #[arg(long)]
    pub(crate) again: bool,
    /// Proceed even if another job needs what this one stops providing
    #[arg(long)]
    pub(crate) force: bool,
    /// Stop jobs that this configuration created earlier but no longer describes
    #[arg(long, alias = "remove-orphans")]
    pub(crate) prune: bool,
    /// Undo changes that were made outside of your files, such as a `covey set`, and accept an earlier image on later data
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Keep changes that were made outside of your files
    #[arg(long, conflicts_with = "overwrite", help_heading = "Compose files")]
    pub(crate) keep_changes: bool,
    /// Describe the release in the stack's history
    #[arg(long, value_name = "TEXT", help_heading = "Compose files")]
    pub(crate) message: Option<String>,
    /// Submit the job for another owner, such as a team [default: you]
    #[arg(long, value_name = "OWNER", value_parser = crate::args::cell::parse_user_name)]
    pub(crate) owner: Option<String>,
    /// Let a job file read this path outside its folder; may be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) allow_read: Vec<PathBuf>,
    /// Command to run in the image [default: that of the image]
    #[arg(value_name = "CMD", last = true)]
    pub(crate) command: Vec<String>,
    #[command(flatten)]
    pub(crate) image: ImageOptions,
    #[command(flatten)]
    pub(crate) compose: super::stack::ComposeOptions,
}

/// What to do with the changes that were made outside of the user's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnChanges {
    Ask,
    Overwrite,
    Keep,
}

impl Run {
    /// Returns the call that submits `jobs` with `--owner`, `--again` and `--force`.
    pub(crate) fn submission(&self, jobs: Vec<RunJob>) -> RunAll {
        RunAll { again: self.again, force: self.force, ..RunAll::new(jobs, self.owner.clone()) }
    }

    /// Moves the files of `-f` to the sources.
    pub(crate) fn gather_sources(&mut self) {
        self.compose.has_all_files |= !self.file.is_empty();
        self.sources.append(&mut self.file);
    }

    /// Returns the overrides of `--set` and `--count`.
    pub(crate) fn sets(&self) -> Vec<DocumentOverride> {
        self.set.iter().cloned().chain(self.count.map(DocumentOverride::count)).collect()
    }

    pub(crate) fn on_changes(&self) -> OnChanges {
        match (self.overwrite, self.keep_changes) {
            (true, _) => OnChanges::Overwrite,
            (_, true) => OnChanges::Keep,
            _ => OnChanges::Ask,
        }
    }

    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        let sources: Vec<&str> = self.sources.iter().chain(&self.file).map(String::as_str).collect();
        match sources[..] {
            [] => "run the Compose file".into(),
            ["-"] => "run the job on standard input".into(),
            _ => format!("run {}", sources.join(", ")),
        }
    }

    /// Returns whether the source is an image. It is if a command follows, or if it is not a file and does
    /// not look like a file name. Options for images outweigh a file that happens to have the image's name.
    pub(crate) fn is_image(&self) -> bool {
        if self.no_image {
            return false;
        }
        let [source] = self.sources.as_slice() else { return !self.command.is_empty() };
        let like_a_file = source == "-" || source.starts_with(['.', '/']) || has_file_extension(source);
        let is_file = like_a_file || (Path::new(source).is_file() && !self.image.is_set());
        !self.command.is_empty() || !is_file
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
        for file in ["-", "web.toml", "./web", "/etc/web", "jobs/web.json", "COMPOSE.YAML", "build.rs"] {
            assert!(!is_image(&[file]), "{file}");
        }
        for image in ["hello:1", "alpine", "ghcr.io/ann/tool:v1.2", "python:3.12"] {
            assert!(is_image(&[image]), "{image}");
        }
        assert!(is_image(&["build.rs", "--", "ls"]));
    }
}
