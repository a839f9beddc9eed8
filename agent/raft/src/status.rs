//! What the Raft core reports to its callers: its role, and why a proposal failed.

use std::sync::Arc;

use model::ids::NodeId;

use crate::DiskError;

/// The role of this node in the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// This node is the leader and accepts proposals. `start` counts the starts of the Raft core in this
    /// process. A restarted core leads in the same term, but the daemon needs a new activation to keep
    /// generations ordered (PROTOCOL generations).
    Leader { term: u64, start: u64 },
    /// Another node is the leader, or none has been elected yet.
    Follower { leader: Option<NodeId> },
    /// The disk failed or hangs. Proposals are rejected with the reason until it works again.
    Broken,
}

impl Role {
    pub fn is_leader(self) -> bool {
        matches!(self, Role::Leader { .. })
    }
}

/// Why an entry was not committed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. Send the proposal to the leader instead.
    #[error("this node does not lead the ledger{}", leader.map(|id| format!("; node {id} does")).unwrap_or_default())]
    NotLeader { leader: Option<NodeId> },
    /// The entry is probably not in the ledger, but it may be. Repeat it with the same request id.
    #[error("the ledger did not accept the entry: {0}")]
    Disk(#[from] DiskError),
    /// The Raft core stopped, but not because of the disk. As with `Disk`, repeat the entry with the same
    /// request id.
    #[error("the ledger stopped: {why}; it is restarting")]
    Core { why: String },
    #[error("an entry of {size} bytes is too large for the ledger, the limit is {MAX_ENTRY_BYTES}")]
    TooLarge { size: usize },
    #[error("the entry cannot be written as JSON: {0}")]
    Encode(Arc<serde_json::Error>),
    /// The ledger was shut down during the proposal. The entry may still have been committed.
    #[error("the ledger is shut down")]
    Closed,
}

impl ProposeError {
    pub(crate) fn core(why: impl ToString) -> ProposeError {
        ProposeError::Core { why: why.to_string() }
    }
}

/// The maximum size of an entry, which protects the log. Job documents have a much smaller limit.
pub(crate) const MAX_ENTRY_BYTES: usize = 8 << 20;
