//! How many nodes the cell can lose, as `covey cell show`, `covey cell doctor` and `covey join` show it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::OpenEnum;

/// How many nodes can fail at once while the cell still accepts jobs and new nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Tolerance {
    /// How many nodes the cell can lose right now, whichever they are.
    pub now: usize,
    /// How many nodes a cell with this number of full nodes can lose at best.
    pub allowed: usize,
    /// The cell has done all that it can by itself: nothing is missing, except perhaps nodes that are down.
    pub settled: bool,
    /// What is still missing.
    pub missing: Vec<Gap>,
}

/// Something that the cell lacks to survive the loss of nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gap {
    pub kind: OpenEnum<GapKind>,
    /// The names of the affected nodes.
    pub nodes: Vec<String>,
    /// A human-readable description.
    pub text: String,
}

/// The kinds of [`Gap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GapKind {
    /// No placer with a quorum has responded.
    NoPlacer,
    /// A change of the voters is not committed yet, or is still to come.
    VotersChanging,
    /// A node is down. This is the only gap that the cell cannot close by itself.
    Down,
    /// A voter is leaving the cell.
    Leaving,
    /// A node counts as alive, but has not responded.
    NoResponse,
    /// A node lacks entries of the ledger, or does not know the present voters.
    Behind,
    /// A node lacks the key of the cell's authority, which admits nodes and opens secrets.
    NoAuthority,
    /// A node does not see the other voters alive, so it might not stand for election.
    PeersUnseen,
    /// A node has not stored the addresses of the other voters, so it might not find them after a restart.
    AddressesNotStored,
}
