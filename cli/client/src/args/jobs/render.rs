//! The arguments of `covey job render`.

use std::path::PathBuf;

use clap::Args;

use super::stack::ComposeOptions;
use crate::jobfile::DocumentOverride;

/// Check Compose files or a configuration, and print the jobs that they describe
///
/// These are the jobs that `covey run` would submit. Nothing is built or changed.
///
/// Later Compose files override earlier ones. The ports that images expose are added if an agent is reachable.
///
/// A configuration is a file in Starlark, a small dialect of Python, that calls job() for each job. `covey
/// run` and `covey diff` accept it in place of a job file. See docs/automation.md.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey job render compose.yaml\n  covey job render shop.star --set env=prod\n  \
                  covey job render --test shop_test.star"
)]
pub(crate) struct Render {
    /// Compose files, or one configuration (FILE.star)
    #[arg(value_name = "FILE", required = true)]
    pub(crate) files: Vec<String>,
    /// Give the configuration an argument; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) set: Vec<DocumentOverride>,
    /// Run the functions whose names begin with test_
    #[arg(long)]
    pub(crate) test: bool,
    /// Read the name and the labels of the cell from this JSON file instead of asking the cell
    #[arg(long, value_name = "FILE")]
    pub(crate) cell_facts: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) compose: ComposeOptions,
}
