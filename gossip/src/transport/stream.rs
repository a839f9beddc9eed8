//! Streams between nodes, and their kinds.

use std::sync::Arc;

use quinn::{Connection, RecvStream, SendStream, VarInt};
use serde::{Serialize, de::DeserializeOwned};

use super::{ConnectError, lean::StreamLimit};
use crate::frame::{self, FrameError};

/// The kind of a stream, sent as its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub enum StreamKind {
    /// A request of a client, or one that a node forwards.
    Request = 1,
    /// The session between the placer and an agent.
    Session = 2,
    /// Raft messages between voters.
    Raft = 3,
    /// State sync of the membership.
    StateSync = 4,
    /// A join request.
    Join = 5,
    /// A request between nodes.
    PeerRequest = 6,
}

/// A stream of frames in both directions. If it is dropped before it was read, the sender gets an error.
#[derive(Debug)]
pub struct Stream {
    /// The sending half. It is public so that callers can set priorities and reset it.
    pub outgoing: SendStream,
    pub incoming: RecvStream,
    /// Present if a member has opened the stream.
    pub(super) limit: Option<Arc<StreamLimit>>,
}

impl Stream {
    pub(super) fn new(outgoing: SendStream, incoming: RecvStream) -> Stream {
        Stream { outgoing, incoming, limit: None }
    }

    /// Lets the member that opened this stream open the full number of streams. A node with many connections starts
    /// with a low limit to save memory, so call this for every request of which a member may send many at once.
    pub fn raise_stream_limit(&self) {
        if let Some(limit) = &self.limit {
            limit.raise();
        }
    }

    /// Opens a stream and sends its kind. Error messages refer to the peer as `to`.
    pub(super) async fn open(
        connection: &Connection,
        to: impl ToString,
        kind: StreamKind,
    ) -> Result<Stream, ConnectError> {
        let opened = connection.open_bi().await;
        let (mut outgoing, incoming) =
            opened.map_err(|source| ConnectError::Lost { to: to.to_string(), source })?;
        outgoing.write_all(&[kind as u8]).await.map_err(|_| ConnectError::Stream { to: to.to_string() })?;
        Ok(Stream::new(outgoing, incoming))
    }

    /// Sends one message.
    pub async fn write<T: Serialize>(&mut self, message: &T) -> Result<(), FrameError> {
        frame::write(&mut self.outgoing, message).await
    }

    /// Reads the next message, or returns `None` at the end of the stream. Not cancel-safe.
    pub async fn read<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        frame::read(&mut self.incoming).await
    }

    /// Like `read`, with a smaller limit for peers without authentication.
    pub async fn read_at_most<T: DeserializeOwned>(&mut self, most: usize) -> Result<Option<T>, FrameError> {
        frame::read_at_most(&mut self.incoming, most).await
    }

    /// Ends the stream. Returns when the other side has received everything, or has gone.
    pub async fn finish(mut self) {
        if self.outgoing.finish().is_ok() {
            // An error means that the peer is gone, so there is nothing left to wait for.
            let _ = self.outgoing.stopped().await;
        }
    }

    pub(super) fn refuse(mut self) {
        // Stopping only fails if the stream is already closed.
        let _ = self.incoming.stop(VarInt::from_u32(1));
        // Resetting only fails if the stream is already closed.
        let _ = self.outgoing.reset(VarInt::from_u32(1));
    }
}
