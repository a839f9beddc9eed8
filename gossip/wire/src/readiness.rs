//! Whether a node is ready to keep the cell going if other nodes fail. `documents::tolerance` has the conclusion.

use std::collections::BTreeSet;

use placement::{ids::NodeId, ledger::CellGeneration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks a node for its [`Readiness`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadinessRequest {
    /// The node waits a moment for this ledger entry, so that a steady stream of changes does not make it seem behind.
    pub applied: u64,
    /// The nodes that it should see alive, and whose addresses it should have stored.
    pub peers: BTreeSet<NodeId>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Readiness {
    /// It is the placer, and a majority of the voters has responded to it just now.
    pub is_placer: bool,
    /// The cell generation of its ledger.
    pub generation: CellGeneration,
    /// The index of the last ledger entry that it has applied.
    pub applied: u64,
    /// The committed voters, by its own log. `None`: a change is under way, or it has no working log.
    pub voters: Option<BTreeSet<NodeId>>,
    /// It has the key of the cell's authority.
    pub has_authority: bool,
    /// It sees all `peers` of the request alive.
    pub sees_peers: bool,
    /// It has the present addresses of all `peers` of the request on its disk.
    pub has_stored_addresses: bool,
}
