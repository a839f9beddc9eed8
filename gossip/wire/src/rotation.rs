//! Messages that nodes exchange about a rotation of the cell's authority.

use model::ids::CellId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The authorities of one node, by their fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Authorities {
    /// The authority whose certificate the node uses for outgoing connections.
    pub present: CellId,
    /// A second authority that the node has a certificate from and accepts connections for.
    pub other: Option<CellId>,
    /// The authorities whose private keys the node has.
    pub keys: Vec<CellId>,
}
