//! The messages of a rotation of the cell's authority (docs/recovery.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The default grace period in which users can get their new certificates, in milliseconds.
pub const DEFAULT_GRACE_MS: u64 = 10_000;

/// An admin's rotation request. Each variant immediately returns a `documents::rotation::Rotation`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotateCall {
    /// Starts a rotation. The old authority is accepted for at least `grace_ms` after the nodes have switched.
    Start { grace_ms: u64 },
    /// Ends the grace period of the rotation in progress.
    Finish,
    /// Ends the reminder that a former full node may have kept the key.
    Dismiss,
}

/// New PEM certificates for a user who connected with a certificate from the old authority. The node sends
/// them on a separate stream, and the client responds with `true` once it uses them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewedLogin {
    pub certificate: String,
    pub authority: String,
}
