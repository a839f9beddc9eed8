//! The messages of `covey cell upgrade`.

use ledger::Release;
use model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The largest binary that a node accepts, in bytes.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;
/// The largest signature of a binary, in bytes.
pub const MAX_SIGNATURE_BYTES: usize = 2 << 10;

/// An admin's upgrade request to the placer. The response is a `documents::upgrade::Upgrade`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeCall {
    /// Returns the order in which nodes would be upgraded, without changing anything.
    Plan(Release),
    /// `source` has the binaries, from `calls::UploadBinary`.
    Start { release: Release, source: Option<NodeId> },
    /// Aborts the upgrade, so that no more nodes switch binaries.
    Abort,
    /// Raises the ledger's level to the one that all nodes know.
    Finish,
    /// Sets or removes the minisign public key with which binaries must be signed.
    SetKey { key: Option<String> },
}
