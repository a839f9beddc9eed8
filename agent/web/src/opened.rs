//! A call that streams parts in both directions: a terminal, or a copy of files.

use api::{INPUT_WINDOW_BYTES, MAX_PART_BYTES, Part};
use model::error::Refusal;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The parts to a node, and those from it. Dropping the receiver ends the call.
pub type Channels = (mpsc::Sender<Part>, mpsc::Receiver<Part>);

/// A call that has started. Dropping it ends the call.
pub(crate) struct Opened {
    input: mpsc::Sender<Part>,
    output: mpsc::Receiver<Part>,
    /// The bytes of input that the node has not acknowledged.
    in_flight: usize,
    _turn: OwnedSemaphorePermit,
}

impl Opened {
    pub(crate) fn new((input, output): Channels, turn: OwnedSemaphorePermit) -> Opened {
        Opened { input, output, in_flight: 0, _turn: turn }
    }

    /// Returns the node's next part. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Part, Refusal> {
        match self.output.recv().await {
            Some(Part::Failed(refusal)) => Err(refusal),
            Some(part) => {
                if let Part::Taken(bytes) = part {
                    self.in_flight = self.in_flight.saturating_sub(bytes as usize);
                }
                Ok(part)
            }
            None => Err(Refusal::unreachable("the connection to the node was lost", "try again")),
        }
    }

    /// Whether the node accepts this much input now. It ends the call of a client that sends more.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.in_flight + bytes <= INPUT_WINDOW_BYTES
    }

    /// Sends input for which there is room.
    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.in_flight += bytes.len();
        for piece in bytes.chunks(MAX_PART_BYTES) {
            self.send(Part::In(piece.to_vec())).await;
        }
    }

    pub(crate) async fn send(&self, part: Part) {
        // If the call has ended, `next` reports why.
        let _ = self.input.send(part).await;
    }
}
