//! The arguments of `covey stack follow`.

use api::JobName;
use clap::Args;

use super::wait_options::WaitOptions;
use crate::args::{
    cell::parse_user_name,
    values::{names::parse_job, times::DurationArg},
};

/// Keep a stack at the head of a git branch
///
/// The cell polls the repository, and builds and releases each new commit. A commit that fails is not tried again.
///
/// For an ssh URL, covey creates a deploy key and prints its public half. An http URL may contain USER:TOKEN@, which covey
/// stores as a secret.
///
/// Repeat the command with all its options to change them, to try a failed commit again, or to accept a new key of the git host.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey stack follow git@github.com:acme/shop.git --domain shop.example.org --wait\n  covey stack follow https://example.org/shop.git --domain example.org --previews 'feature/*'"
)]
pub(crate) struct Follow {
    /// The repository, as for `git clone`
    pub(crate) url: String,
    /// The branch to follow [default: the repository's default branch]
    #[arg(long, value_name = "BRANCH")]
    pub(crate) branch: Option<String>,
    /// How often to check the repository
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    pub(crate) every: DurationArg,
    /// Give each matching branch a stack of its own, which is deleted with the branch
    #[arg(long, value_name = "PATTERN", requires = "domain")]
    pub(crate) previews: Option<String>,
    /// Let the stack serve this domain and the names below it
    #[arg(long, value_name = "SUFFIX")]
    pub(crate) domain: Option<String>,
    /// Name of the stack [default: the name of the repository]
    #[arg(long, value_name = "NAME", value_parser = parse_job)]
    pub(crate) stack: Option<JobName>,
    /// A Compose file in the repository; may be repeated [default: compose.yaml]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<String>,
    /// Try each commit on a copy of the stack and its data first
    #[arg(long)]
    pub(crate) rehearse: bool,
    /// Give the follower a right that the stack's jobs need; may be repeated
    #[arg(long, value_name = "RIGHT")]
    pub(crate) grant: Vec<String>,
    /// Owner of the stack, such as a team [default: you]
    #[arg(long, value_name = "OWNER", value_parser = parse_user_name)]
    pub(crate) owner: Option<String>,
    /// Do not ask before deleting the previews that the new options leave out
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) waiting: WaitOptions,
}
