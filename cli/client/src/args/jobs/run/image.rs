//! The options that `covey run IMAGE` shares with `docker run`.

use std::{path::PathBuf, str::FromStr};

use clap::Args;

use crate::args::jobs::up::Pull;

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct ImageOptions {
    /// Name of the job [default: a generated name]
    #[arg(long, value_name = "NAME", help_heading = "Images")]
    pub(crate) name: Option<String>,
    /// Publish a port on every node, for example 8080:80; may be repeated
    #[arg(short, long, value_name = "PORT:TARGET", help_heading = "Images")]
    pub(crate) publish: Vec<String>,
    /// Set a variable, or pass on one of yours; may be repeated
    #[arg(short, long, value_name = "NAME[=VALUE]", help_heading = "Images")]
    pub(crate) env: Vec<String>,
    /// Mount a named volume or a path of the node; may be repeated
    #[arg(short, long, value_name = "SRC:PATH[:ro]", help_heading = "Images")]
    pub(crate) volume: Vec<Mount>,
    /// Connect standard input; a pipe or file is connected by default
    #[arg(short, long, help_heading = "Images")]
    pub(crate) interactive: bool,
    /// Allocate a terminal, for shells and other interactive programs
    #[arg(short, long, help_heading = "Images")]
    pub(crate) tty: bool,
    /// For a service: allocate no terminal, even if you have one
    #[arg(short = 'T', long, alias = "no-TTY", help_heading = "Images")]
    pub(crate) no_tty: bool,
    /// For a service: do not start or wait for the services that it depends on
    #[arg(long, help_heading = "Images")]
    pub(crate) no_deps: bool,
    /// For a service: when to ask the registry for newer images [default: its `pull_policy`]
    #[arg(long, value_name = "POLICY", help_heading = "Images")]
    pub(crate) pull: Option<Pull>,
    /// For a service: set the variables of this file; may be repeated
    #[arg(long, value_name = "FILE", help_heading = "Images")]
    pub(crate) env_from_file: Vec<PathBuf>,
    /// Run as USER[:GROUP] [default: the image's user]
    #[arg(short, long, value_name = "USER", help_heading = "Images")]
    pub(crate) user: Option<String>,
    /// Working directory [default: the image's]
    #[arg(short, long, value_name = "DIR", help_heading = "Images")]
    pub(crate) workdir: Option<String>,
    /// Replace the image's entry point
    #[arg(long, value_name = "PROGRAM", conflicts_with = "command", help_heading = "Images")]
    pub(crate) entrypoint: Option<String>,
    /// Pass an argument to the image's entry point; may be repeated
    #[arg(long = "arg", value_name = "ARG", allow_hyphen_values = true, hide = true)]
    pub(crate) arguments: Vec<String>,
    /// Has no effect: without -d, the job is always removed
    #[arg(long, hide = true)]
    pub(crate) rm: bool,
}

impl ImageOptions {
    pub(crate) fn is_set(&self) -> bool {
        *self != ImageOptions::default()
    }
}

/// The value of `-v`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The name of a volume, or a path.
    pub(crate) source: String,
    pub(crate) path: String,
    pub(crate) read_only: bool,
}

impl Mount {
    pub(crate) fn is_named(&self) -> bool {
        !self.source.starts_with(['/', '.'])
    }
}

impl FromStr for Mount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts: Vec<&str> = text.split(':').collect();
        match parts[..] {
            [source, path] | [source, path, "ro" | "rw"] if !source.is_empty() && path.starts_with('/') => {
                Ok(Mount {
                    source: source.to_owned(),
                    path: path.to_owned(),
                    read_only: text.ends_with(":ro"),
                })
            }
            _ => Err("must have the form NAME:/PATH or /HOST:/PATH, optionally followed by :ro"),
        }
    }
}
