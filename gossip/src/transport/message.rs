//! Streams that carry one message in each direction, such as Raft's heartbeats.
//!
//! Each write from another thread wakes the transport's thread, which sends a packet at once. A stream's kind, its
//! message and its end would therefore take three packets. They share one if the transport's thread writes them.

use quinn::{RecvStream, SendStream, WriteError};

use super::{ConnectError, StreamKind, Transport};
use crate::peer::Peer;

/// A longer message is written by its sender, who can then cancel it.
const MAX_SHORT_BYTES: usize = 4 << 10;

/// A new stream on which nothing has been sent yet.
pub struct Call {
    transport: Transport,
    kind: StreamKind,
    outgoing: SendStream,
    incoming: RecvStream,
}

impl Call {
    /// Sends the whole request, and returns the half of the stream that carries the response.
    pub async fn send(self, request: &[u8], priority: i32) -> Result<RecvStream, WriteError> {
        let mut bytes = vec![self.kind as u8];
        bytes.extend_from_slice(request);
        self.transport.send_last(self.outgoing, bytes, priority).await?;
        Ok(self.incoming)
    }
}

impl Transport {
    /// Opens a stream to a member for a single request.
    pub async fn call(&self, to: Peer, kind: StreamKind) -> Result<Call, ConnectError> {
        let connection = self.connection_for_stream(to).await?;
        let opened = connection.open_bi().await;
        let (outgoing, incoming) =
            opened.map_err(|source| ConnectError::Lost { to: to.to_string(), source })?;
        Ok(Call { transport: self.clone(), kind, outgoing, incoming })
    }

    /// Sends `bytes` and ends the stream. A short message is sent in the background, so its failure shows only in
    /// the lack of a response.
    pub async fn send_last(
        &self,
        outgoing: SendStream,
        bytes: Vec<u8>,
        priority: i32,
    ) -> Result<(), WriteError> {
        if bytes.len() > MAX_SHORT_BYTES {
            return write_last(outgoing, bytes, priority).await;
        }
        self.shared.runtime.spawn(write_last(outgoing, bytes, priority));
        Ok(())
    }
}

async fn write_last(mut outgoing: SendStream, bytes: Vec<u8>, priority: i32) -> Result<(), WriteError> {
    outgoing.set_priority(priority)?;
    outgoing.write_all(&bytes).await?;
    Ok(outgoing.finish()?)
}
