//! `covey stack`, and the options for Compose files.

use std::path::PathBuf;

use api::JobName;
use clap::{Args, Subcommand, ValueEnum};

use super::{follow::Follow, wait_options::effect_options};
use crate::args::values::names::parse_job;

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ComposeOptions {
    /// Name of the stack [default: `name` in the file, or its directory]
    #[arg(long, value_name = "NAME", help_heading = "Compose files")]
    pub(crate) stack: Option<String>,
    /// Mount relative paths from this node, as Docker does; the stack remembers this
    #[arg(long, help_heading = "Compose files")]
    pub(crate) in_place: bool,
    /// Go back to copies and volumes after --in-place
    #[arg(long, conflicts_with = "in_place", help_heading = "Compose files")]
    pub(crate) no_in_place: bool,
    /// Do not ask before services start with other data than they had
    #[arg(long, short, help_heading = "Compose files")]
    pub(crate) yes: bool,
    // Only `covey up` selects services.
    #[arg(skip)]
    pub(crate) selection: super::up::Selection,
    /// Whether `-f` has named the files, so that no override file is added.
    #[arg(skip)]
    pub(crate) has_all_files: bool,
    #[arg(skip)]
    pub(crate) copy: Option<Box<ForCopy>>,
    /// The commit that the release records, instead of the one that git reports.
    #[arg(skip)]
    pub(crate) commit: Option<String>,
    /// Include services with this profile; may be repeated
    #[arg(long, value_name = "NAME", help_heading = "Compose files")]
    pub(crate) profile: Vec<String>,
    /// Leave out something that covey refuses, such as docker.sock; the stack remembers it
    #[arg(long, value_name = "KEY", value_delimiter = ',', help_heading = "Compose files")]
    pub(crate) ignore: Vec<String>,
    /// Build no images: use each service's `image`, or its previous build
    #[arg(long, help_heading = "Compose files")]
    pub(crate) no_build: bool,
    /// Where to build images [default: local if this machine has a builder, else cell]
    #[arg(long, value_name = "WHERE", help_heading = "Compose files")]
    pub(crate) builder: Option<Builder>,
    /// Replace the containers even if nothing has changed, so that they get fresh files
    #[arg(long, help_heading = "Compose files")]
    pub(crate) force_recreate: bool,
    /// The services to which `force_recreate` applies. Empty stands for all.
    #[arg(skip)]
    pub(crate) recreate_only: Vec<String>,
    /// Read variables from this file instead of .env; may be repeated
    #[arg(long, value_name = "FILE", help_heading = "Compose files")]
    pub(crate) env_file: Vec<PathBuf>,
}

/// Where images are built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Builder {
    Local,
    Cell,
}

/// How to convert Compose files for a copy of a stack.
#[derive(Debug, Clone)]
pub(crate) struct ForCopy {
    /// The stack whose stored variables and edits apply.
    pub(crate) original: JobName,
    /// Whether the services run the images that were built for the original.
    pub(crate) shares_images: bool,
    /// Whether an earlier conversion has built and pulled the images, and has printed the notes.
    pub(crate) is_repeat: bool,
}

impl ComposeOptions {
    pub(crate) fn is_repeat(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_repeat)
    }

    pub(crate) fn is_set(&self) -> bool {
        let has_choices = !self.ignore.is_empty() || self.no_build || self.force_recreate;
        let has_site = self.in_place || self.no_in_place;
        has_choices
            || has_site
            || self.builder.is_some()
            || self.stack.is_some()
            || !self.profile.is_empty()
            || !self.env_file.is_empty()
    }
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Stack {
    /// List stacks: the jobs of Compose files, and others with the key `stack`
    #[command(after_help = "Example: covey stack ls      and for its jobs: covey ps -l stack=shop")]
    Ls,
    /// Show a stack's latest release and its jobs
    ///
    /// For a release that failed, shows the cause and what the rollback did with each job.
    #[command(after_help = "Examples:\n  covey stack show shop\n  covey stack show shop 4")]
    Show {
        /// Name of the stack [default: the stack of compose.yaml]
        #[arg(value_parser = parse_job)]
        stack: Option<JobName>,
        /// Number of the release [default: the latest]
        release: Option<u64>,
    },
    /// List a stack's releases, newest first
    #[command(after_help = "Example: covey stack history shop")]
    History {
        /// Name of the stack [default: the stack of compose.yaml]
        #[arg(value_parser = parse_job)]
        stack: Option<JobName>,
    },
    Follow(Box<Follow>),
    /// Stop following a git branch, and delete the stack's previews
    ///
    /// The stack keeps running. Its previews are deleted with their volumes, and so is its deploy key.
    #[command(args = effect_options(), after_help = "Example: covey stack unfollow shop")]
    Unfollow {
        /// Name of the stack [default: the stack of compose.yaml]
        #[arg(value_parser = parse_job)]
        stack: Option<JobName>,
        /// Do not ask before deleting previews
        #[arg(long, short)]
        yes: bool,
    },
    /// Keep a stack at the head of its branch. Only the stack's follower runs this
    #[command(hide = true, after_help = "Example: covey stack follow-loop shop")]
    FollowLoop {
        /// Name of the stack
        #[arg(value_parser = parse_job)]
        stack: JobName,
    },
    /// Print the Compose files of the release that a stack is on
    #[command(after_help = "Example: covey stack source shop > compose.yaml")]
    Source {
        /// Name of the stack [default: the stack of compose.yaml]
        #[arg(value_parser = parse_job)]
        stack: Option<JobName>,
    },
}
