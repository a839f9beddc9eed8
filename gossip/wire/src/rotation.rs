//! The messages of a rotation of the cell's authority (docs/rotation.md).

use placement::ids::CellId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// For how long users can get their new certificates by default, in milliseconds.
pub const DEFAULT_GRACE_MS: u64 = 10_000;

/// What an admin asks for. Both are answered by a `documents::rotation::Rotation` at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotateCall {
    /// Starts a rotation. The old authority is accepted for at least `grace_ms` after the nodes have switched.
    Start { grace_ms: u64 },
    /// Ends the grace period of the one that runs.
    Finish,
}

/// The authorities of one node, by their fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Authorities {
    /// The node connects to others with its certificate of this one.
    pub present: CellId,
    /// It also has a certificate of this one, and accepts connections with it.
    pub other: Option<CellId>,
    /// It has the private keys of these.
    pub keys: Vec<CellId>,
}

/// What a node sends to a user who has connected with a certificate of the old authority, on a stream of its own. The client answers
/// `true` once it uses them. Both are PEM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewedLogin {
    pub certificate: String,
    pub authority: String,
}
