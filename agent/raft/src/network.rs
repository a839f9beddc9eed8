//! openraft's network between voters, over any transport that carries a request to a node and returns its
//! reply.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use model::ids::NodeId;
use openraft::{
    AsyncRuntime, EmptyNode, EntryPayload, RaftNetwork, RaftNetworkFactory,
    error::{
        InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable,
    },
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
        VoteRequest, VoteResponse,
    },
};

use crate::{
    LedgerTypeConfig,
    rpc::{RaftCall, RaftCallError, RaftReply, decode_reply},
};

/// The maximum size of the entries in one message, although at least one entry is always sent.
pub(crate) const MAX_APPEND_BYTES: usize = 128 << 10;
/// Time between two attempts to reach a node.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time until a leader checks again whether the entry that takes a node's vote away is committed.
const HOLD_INTERVAL: Duration = Duration::from_millis(10);

/// The pending reply to an RPC between voters.
pub type RpcFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, VoterUnreachable>> + Send>>;
/// Sends a voter's call to a node, which passes it to `LedgerHandle::handle_rpc`, and returns the reply. It
/// needs no timeout: the caller has one.
pub type SendRpc = Arc<dyn Fn(NodeId, Vec<u8>) -> RpcFuture + Send + Sync>;

/// The call or its reply was lost.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot reach voter {node}: {why}")]
pub struct VoterUnreachable {
    pub node: NodeId,
    pub why: String,
}

/// No transport, for a cell with one voter.
pub(crate) fn no_transport() -> SendRpc {
    Arc::new(|node, _| {
        let why = "this ledger was opened without a transport to other voters".into();
        Box::pin(std::future::ready(Err(VoterUnreachable { node, why })))
    })
}

/// openraft's connections to the other voters.
#[derive(Clone)]
pub struct RaftTransport(pub SendRpc);

/// The connection to one voter.
pub struct VoterConnection {
    send: SendRpc,
    to: NodeId,
}

type RpcError<E = openraft::error::Infallible> = RPCError<NodeId, EmptyNode, RaftError<NodeId, E>>;

impl VoterConnection {
    async fn call<E: std::error::Error>(
        &self,
        call: &RaftCall,
        chunk: &[u8],
    ) -> Result<RaftReply, RpcError<E>> {
        let call = call.encode(chunk).map_err(malformed)?;
        self.reply((self.send)(self.to, call).await)
    }

    fn reply<E: std::error::Error>(
        &self,
        answer: Result<Vec<u8>, VoterUnreachable>,
    ) -> Result<RaftReply, RpcError<E>> {
        let answer = answer.map_err(|e| RPCError::Unreachable(Unreachable::new(&e)))?;
        match decode_reply(&answer).map_err(malformed)? {
            RaftReply::NotAdmitted => {
                let why = "its ledger is empty, and it is not admitted yet".into();
                Err(RPCError::Unreachable(Unreachable::new(&VoterUnreachable { node: self.to, why })))
            }
            reply => Ok(reply),
        }
    }
}

fn malformed<E: std::error::Error>(e: RaftCallError) -> RpcError<E> {
    RPCError::Network(NetworkError::new(&e))
}

/// A reply that does not fit the call.
fn unexpected_reply<E: std::error::Error>(reply: &RaftReply) -> RpcError<E> {
    malformed(RaftCallError::Malformed { why: format!("unexpected reply to the call: {reply:?}") })
}

impl<C: LedgerTypeConfig> RaftNetworkFactory<C> for RaftTransport {
    type Network = VoterConnection;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> VoterConnection {
        VoterConnection { send: self.0.clone(), to: target }
    }
}

/// Withholds an uncommitted entry that removes the vote of `to`, and all entries after it. Returns whether
/// any were withheld.
///
/// Until that entry is committed, a new leader may need the node's vote. A node that has the entry rejects
/// all candidates that lack it, and openraft never makes it a candidate itself. If the leader then failed, no
/// node could be elected.
fn hold_removal<C: LedgerTypeConfig>(request: &mut AppendEntriesRequest<C>, to: NodeId) -> bool {
    let committed = request.leader_commit;
    let removes = |entry: &openraft::Entry<C>| match &entry.payload {
        EntryPayload::Membership(members) => {
            Some(entry.log_id) > committed && !members.voter_ids().any(|id| id == to)
        }
        _ => false,
    };
    let Some(at) = request.entries.iter().position(removes) else { return false };
    request.entries.truncate(at);
    true
}

/// Returns the size of an entry's payload in bytes.
pub(crate) fn size<C: LedgerTypeConfig>(entry: &openraft::Entry<C>) -> usize {
    match &entry.payload {
        EntryPayload::Normal(batch) => batch.size(),
        _ => 0,
    }
}

/// Limits the entries to one message. Returns whether some were removed.
fn truncate_to_limit<C: LedgerTypeConfig>(request: &mut AppendEntriesRequest<C>) -> bool {
    let mut bytes = 0;
    let mut fits = |entry: &openraft::Entry<C>| {
        bytes += size(entry);
        bytes <= MAX_APPEND_BYTES
    };
    let count = request.entries.iter().take_while(|entry| fits(entry)).count().max(1);
    let removes = count < request.entries.len();
    request.entries.truncate(count);
    removes
}

impl<C: LedgerTypeConfig> RaftNetwork<C> for VoterConnection {
    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<C>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError> {
        let held = hold_removal(&mut request, self.to);
        let partial = truncate_to_limit(&mut request) || held;
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        if held && request.entries.is_empty() {
            // openraft sends the rest as soon as this call returns.
            C::AsyncRuntime::sleep(HOLD_INTERVAL).await;
        }
        match self.call(&RaftCall::append(request), &[]).await? {
            RaftReply::Appended if partial => Ok(AppendEntriesResponse::PartialSuccess(last)),
            RaftReply::Appended => Ok(AppendEntriesResponse::Success),
            RaftReply::Conflict => Ok(AppendEntriesResponse::Conflict),
            RaftReply::HigherVote { vote } => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<C>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<NodeId>, RpcError<InstallSnapshotError>> {
        let (call, chunk) = RaftCall::install(request);
        match self.call(&call, &chunk).await? {
            RaftReply::Installed { vote } => Ok(InstallSnapshotResponse { vote: vote.into() }),
            RaftReply::OffsetMismatch { expected: wanted, got } => {
                let mismatch = SnapshotMismatch { expect: wanted.into(), got: got.into() };
                let error = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
                Err(RemoteError::new(self.to, error).into())
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RpcError> {
        match self.call(&RaftCall::vote(&request), &[]).await? {
            RaftReply::Voted { vote, granted, last } => {
                Ok(VoteResponse::new(openraft::Vote::from(vote), last.map(Into::into), granted))
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_INTERVAL))
    }
}
