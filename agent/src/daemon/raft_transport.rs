//! The transport between the voters of the ledger: one stream for each call. The end of the stream marks the
//! end of the message.

use std::sync::Arc;

use gossip::transport::{Stream, StreamKind};
use ledger::{LedgerHandle, MAX_RPC_BYTES, SendRpc, VoterUnreachable};
use placement::ids::NodeId;

use crate::peers::Peers;

/// Higher than that of all other streams of the connection.
const PRIORITY: i32 = 10;

/// Sends calls to other voters.
pub fn ask(peers: Peers) -> SendRpc {
    Arc::new(move |node, call| {
        let peers = peers.clone();
        Box::pin(async move { carry(&peers, node, &call).await })
    })
}

async fn carry(peers: &Peers, node: NodeId, call: &[u8]) -> Result<Vec<u8>, VoterUnreachable> {
    let unreached = |why: String| VoterUnreachable { node, why };
    let mut stream = peers.open(node, StreamKind::Raft).await.map_err(|e| unreached(e.to_string()))?;
    let _ = stream.outgoing.set_priority(PRIORITY);
    stream.outgoing.write_all(call).await.map_err(|e| unreached(e.to_string()))?;
    stream.outgoing.finish().map_err(|e| unreached(e.to_string()))?;
    stream.incoming.read_to_end(MAX_RPC_BYTES).await.map_err(|e| unreached(e.to_string()))
}

/// Answers a call of another voter. If that fails, the stream is reset, and the other voter calls again.
pub async fn answer(mut stream: Stream, ledger: &LedgerHandle) {
    let _ = stream.outgoing.set_priority(PRIORITY);
    let Ok(call) = stream.incoming.read_to_end(MAX_RPC_BYTES).await else { return };
    match ledger.handle_rpc(&call).await {
        Ok(reply) => {
            if stream.outgoing.write_all(&reply).await.is_ok() {
                let _ = stream.outgoing.finish();
            }
        }
        Err(error) => {
            tracing::debug!("a call of another voter: {error}");
            let _ = stream.outgoing.reset(1u32.into());
        }
    }
}
