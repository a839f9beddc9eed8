//! `covey stack`, and the options for Compose files.

use std::path::PathBuf;

use clap::{Args, Subcommand};

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ComposeOptions {
    /// Name of the stack [default: `name` in the file, or its directory]
    #[arg(long, value_name = "NAME", help_heading = "Compose files")]
    pub(crate) stack: Option<String>,
    /// Include services with this profile; may be repeated
    #[arg(long, value_name = "NAME", help_heading = "Compose files")]
    pub(crate) profile: Vec<String>,
    /// Read variables from this file instead of .env; may be repeated
    #[arg(long, value_name = "FILE", help_heading = "Compose files")]
    pub(crate) env_file: Vec<PathBuf>,
}

impl ComposeOptions {
    pub(crate) fn is_set(&self) -> bool {
        self.stack.is_some() || !self.profile.is_empty() || !self.env_file.is_empty()
    }
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Stack {
    /// List stacks: the jobs of Compose files, and others with the key `stack`
    #[command(after_help = "Example: covey stack ls      and for its jobs: covey ps -l stack=shop")]
    Ls,
}
