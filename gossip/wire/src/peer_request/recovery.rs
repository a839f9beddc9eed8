//! Requests about the recovery of a cell.

use ledger::CellGeneration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PeerRequest, PeerResponse, pairing::requests};
use crate::recovery::{ReportPart, Standing};

requests! {
    /// A request to another node.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "snake_case")]
    pub enum RecoveryRequest -> PeerResponse, sent as PeerRequest::Recovery {
        /// Requests the node's `Standing`.
        Standing -> Standing(Standing),
        /// Claims a cell generation number that belongs to the receiver, so that the sender can start that
        /// generation (PROTOCOL unique-recovery). The response is `Done`.
        Claim { number: u64 },
        /// Requests the whole ledger, which is sent in `LedgerPart`s.
        Ledger,
        /// Sent to the placer by a node that has given way to the placer's generation. The response is `Done`,
        /// once the report is committed.
        Report { generation: CellGeneration, part: ReportPart },
    }
}
