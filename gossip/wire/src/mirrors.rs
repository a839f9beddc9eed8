//! Requests between agents about mirrored volumes. The data itself flows between the mirror processes.

use std::net::SocketAddr;

use ledger::{Mirror, MirrorStep};
use model::{
    ids::NodeId,
    mirror::{Epoch, MirrorId, Position},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request about one disk image. Workers neither send nor receive these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MirrorRequest {
    /// The primary's node asks the placer to propose a step. The response is `Changed`, `Rejected` or `NotPlacer`.
    Change(MirrorStep),
    /// The primary's node asks the secondary's node where to connect. The response is `Endpoint`.
    Endpoint {
        id: MirrorId,
        /// The newest epoch whose start the sender knows to be recorded (PROTOCOL mirror-divergence).
        #[serde(default)]
        begun: Epoch,
    },
    /// The primary's node asks the secondary's node what its copy knows to be acknowledged. The response is `Acknowledged`.
    Acknowledged { id: MirrorId },
    /// Asks the primary's node how far the comparison of the copies is. With `start`, the node first begins
    /// a new comparison, after which `repair` overwrites a secondary that differs. The response is `Verification`.
    Verify { id: MirrorId, start: bool, repair: bool },
}

/// The response to a [`MirrorRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MirrorResponse {
    /// The step is committed. It may have come too late to take effect, so this is the mirror as the placer's
    /// ledger has it afterwards. The sender's own ledger may lag, because its source may be the node that hangs.
    Changed(Option<Box<Mirror>>),
    /// The ledger has rejected a `Create` for this reason. After a refusal, the outcome would be unknown.
    Rejected(String),
    /// The step was not proposed, because this other node is the placer. A sender of version 2.0 cannot decode this response,
    /// and retries as it does after a refusal.
    NotPlacer(NodeId),
    Endpoint(Endpoint),
    Verification(Verification),
    Acknowledged(Position),
}

/// Where a secondary's process accepts its primary.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// An address inside the mesh.
    #[schemars(with = "String")]
    pub address: SocketAddr,
    /// Both processes prove that they know this secret.
    #[debug(skip)]
    pub secret: [u8; 32],
}

/// The state of a comparison of the two copies. A comparison that was interrupted is reported as a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verification {
    Running {
        percent: u8,
    },
    Finished {
        /// The total size of the blocks that differ, or 0 if the copies are identical.
        differing_bytes: u64,
    },
}
