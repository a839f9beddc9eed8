//! The two directions of a stream to a task.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
    time::Duration,
};

use gossip::parts::{self, INPUT_WINDOW_BYTES, Part, Parts};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    runtime::Handle,
    sync::{Semaphore, mpsc},
    task::AbortHandle,
    time::timeout,
};

use crate::failure::Failure;

/// The maximum number of input bytes in one part.
pub(crate) const CHUNK_SIZE: usize = 32 << 10;

/// The maximum number of parts waiting to be sent.
const MAX_QUEUED_PARTS: usize = 4;

/// How long the node has to kill a command or remove a partial copy, or to send its error.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends parts to the node. When all clones are dropped it closes this direction of the stream, which tells the node that the client
/// is done.
#[derive(Clone)]
pub(crate) struct PartSender {
    queue: mpsc::Sender<Part>,
    /// Flow control: the bytes of input that may be sent before the node acknowledges more.
    pub(crate) window: Arc<Semaphore>,
    sending: AbortHandle,
    runtime: Handle,
}

impl PartSender {
    pub(crate) fn new(mut to: Box<dyn AsyncWrite + Send + Unpin>) -> Self {
        let (queue, mut parts) = mpsc::channel::<Part>(MAX_QUEUED_PARTS);
        let sending = tokio::spawn(async move {
            while let Some(part) = parts.recv().await {
                // A node that stops reading sends the reason in its own parts.
                if parts::write(&mut to, &part).await.is_err() {
                    break;
                }
            }
            // Shutting down fails only if the stream is already closed or broken.
            let _ = to.shutdown().await;
        });
        let window = Arc::new(Semaphore::new(INPUT_WINDOW_BYTES));
        PartSender { queue, window, sending: sending.abort_handle(), runtime: Handle::current() }
    }

    /// Sends a part. Input parts first wait for room in the flow control window. Fails with `BrokenPipe` if
    /// the node has stopped reading.
    pub(crate) async fn send(&self, part: Part) -> io::Result<()> {
        if let Part::In(bytes) = &part {
            self.window.acquire_many(bytes.len() as u32).await.map_err(io::Error::other)?.forget();
        }
        self.queue.send(part).await.map_err(|_| ErrorKind::BrokenPipe.into())
    }

    pub(crate) fn blocking_send(&self, part: Part) -> io::Result<()> {
        self.runtime.block_on(self.send(part))
    }

    /// Closes the stream, even if the input thread still holds a clone of the sender, and waits for the node
    /// to close its side.
    pub(crate) async fn hang_up(&self, parts: &mut Parts<impl AsyncRead + Unpin>) {
        self.sending.abort();
        self.queue.closed().await;
        // Waiting is best effort, since the command is already failing.
        let _ = timeout(CLOSE_TIMEOUT, async { while let Ok(Some(_)) = parts.next().await {} }).await;
    }
}

/// Sends the written bytes as input. Writes block.
impl io::Write for &PartSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_SIZE);
        self.blocking_send(Part::In(bytes[..length].to_vec())).map(|()| length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the next part from the node. A refusal or the end of the stream is an error.
pub(crate) async fn next_part(parts: &mut Parts<impl AsyncRead + Unpin>) -> Result<Part, Failure> {
    match parts.next().await.map_err(Failure::stream_broke)? {
        Some(Part::Failed(refusal)) => Err(refusal.into()),
        part => part.ok_or_else(|| Failure::stream_broke("it closed the connection")),
    }
}
