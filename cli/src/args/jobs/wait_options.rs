//! The options with which a change waits for its effect.

use clap::Args;

use crate::values::times::DurationArg;

// No doc comment: clap would show it in place of the command's description.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct WaitOptions {
    /// Wait until the change has taken effect, and show its progress
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait, for example 30s or 2m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
}
