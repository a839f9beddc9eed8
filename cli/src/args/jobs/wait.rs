//! The arguments of `covey wait`.

use clap::Args;

use super::select::Targets;

/// Wait until jobs have settled
#[derive(Debug, Args)]
#[command(after_help = "Example: covey wait web")]
pub(crate) struct Wait {
    #[command(flatten)]
    pub(crate) targets: Targets,
}

impl Wait {
    /// Completes "cannot …" in error messages.
    pub(crate) fn action(&self) -> String {
        format!("wait for {}", self.targets)
    }
}
