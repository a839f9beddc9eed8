//! Recognizes workers by their certificates (PROTOCOL worker-certificate). A client never sends a request to
//! a worker. Instead, it reads a list of full nodes from the worker and connects to one of them.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use model::ids::NodeId;
use quinn::Connection;
use serde::{Serialize, de::IgnoredAny};
use tokio::time::timeout;
use wire::{PublicKey, peer_request::worker::Passage};

use super::{Stream, StreamKind, Transport, accept};
use crate::tls::{NODE_CERTIFICATE_LIFETIME, is_of_worker, key_of, validity};

/// Maximum number of full nodes that a worker lists and a client tries.
const MAX_NAMED_NODES: usize = 4;
const MAX_FRAME_BYTES: usize = 4 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

impl StreamKind {
    /// Returns whether a worker may open or accept this kind of stream. The match is exhaustive, so every new
    /// kind has to be classified.
    pub fn passage(self) -> Passage {
        match self {
            StreamKind::PeerRequest | StreamKind::StateSync => Passage::Both,
            // A worker may not act on behalf of a user or as the placer.
            StreamKind::Request | StreamKind::Session => Passage::ToWorker,
            StreamKind::Raft | StreamKind::Join => Passage::Never,
        }
    }
}

impl Transport {
    /// Whether the node last presented a worker certificate.
    pub fn shows_worker(&self, node: NodeId) -> bool {
        self.shared.links.shows_worker(node)
    }

    /// When the certificate of a connected node was issued, rounded down to a second.
    pub fn certificate_issued(&self, node: NodeId) -> Option<SystemTime> {
        let chain = accept::chain(&self.shared.links.last(node)?)?;
        let (_, ends) = validity(chain.first()?, chain.last()?).ok()?;
        ends.checked_sub(NODE_CERTIFICATE_LIFETIME)
    }

    /// The key in the certificate of a connected node.
    pub fn key_of(&self, node: NodeId) -> Option<PublicKey> {
        key_of(&accept::certificate(&self.shared.links.last(node)?)?)
    }

    /// Whether this node started with a worker certificate.
    pub fn began_as_worker(&self) -> bool {
        self.shared.began_as_worker
    }
}

impl Stream {
    /// Redirects a client from a worker. Sends a refusal, for client versions that predate workers, followed
    /// by the addresses of full nodes.
    pub async fn send_on(mut self, refusal: &impl Serialize, mut nodes: Vec<SocketAddr>) {
        nodes.truncate(MAX_NAMED_NODES);
        if self.write(refusal).await.is_ok() && self.write(&nodes).await.is_ok() {
            // A client that does not read the redirect in time is simply dropped.
            let _ = timeout(ANSWER_TIMEOUT, self.finish()).await;
        }
    }
}

/// Whether the other side has the certificate of a worker.
pub(super) fn peer_is_worker(connection: &Connection) -> bool {
    accept::certificate(connection).is_some_and(|certificate| is_of_worker(&certificate))
}

/// Reads the redirect sent by [`Stream::send_on`]. The addresses are untrusted, so each node's certificate is
/// checked again.
pub(super) async fn named_nodes(mut stream: Stream) -> Vec<SocketAddr> {
    let read = async {
        stream.read_at_most::<IgnoredAny>(MAX_FRAME_BYTES).await.ok()?;
        stream.read_at_most::<Vec<SocketAddr>>(MAX_FRAME_BYTES).await.ok()?
    };
    let mut nodes = timeout(ANSWER_TIMEOUT, read).await.ok().flatten().unwrap_or_default();
    nodes.truncate(MAX_NAMED_NODES);
    nodes
}
