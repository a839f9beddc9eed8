//! Verbs that open a stream to a task: exec, cp, port-forward. Here is what they share.

mod cp;
mod exec;
mod forward;
pub(super) mod terminal;

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use gossip::parts::{self, INPUT_WINDOW_BYTES, Part};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    task::JoinHandle,
};

pub(super) use self::{cp::cp, exec::exec, forward::port_forward};
use crate::failure::Failure;

/// Bytes of input that are sent in one part.
const CHUNK_SIZE: usize = 32 << 10;

/// Parts that may wait to be sent.
const MAX_QUEUED_PARTS: usize = 4;

/// Starts a task that sends parts to the node. When all senders are dropped it closes this direction of the stream, which tells
/// the node that the client is done.
fn part_sender(mut to: Box<dyn AsyncWrite + Send + Unpin>) -> (mpsc::Sender<Part>, JoinHandle<()>) {
    let (sender, mut parts) = mpsc::channel::<Part>(MAX_QUEUED_PARTS);
    let sending = tokio::spawn(async move {
        while let Some(part) = parts.recv().await {
            // A node that stops reading sends the reason in its own parts.
            if parts::write(&mut to, &part).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
    });
    (sender, sending)
}

/// Flow control: the bytes of input that may be sent before the node acknowledges more.
#[derive(Clone)]
struct SendWindow(Arc<(Mutex<usize>, Condvar)>);

impl SendWindow {
    fn new() -> SendWindow {
        SendWindow(Arc::new((Mutex::new(INPUT_WINDOW_BYTES), Condvar::new())))
    }

    /// Blocks until `bytes` may be sent.
    fn acquire(&self, bytes: usize) {
        let (left, more) = &*self.0;
        let mut left = left.lock().unwrap_or_else(PoisonError::into_inner);
        while *left < bytes {
            left = more.wait(left).unwrap_or_else(PoisonError::into_inner);
        }
        *left -= bytes;
    }

    /// The node has read `bytes`.
    fn release(&self, bytes: u32) {
        let (left, more) = &*self.0;
        *left.lock().unwrap_or_else(PoisonError::into_inner) += bytes as usize;
        more.notify_all();
    }
}

/// The connection to the node broke in the middle of the stream.
fn connection_lost(why: &str) -> Failure {
    Failure::ConnectionLost { place: "the node".to_owned(), why: why.to_owned(), waited_s: 0 }
}
