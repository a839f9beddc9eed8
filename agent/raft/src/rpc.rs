//! The messages between voters: JSON with named fields, in our own types as on disk (`record`). After the JSON
//! of a snapshot message come a line break and the chunk's bytes.

use openraft::{
    Raft, SnapshotMeta, SnapshotSegmentId, StoredMembership,
    error::{InstallSnapshotError, RaftError},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
        VoteRequest, VoteResponse,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    LedgerTypeConfig,
    record::{LogPosition, LogRecord, Members, VoteRecord},
};

/// The maximum size of a call or reply. Larger ones are rejected without parsing. A single log entry always
/// fits.
pub const MAX_RPC_BYTES: usize = 16 << 20;

/// A request from one voter to another.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RaftCall {
    /// The leader sends the entries after `prev`, or a heartbeat if there are none.
    Append {
        vote: VoteRecord,
        prev: Option<LogPosition>,
        entries: Vec<LogRecord>,
        committed: Option<LogPosition>,
    },
    /// A candidate requests a vote. `last` is its last log entry.
    Vote { vote: VoteRecord, last: Option<LogPosition> },
    /// The leader sends a chunk of a snapshot, whose bytes follow the JSON.
    Install {
        vote: VoteRecord,
        id: String,
        last: Option<LogPosition>,
        members_at: Option<LogPosition>,
        members: Members,
        offset: u64,
        done: bool,
    },
    /// The leader asks for a promise not to vote, which lasts `extension_ms` longer than after an append. It also
    /// reports its round trip to the node, and how long it expects a commit to take.
    Renew { vote: VoteRecord, extension_ms: u64, round_trip_ms: u64, commit_ms: u64 },
    /// A voter asks whether it would get a vote. It expects its election to take `election_ms`.
    PreVote { last: Option<LogPosition>, election_ms: u64 },
}

/// A voter's response to a `RaftCall`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RaftReply {
    /// All entries are on disk.
    Appended,
    /// The log has another entry at `prev`.
    Conflict,
    /// The node knows a higher vote.
    HigherVote {
        vote: VoteRecord,
    },
    Voted {
        vote: VoteRecord,
        granted: bool,
        last: Option<LogPosition>,
    },
    Installed {
        vote: VoteRecord,
    },
    /// The node's ledger is empty, and no leader has admitted the node since its start. If it was a voter, it has lost
    /// its ledger: it must neither vote nor confirm entries.
    NotAdmitted,
    /// The chunk does not continue the snapshot that the node has received so far.
    OffsetMismatch {
        expected: SnapshotOffset,
        got: SnapshotOffset,
    },
    Renewed {
        /// The extension that the node grants, or `None` if it promises nothing.
        extension_ms: Option<u64>,
        /// How long the node's writes typically take.
        flush_ms: u64,
        /// How long its current write has taken so far.
        pending_flush_ms: u64,
        /// The index of the last entry that the node has applied. covey 2.0.0 does not send it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        applied: Option<u64>,
    },
    PreVoted {
        granted: bool,
    },
}

/// The id of a snapshot, and an offset in it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotOffset {
    pub id: String,
    pub offset: u64,
}

impl From<SnapshotSegmentId> for SnapshotOffset {
    fn from(part: SnapshotSegmentId) -> SnapshotOffset {
        SnapshotOffset { id: part.id, offset: part.offset }
    }
}

impl From<SnapshotOffset> for SnapshotSegmentId {
    fn from(part: SnapshotOffset) -> SnapshotSegmentId {
        SnapshotSegmentId { id: part.id, offset: part.offset }
    }
}

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RaftCallError {
    #[error("a voter's message of {size} bytes is too large, the limit is {MAX_RPC_BYTES}")]
    TooLarge { size: usize },
    #[error("a voter's message cannot be decoded: {why}")]
    Malformed { why: String },
    #[error("the voter belongs to another cell generation")]
    OtherGeneration,
    #[error("a write to the voter's disk is overdue")]
    DiskHangs,
    #[error("the ledger stopped: {why}; it is restarting")]
    Core { why: String },
    #[error("the ledger is shut down")]
    Closed,
}

impl From<serde_json::Error> for RaftCallError {
    fn from(e: serde_json::Error) -> RaftCallError {
        RaftCallError::Malformed { why: e.to_string() }
    }
}

impl RaftCall {
    /// Converts an openraft append request.
    pub fn append<C: LedgerTypeConfig>(request: AppendEntriesRequest<C>) -> RaftCall {
        RaftCall::Append {
            vote: request.vote.into(),
            prev: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(LogRecord::new).collect(),
            committed: request.leader_commit.map(Into::into),
        }
    }

    /// Converts an openraft vote request.
    pub fn vote(request: &VoteRequest<model::ids::NodeId>) -> RaftCall {
        RaftCall::Vote { vote: request.vote.into(), last: request.last_log_id.map(Into::into) }
    }

    /// Returns the call and the bytes that follow it.
    pub fn install<C: LedgerTypeConfig>(request: InstallSnapshotRequest<C>) -> (RaftCall, Vec<u8>) {
        let call = RaftCall::Install {
            vote: request.vote.into(),
            id: request.meta.snapshot_id,
            last: request.meta.last_log_id.map(Into::into),
            members_at: request.meta.last_membership.log_id().map(Into::into),
            members: request.meta.last_membership.membership().into(),
            offset: request.offset,
            done: request.done,
        };
        (call, request.data)
    }

    /// Serializes the call, followed by the snapshot `chunk` if it is not empty.
    ///
    /// # Errors
    /// Fails if the message cannot be serialized or exceeds `MAX_RPC_BYTES`.
    pub fn encode(&self, chunk: &[u8]) -> Result<Vec<u8>, RaftCallError> {
        let mut bytes = serde_json::to_vec(self)?;
        if !chunk.is_empty() {
            bytes.push(b'\n');
            bytes.extend_from_slice(chunk);
        }
        check_size(&bytes)?;
        Ok(bytes)
    }
}

/// Splits a message into its call and its snapshot chunk at the first newline. The JSON never contains one.
pub(crate) fn decode(bytes: &[u8]) -> Result<(RaftCall, &[u8]), RaftCallError> {
    check_size(bytes)?;
    let (call, chunk) = match bytes.iter().position(|byte| *byte == b'\n') {
        Some(end) => (&bytes[..end], &bytes[end + 1..]),
        None => (bytes, &[][..]),
    };
    Ok((serde_json::from_slice(call)?, chunk))
}

pub(crate) fn decode_reply(bytes: &[u8]) -> Result<RaftReply, RaftCallError> {
    check_size(bytes)?;
    Ok(serde_json::from_slice(bytes)?)
}

fn check_size(bytes: &[u8]) -> Result<(), RaftCallError> {
    let size = bytes.len();
    if size > MAX_RPC_BYTES { Err(RaftCallError::TooLarge { size }) } else { Ok(()) }
}

/// Whether an encoded call is a [`RaftCall::Append`].
pub(crate) fn is_append(call: &[u8]) -> bool {
    call.starts_with(br#"{"append":"#)
}

/// Whether the reply is [`RaftReply::NotAdmitted`].
pub(crate) fn is_not_admitted(reply: &[u8]) -> bool {
    reply == br#""not_admitted""#
}

/// Whether the ledger has no entry: it is new, or was lost.
pub(crate) fn is_empty<C: LedgerTypeConfig>(raft: &Raft<C>) -> bool {
    raft.metrics().borrow().last_log_index.is_none()
}

/// Passes another voter's call to this node's Raft core, and returns the reply.
///
/// A node with an empty ledger rejects all calls unless it is `admitted`, which means that a leader that does
/// not count it as a voter has invited it. That is safe because the majority that removed its vote has every
/// entry that it may have acknowledged.
pub async fn handle_rpc<C: LedgerTypeConfig>(
    raft: &Raft<C>,
    admitted: bool,
    call: &[u8],
) -> Result<Vec<u8>, RaftCallError> {
    let (call, chunk) = decode(call)?;
    if !admitted && is_empty(raft) {
        return Ok(serde_json::to_vec(&RaftReply::NotAdmitted)?);
    }
    let reply = pass_to_core(raft, call, chunk).await?;
    Ok(serde_json::to_vec(&reply)?)
}

pub(crate) async fn pass_to_core<C: LedgerTypeConfig>(
    raft: &Raft<C>,
    call: RaftCall,
    chunk: &[u8],
) -> Result<RaftReply, RaftCallError> {
    let reply = match call {
        RaftCall::Renew { .. } | RaftCall::PreVote { .. } => {
            return Err(RaftCallError::Malformed { why: "the call is not meant for the Raft core".into() });
        }
        RaftCall::Append { vote, prev, entries, committed } => {
            let request = AppendEntriesRequest {
                vote: vote.into(),
                prev_log_id: prev.map(Into::into),
                entries: entries.into_iter().map(LogRecord::into_entry).collect(),
                leader_commit: committed.map(Into::into),
            };
            match raft.append_entries(request).await.map_err(stopped)? {
                // The core never acknowledges only some of the entries. Partial successes are created on the
                // sender's side.
                AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => {
                    RaftReply::Appended
                }
                AppendEntriesResponse::Conflict => RaftReply::Conflict,
                AppendEntriesResponse::HigherVote(vote) => RaftReply::HigherVote { vote: vote.into() },
            }
        }
        RaftCall::Vote { vote, last } => {
            let request = VoteRequest { vote: vote.into(), last_log_id: last.map(Into::into) };
            let VoteResponse { vote, vote_granted, last_log_id } =
                raft.vote(request).await.map_err(stopped)?;
            RaftReply::Voted { vote: vote.into(), granted: vote_granted, last: last_log_id.map(Into::into) }
        }
        RaftCall::Install { vote, id, last, members_at, members, offset, done } => {
            let meta = SnapshotMeta {
                last_log_id: last.map(Into::into),
                last_membership: StoredMembership::new(members_at.map(Into::into), members.into()),
                snapshot_id: id,
            };
            let request =
                InstallSnapshotRequest { vote: vote.into(), meta, offset, data: chunk.to_vec(), done };
            match raft.install_snapshot(request).await {
                Ok(InstallSnapshotResponse { vote }) => RaftReply::Installed { vote: vote.into() },
                Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(it))) => {
                    RaftReply::OffsetMismatch { expected: it.expect.into(), got: it.got.into() }
                }
                Err(RaftError::Fatal(e)) => return Err(RaftCallError::Core { why: e.to_string() }),
            }
        }
    };
    Ok(reply)
}

fn stopped(e: RaftError<model::ids::NodeId>) -> RaftCallError {
    RaftCallError::Core { why: e.to_string() }
}
