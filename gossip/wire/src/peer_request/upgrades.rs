//! Requests about upgrades of agents.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PeerRequest, PeerResponse, pairing::requests};
use crate::upgrades::{KnownLevel, Switch};

requests! {
    /// An upgrade request between nodes.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    pub enum UpgradeRequest -> PeerResponse, sent as PeerRequest::Upgrade {
        /// Tells the node to switch to the binary of upgrade `id`, provided that its ledger says it is the node's
        /// turn. The placer sends this repeatedly.
        Switch { id: u64 } -> Switch(Switch),
        /// Downloads a binary. The response is `PeerResponse::Done`, followed by the file's unframed bytes.
        Binary { digest: String },
        /// Queries the newest ledger level that the node supports.
        KnownLevel -> KnownLevel(KnownLevel),
    }
}
