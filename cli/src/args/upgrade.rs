//! `covey upgrade`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

/// Replace the agents of all nodes by another version, while their containers run
///
/// One node gets the binary first, and is watched. The others follow by racks, one voter at a time, the placer last. A node whose new
/// agent does not get well in three starts goes back by itself, and the upgrade stops. The cell goes on if this command is interrupted.
///
/// A downgrade works in the same way, until --finish raises the ledger's level. That also happens by itself, a day after the last node
/// was upgraded. Until then, features that need the new level are refused.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey upgrade ./covey --dry-run\n  covey upgrade ./covey\n  covey upgrade covey-amd64 covey-arm64\n  \
                  covey upgrade --finish",
    group = ArgGroup::new("other").conflicts_with_all(["binaries", "digest", "dry_run", "no_wait"])
)]
pub(crate) struct Upgrade {
    /// The new binary; one for each kind of processor in the cell [default: this program]
    #[arg(value_name = "BINARY")]
    pub(crate) binaries: Vec<PathBuf>,
    /// Refuse a binary that has none of these digests
    #[arg(long, value_name = "SHA256")]
    pub(crate) digest: Vec<String>,
    /// Show the order of the nodes, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return when the upgrade has started
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Show the newest upgrade
    #[arg(long, group = "other")]
    pub(crate) status: bool,
    /// End the upgrade: no further node changes its binary
    #[arg(long, group = "other")]
    pub(crate) abort: bool,
    /// Raise the ledger's level; afterwards no downgrade is possible
    #[arg(long, group = "other")]
    pub(crate) finish: bool,
}

impl Upgrade {
    /// What it does, to complete "cannot …" in errors.
    pub(crate) fn action(&self) -> &'static str {
        match self {
            Upgrade { status: true, .. } => "show the upgrade",
            Upgrade { abort: true, .. } => "abort the upgrade",
            Upgrade { finish: true, .. } => "finish the upgrade",
            _ => "upgrade the cell",
        }
    }
}
