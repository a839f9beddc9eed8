//! Transfers binaries between nodes. The receiver verifies the digest, so any node may be the sender.

use std::time::Duration;

use agent_member::cell::Cell;
use gossip::transport::{Stream, StreamKind};
use ledger::{Binary, Upgrade};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use tokio::{
    fs::File,
    io::{BufReader, copy_buf},
    time::timeout,
};
use wire::peer_request::{PeerRequest, PeerResponse, upgrades::UpgradeRequest};

use super::files::Binaries;
use crate::errors::failed;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 256 << 10;
/// How many upgraded nodes to try before falling back to the node that received the binary from the client.
const MAX_UPGRADED_SOURCES: usize = 4;

/// Fetches the binary from another node. Must not be called concurrently.
pub(super) async fn fetch(
    cell: &Cell,
    binaries: &Binaries,
    upgrade: &Upgrade,
    binary: &Binary,
) -> Result<(), Refusal> {
    // Each node starts with a different source, which spreads the load.
    let upgraded = upgrade.done.range(cell.me()..).chain(upgrade.done.range(..cell.me())).copied();
    let upgraded = upgraded.filter(|node| cell.peers.is_alive(*node)).take(MAX_UPGRADED_SOURCES);
    let sources: Vec<NodeId> = upgraded.chain(upgrade.source).filter(|node| *node != cell.me()).collect();
    let mut failure = "no other node has the binary".to_owned();
    for node in sources {
        match fetch_from(cell, binaries, node, binary).await {
            Ok(()) => return Ok(()),
            Err(why) => failure = format!("cannot get the binary from {}: {why}", cell.name(node)),
        }
    }
    Err(failed(failure))
}

async fn fetch_from(cell: &Cell, binaries: &Binaries, node: NodeId, binary: &Binary) -> Result<(), Refusal> {
    let asked = async {
        let opened = cell.peers.open(node, StreamKind::PeerRequest).await;
        let mut stream = opened.map_err(|why| failed(why.without_node_name()))?;
        let request = PeerRequest::Upgrade(UpgradeRequest::Binary { digest: binary.digest.clone() });
        stream.write(&request).await.map_err(failed)?;
        match stream.read().await.map_err(failed)? {
            Some(PeerResponse::Done) => Ok(stream),
            Some(PeerResponse::Refused(refusal)) => Err(refusal),
            _ => Err(failed("unexpected response")),
        }
    };
    let mut stream = timeout(ANSWER_TIMEOUT, asked).await.map_err(|_| failed("it does not answer"))??;
    binaries.receive(&mut stream.incoming, &binary.digest, binary.bytes).await.map_err(failed)
}

/// Handles `UpgradeRequest::Binary`. Any failure is detected by the receiver.
pub async fn send(binaries: &Binaries, digest: &str, mut stream: Stream) {
    let file = match binaries.path(digest) {
        Ok(path) => File::open(path).await.ok(),
        Err(_) => None,
    };
    let lacks =
        || PeerResponse::Refused(Refusal::new(ErrorCode::NotFound, "it does not have the binary", None));
    let answer = if file.is_some() { PeerResponse::Done } else { lacks() };
    if let (Ok(()), Some(file)) = (stream.write(&answer).await, file) {
        // The receiver detects an incomplete transfer by its length and digest.
        let _ = copy_buf(&mut BufReader::with_capacity(BUFFER_BYTES, file), &mut stream.outgoing).await;
    }
    stream.finish().await;
}
