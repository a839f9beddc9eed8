//! `covey env`.

use api::JobName;
use clap::{Args, Subcommand};

use super::wait_options::WaitOptions;
use crate::args::{cell::parse_user_name, values::names::parse_job};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Env {
    /// List the variables that the cell keeps for a stack
    #[command(after_help = "Examples:\n  covey env ls\n  covey env ls --stack shop --show-values")]
    Ls {
        #[command(flatten)]
        of: OfStack,
        /// Also print the values
        #[arg(long)]
        show_values: bool,
    },
    /// Set variables, and release the stack with them
    ///
    /// The cell converts the stored Compose files again, so you need no copy of them. No rollback restores the earlier
    /// values. Before the stack's first `covey up`, the values are only stored.
    #[command(after_help = "Example: covey env set LOG_LEVEL=debug --stack shop --wait")]
    Set {
        /// The variables and their new values
        #[arg(value_name = "NAME=VALUE", required = true)]
        values: Vec<String>,
        #[command(flatten)]
        change: EnvChange,
    },
    /// Remove variables, and release the stack without them
    #[command(after_help = "Example: covey env rm LOG_LEVEL --stack shop")]
    Rm {
        /// The names, as `covey env ls` shows them
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        change: EnvChange,
    },
}

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Args)]
pub(crate) struct OfStack {
    /// Name of the stack [default: the stack of compose.yaml]
    #[arg(long, value_name = "NAME", value_parser = parse_job)]
    pub(crate) stack: Option<JobName>,
    /// Use the variables of the stack's previews, which get none of the stack's own
    #[arg(long)]
    pub(crate) previews: bool,
    /// Owner of the stack, such as a team [default: you]
    #[arg(long, value_name = "OWNER", value_parser = parse_user_name)]
    pub(crate) owner: Option<String>,
}

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Args)]
pub(crate) struct EnvChange {
    /// Start an earlier image on data that a later one has opened, without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) of: OfStack,
    /// Describe the release in the stack's history
    #[arg(long, value_name = "TEXT")]
    pub(crate) message: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: WaitOptions,
}
