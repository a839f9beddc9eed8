//! What the agent and a mirror process tell each other. The process outlives upgrades of the agent, so these
//! formats are stable.

use std::net::{IpAddr, SocketAddr};

use mirror_core::PairRequest;
use model::{
    ids::NodeId,
    mirror::{Epoch, Pair},
};
use serde::{Deserialize, Serialize};

/// The role that a process starts with, and keeps until it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Serves the disk image in `pair.epoch`.
    Primary { pair: Pair },
    /// Listens for the primary on an ephemeral port of `address`, which need not exist yet.
    Secondary { address: IpAddr },
}

/// What a primary needs to connect to a secondary. Each process has a new endpoint.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: SocketAddr,
    #[serde(with = "hex")]
    #[debug(skip)]
    pub secret: [u8; 32],
}

/// The state that the agent wants. Repeating orders is harmless, and a secondary ignores them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    /// The pair in the local ledger, which may be old.
    pub pair: Pair,
    /// A primary grows both disk images to this size. They never shrink.
    pub bytes: u64,
    /// For a primary: an endpoint and the node that it came from, which must be the pair's secondary. `None` keeps
    /// the last endpoint, so that a new agent does not disturb the connection.
    pub endpoint: Option<(NodeId, Endpoint)>,
}

/// The state of a running process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub role: Role,
    pub epoch: Epoch,
    pub consistent: bool,
    /// Whether an operation on a primary's own disk hangs.
    pub stalled: bool,
    /// The size of the disk image. Once a primary's has grown, the agent grows the loop device and the file system.
    pub bytes: u64,
    /// The agent proposes this for as long as it is set.
    pub request: Option<PairRequest>,
    /// A secondary's own endpoint.
    pub endpoint: Option<Endpoint>,
    /// Whether the other copy is connected. If not, a primary may need a new endpoint.
    pub connected: bool,
    /// Whether a secondary is not known to be current, because no connected primary has accepted its position.
    #[serde(default)]
    pub awaits_primary: bool,
    pub resync_percent: Option<u8>,
    /// The latest comparison of the copies.
    pub verification: Option<Verification>,
    /// Why the copy cannot grow, or cannot reach the other copy.
    pub problem: Option<String>,
}

/// The progress or result of a comparison of the copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verification {
    Running {
        percent: u8,
    },
    /// A block has 1 MiB. The copies are identical if none differs.
    Done {
        differing_blocks: u64,
    },
    /// The secondary was disconnected before the end.
    Interrupted,
}

/// Why a process has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum End {
    #[error("the mirror process was stopped")]
    Stopped,
    #[error("the mirror process was aborted")]
    Aborted,
    #[error("another copy has become the primary")]
    Deposed,
    #[error("a flush waited for the ledger while no agent was running")]
    Abandoned,
    #[error("the disk image has failed: {0}")]
    DiskError(String),
    #[error("the mirror process has failed: {0}")]
    Failed(String),
}

/// The one request of a connection to the control socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    Status,
    Update(Orders),
    Wait(Status),
    Verify {
        repair: bool,
        #[serde(default)]
        in_background: bool,
    },
    Stop,
    Abort,
}

/// The response to a [`Call`].
pub(crate) type Response = Result<Status, String>;
