//! A stream between two nodes as a single reader and writer. If it is dropped before its end, it is reset.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use gossip::transport::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The priority of a session: below Raft, above large transfers.
const PRIORITY: i32 = 1;

/// A stream that is reset when it is dropped: QUIC would otherwise still deliver what was written to it. What
/// a session has not delivered when it ends must never arrive (PROTOCOL ordered-session).
pub(crate) struct SessionStream {
    stream: Stream,
    /// The outgoing side is finished. Its data may still be in transit.
    ended: bool,
}

impl SessionStream {
    pub(crate) fn new(stream: Stream) -> SessionStream {
        // This fails only on a closed stream, which the next write reports.
        let _ = stream.outgoing.set_priority(PRIORITY);
        SessionStream { stream, ended: false }
    }
}

impl Drop for SessionStream {
    fn drop(&mut self) {
        if !self.ended {
            // A stream that is already closed needs no reset.
            let _ = self.stream.outgoing.reset(1u32.into());
        }
    }
}

impl AsyncRead for SessionStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream.incoming).poll_read(cx, into)
    }
}

impl AsyncWrite for SessionStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.stream.outgoing), cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream.outgoing).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ended = true;
        Pin::new(&mut self.stream.outgoing).poll_shutdown(cx)
    }
}
