//! Whether a node is ready to keep the cell going if other nodes fail. `documents::tolerance` has the conclusion.

use std::collections::BTreeSet;

use ledger::CellGeneration;
use model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks a node for its [`Readiness`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadinessRequest {
    /// The node waits a moment for this ledger entry, so that a steady stream of changes does not make it seem behind.
    pub applied: u64,
    /// The peers that the node should see as alive, and whose addresses it should have stored.
    pub peers: BTreeSet<NodeId>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Readiness {
    /// Whether the node is the placer and has just heard from a majority of the voters.
    pub is_placer: bool,
    /// The cell generation of the node's ledger.
    pub generation: CellGeneration,
    /// The index of the last ledger entry that the node has applied.
    pub applied: u64,
    /// The committed voters according to the node's log. `None` if a change is in progress or the node has no
    /// working log.
    pub voters: Option<BTreeSet<NodeId>>,
    /// Whether the node has the key of the cell's authority.
    pub has_authority: bool,
    /// Whether the node sees all the requested `peers` as alive.
    pub sees_peers: bool,
    /// Whether the node has the current addresses of all the requested `peers` on disk.
    pub has_stored_addresses: bool,
}
