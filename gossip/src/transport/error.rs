//! Errors of the transport.

use std::{io, net::SocketAddr, time::Duration};

use model::ids::NodeId;
use quinn::{ConnectionError, crypto::rustls::NoInitialCipherSuite};

use crate::tls::{BadSubject, TlsError};

/// Why a connection or stream was refused.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("the handshake failed: {0}")]
    Handshake(ConnectionError),
    #[error("it runs another major version of covey, or is not covey: it does not speak {}", api::PROTOCOL)]
    OtherVersion,
    #[error("it has no certificate of this cell")]
    NotAMember,
    #[error("node {0} was removed from this cell")]
    Removed(NodeId),
    #[error("it has this node's own key, from a copy of its data directory")]
    DuplicateNode,
    #[error("too many attempts to join; the next one is possible in {0:?}")]
    RateLimited(Duration),
    #[error("`{0}`, or all users together, have too many connections")]
    TooManyConnections(String),
    #[error("too many clients are connecting at once, and another one took its slot")]
    Crowded,
    #[error("it opened a stream of an unknown kind ({0})")]
    StreamKind(u8),
    #[error("it opened a stream and sent nothing")]
    Silent,
}

/// A connection or stream could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    #[error("cannot connect to {to}: {source}")]
    Dial { to: String, source: quinn::ConnectError },
    #[error("{to} does not answer")]
    Silent { to: String },
    #[error("the connection to {to} failed: {source}")]
    Lost { to: String, source: ConnectionError },
    #[error("{to} runs another major version of covey, such as 1.x, and this is covey {}: use the same version on both sides", env!("CARGO_PKG_VERSION"))]
    OtherVersion { to: String },
    #[error("{to}: {source}")]
    Subject { to: String, source: BadSubject },
    #[error("{to} was removed from this cell")]
    Removed { to: String },
    #[error("this node is stopping")]
    Stopped,
    #[error("the stream to {to} broke before its first byte")]
    Stream { to: String },
}

impl ConnectError {
    /// Replaces the node's address by "it", for messages that have already named the node.
    pub fn without_name(mut self) -> ConnectError {
        match &mut self {
            ConnectError::Dial { to, .. }
            | ConnectError::Silent { to }
            | ConnectError::Lost { to, .. }
            | ConnectError::OtherVersion { to }
            | ConnectError::Subject { to, .. }
            | ConnectError::Removed { to }
            | ConnectError::Stream { to } => "it".clone_into(to),
            ConnectError::Stopped => {}
        }
        self
    }
}

/// The node cannot open its port.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("cannot listen on UDP {addr}: {source}")]
    Port { addr: SocketAddr, source: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("QUIC cannot use this TLS configuration")]
    Quic(#[from] NoInitialCipherSuite),
}

/// A client without a `Transport` could not connect to the cell.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(
        "{0} is a worker, and none of its known full nodes responds. Start one; if all are lost, restore a snapshot in a new cell \
         (docs/nodes.md)"
    )]
    Worker(SocketAddr),
}

impl From<TlsError> for JoinError {
    fn from(error: TlsError) -> JoinError {
        JoinError::Bind(error.into())
    }
}
