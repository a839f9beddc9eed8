//! The format on disk: JSON with named fields. The types are our own, so that a new release of openraft cannot
//! change the format. Unknown fields are ignored.

use std::collections::{BTreeMap, BTreeSet};

use ledger::Ledger;
use model::ids::NodeId;
use openraft::{
    CommittedLeaderId, EmptyNode, Entry, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership,
    Vote,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Batch, LedgerTypeConfig};

/// The newest format of `ledger.redb` that this version reads and writes.
pub const FORMAT: u64 = 1;

/// The version that wrote a file or a snapshot last.
pub fn written_by() -> String {
    concat!("covey ", env!("CARGO_PKG_VERSION")).to_owned()
}

/// The file header: the format, and the node that the file belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileHeader {
    pub format: u64,
    pub written_by: String,
    pub node: NodeId,
}

/// A position in the log: the index, and the term and node of the leader that wrote the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
    pub leader: NodeId,
}

impl From<LogId<NodeId>> for LogPosition {
    fn from(id: LogId<NodeId>) -> LogPosition {
        LogPosition { index: id.index, term: id.leader_id.term, leader: id.leader_id.node_id }
    }
}

impl From<LogPosition> for LogId<NodeId> {
    fn from(mark: LogPosition) -> LogId<NodeId> {
        LogId::new(CommittedLeaderId::new(mark.term, mark.leader), mark.index)
    }
}

/// A node's vote. `committed` means that a majority has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VoteRecord {
    pub term: u64,
    pub node: NodeId,
    pub committed: bool,
}

impl From<Vote<NodeId>> for VoteRecord {
    fn from(vote: Vote<NodeId>) -> VoteRecord {
        VoteRecord { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<VoteRecord> for Vote<NodeId> {
    fn from(vote: VoteRecord) -> Vote<NodeId> {
        Vote { committed: vote.committed, ..Vote::new(vote.term, vote.node) }
    }
}

/// Voters and learners. During a change of voters there are two sets of voters, and both must agree (joint
/// consensus).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Members {
    pub voters: Vec<BTreeSet<NodeId>>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub learners: BTreeSet<NodeId>,
}

impl From<&Membership<NodeId, EmptyNode>> for Members {
    fn from(membership: &Membership<NodeId, EmptyNode>) -> Members {
        Members {
            voters: membership.get_joint_config().clone(),
            learners: membership.learner_ids().collect(),
        }
    }
}

impl From<Members> for Membership<NodeId, EmptyNode> {
    fn from(members: Members) -> Membership<NodeId, EmptyNode> {
        let nodes: BTreeMap<_, _> =
            members.voters.iter().flatten().chain(&members.learners).map(|id| (*id, EmptyNode {})).collect();
        Membership::new(members.voters, nodes)
    }
}

/// One entry of the Raft log.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LogRecord {
    pub at: LogPosition,
    pub payload: Payload,
}

/// The content of a Raft log entry.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Payload {
    /// The first entry of a new leader.
    Blank,
    /// Entries of the ledger.
    Entries(#[schemars(with = "Vec<ledger::Entry>")] Batch),
    Members(Members),
}

impl LogRecord {
    /// Converts an openraft entry to the stored format.
    pub fn new<C: LedgerTypeConfig>(entry: Entry<C>) -> LogRecord {
        LogRecord {
            at: entry.log_id.into(),
            payload: match entry.payload {
                EntryPayload::Blank => Payload::Blank,
                EntryPayload::Normal(batch) => Payload::Entries(batch),
                EntryPayload::Membership(membership) => Payload::Members((&membership).into()),
            },
        }
    }

    pub(crate) fn into_entry<C: LedgerTypeConfig>(self) -> Entry<C> {
        Entry {
            log_id: self.at.into(),
            payload: match self.payload {
                Payload::Blank => EntryPayload::Blank,
                Payload::Entries(batch) => EntryPayload::Normal(batch),
                Payload::Members(members) => EntryPayload::Membership(members.into()),
            },
        }
    }
}

/// A snapshot: the state after the entry `last`, which replaces the log up to there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Snapshot<L = Ledger> {
    pub format: u64,
    pub written_by: String,
    /// The last log entry that it includes.
    pub last: Option<LogPosition>,
    /// The log entry with the last change of members.
    pub members_at: Option<LogPosition>,
    pub members: Members,
    pub ledger: L,
}

impl<L> Snapshot<L> {
    /// Returns the snapshot's metadata in openraft's format.
    pub fn meta(&self) -> SnapshotMeta<NodeId, EmptyNode> {
        let last: Option<LogId<NodeId>> = self.last.map(Into::into);
        SnapshotMeta {
            last_log_id: last,
            last_membership: StoredMembership::new(
                self.members_at.map(Into::into),
                self.members.clone().into(),
            ),
            // The id is identical on all voters, because the log position determines the state.
            snapshot_id: last.map_or_else(|| "empty".to_owned(), |last| last.to_string()),
        }
    }
}
