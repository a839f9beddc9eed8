//! `covey cell upgrade`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

use crate::args::jobs::wait_options::WAIT_FOR_EFFECT;

/// Upgrade the agents on all nodes while their containers keep running
///
/// One node gets the binary first and is monitored. The others follow rack by rack, one voter at a time, with
/// the placer last. If a node's new agent does not become healthy within three starts, the node rolls back
/// automatically and the upgrade stops. The upgrade continues if you interrupt this command.
///
/// You can downgrade in the same way until --finish raises the ledger's level. The level also rises
/// automatically a day after the last node was upgraded. Until then, features that need the new level are
/// rejected.
///
/// If the cell has a release key, each binary needs its signature beside it, in BINARY.minisig.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey cell upgrade ./covey --dry-run\n  covey cell upgrade ./covey\n  covey cell upgrade covey-amd64 covey-arm64\n  \
                  covey cell upgrade --finish",
    group = ArgGroup::new("other").conflicts_with_all(["binaries", "digest", "dry_run", "no_wait"])
)]
pub(crate) struct Upgrade {
    /// The new binary; one for each architecture in the cell [default: this program]
    #[arg(value_name = "BINARY")]
    pub(crate) binaries: Vec<PathBuf>,
    /// Refuse a binary that has none of these digests
    #[arg(long, value_name = "SHA256")]
    pub(crate) digest: Vec<String>,
    /// Show the order of the nodes, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return when the upgrade has started
    #[arg(long, conflicts_with = WAIT_FOR_EFFECT)]
    pub(crate) no_wait: bool,
    /// Show the newest upgrade
    #[arg(long, group = "other")]
    pub(crate) status: bool,
    /// Abort the upgrade; no further nodes are upgraded
    #[arg(long, group = "other")]
    pub(crate) abort: bool,
    /// Raise the ledger's level; afterwards no downgrade is possible
    #[arg(long, group = "other")]
    pub(crate) finish: bool,
    /// From now on, accept only binaries that are signed with this minisign public key; `none` removes the key
    #[arg(long, value_name = "KEY", group = "other")]
    pub(crate) release_key: Option<String>,
}

impl Upgrade {
    /// Describes the action, to complete "cannot …" in error messages.
    pub(crate) fn action(&self) -> &'static str {
        match self {
            Upgrade { status: true, .. } => "show the upgrade",
            Upgrade { abort: true, .. } => "abort the upgrade",
            Upgrade { finish: true, .. } => "finish the upgrade",
            Upgrade { release_key: Some(_), .. } => "set the release key",
            _ => "upgrade the cell",
        }
    }
}
