//! What goes both ways after a request that opens a way into a task (`calls::Exec`, `PortForward`, `CopyOut`, `CopyIn`): once the
//! node has answered with an `Item`, both sides send parts until the node has sent `End` or `Failed`.
//!
//! A part consists of its kind (one byte), a big-endian length of four bytes, and this number of bytes: raw data, or
//! JSON with named fields. Unknown kinds are ignored. The stream itself limits the output. Input is limited by
//! acknowledgements (`INPUT_WINDOW_BYTES`), so that a signal never waits behind unread input.

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::frame::FrameError;

pub use api::{INPUT_WINDOW_BYTES, MAX_PART_BYTES, Part, TerminalSize};

const HEADER_BYTES: usize = 5;

/// Encodes a part.
///
/// # Errors
/// Fails if the payload is longer than `MAX_PART_BYTES`.
pub fn encode(part: &Part) -> Result<Vec<u8>, FrameError> {
    let (kind, bytes) = match part {
        Part::In(bytes) => (1, bytes.clone()),
        Part::InEnd => (2, Vec::new()),
        Part::Resize(size) => (3, serde_json::to_vec(size).map_err(FrameError::Malformed)?),
        Part::Signal(number) => (4, vec![*number]),
        Part::Out(bytes) => (16, bytes.clone()),
        Part::Err(bytes) => (17, bytes.clone()),
        Part::OutEnd => (18, Vec::new()),
        Part::Taken(bytes) => (19, bytes.to_be_bytes().to_vec()),
        Part::End(document) => (20, serde_json::to_vec(document).map_err(FrameError::Malformed)?),
        Part::Failed(refusal) => (21, serde_json::to_vec(refusal).map_err(FrameError::Malformed)?),
    };
    if bytes.len() > MAX_PART_BYTES {
        return Err(FrameError::TooLong(bytes.len()));
    }
    Ok([&[kind][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat())
}

/// Decodes a payload, or returns `None` if its kind is unknown.
fn decode(kind: u8, bytes: &[u8]) -> Result<Option<Part>, FrameError> {
    use serde::de::Error as _;
    let garbled = FrameError::Malformed;
    let odd = || garbled(serde_json::Error::custom("a part has the wrong length for its kind"));
    Ok(Some(match kind {
        1 => Part::In(bytes.to_vec()),
        2 => Part::InEnd,
        3 => Part::Resize(serde_json::from_slice(bytes).map_err(garbled)?),
        4 => Part::Signal(*bytes.first().ok_or_else(odd)?),
        16 => Part::Out(bytes.to_vec()),
        17 => Part::Err(bytes.to_vec()),
        18 => Part::OutEnd,
        19 => Part::Taken(u32::from_be_bytes(bytes.try_into().map_err(|_| odd())?)),
        20 => Part::End(serde_json::from_slice(bytes).map_err(garbled)?),
        21 => Part::Failed(serde_json::from_slice(bytes).map_err(garbled)?),
        _ => return Ok(None),
    }))
}

/// Writes one part and flushes.
pub async fn write(to: &mut (impl AsyncWrite + Unpin + ?Sized), part: &Part) -> Result<(), FrameError> {
    let bytes = encode(part)?;
    to.write_all(&bytes).await.map_err(FrameError::Broken)?;
    to.flush().await.map_err(FrameError::Broken)
}

/// Reads parts. Cancel-safe: an incomplete part is kept for the next call.
pub struct Parts<R> {
    from: R,
    held: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Parts<R> {
    pub fn new(from: R) -> Parts<R> {
        Parts { from, held: Vec::new() }
    }

    /// Reads the next part, or returns `None` if the stream ended after a complete part.
    pub async fn next(&mut self) -> Result<Option<Part>, FrameError> {
        loop {
            while self.held.len() >= HEADER_BYTES {
                let length = u32::from_be_bytes([self.held[1], self.held[2], self.held[3], self.held[4]]);
                let length = length as usize;
                if length > MAX_PART_BYTES {
                    return Err(FrameError::TooLong(length));
                }
                if self.held.len() < HEADER_BYTES + length {
                    break;
                }
                let part = decode(self.held[0], &self.held[HEADER_BYTES..HEADER_BYTES + length]);
                self.held.drain(..HEADER_BYTES + length);
                if let Some(part) = part? {
                    return Ok(Some(part));
                }
            }
            self.held.reserve(HEADER_BYTES + MAX_PART_BYTES);
            let read = self.from.read_buf(&mut self.held).await.map_err(FrameError::Broken)?;
            if read == 0 {
                return match self.held.is_empty() {
                    true => Ok(None),
                    false => Err(FrameError::Broken(std::io::ErrorKind::UnexpectedEof.into())),
                };
            }
        }
    }
}
