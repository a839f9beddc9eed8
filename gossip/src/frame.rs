//! Messages on a byte stream: a big-endian length of four bytes, then that many bytes of JSON.

use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Maximum length of a message. Bounds the memory that a peer can make this process allocate.
pub const MAX_FRAME_BYTES: usize = 8 << 20;
/// Memory that is allocated for a message before any of it has arrived.
const INITIAL_BUFFER_BYTES: usize = 64 << 10;

/// A frame could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("the connection was lost in the middle of a message: {}", with_cause(.0))]
    Broken(#[source] std::io::Error),
    #[error("a message of {0} bytes is too long")]
    TooLong(usize),
    #[error("invalid message: {0}")]
    Malformed(#[source] serde_json::Error),
}

/// Formats an error with its source, because QUIC errors give the reason only there.
fn with_cause(error: &std::io::Error) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// Encodes a message as a frame.
pub fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, FrameError> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(&mut bytes, message).map_err(FrameError::Malformed)?;
    let len = bytes.len() - 4;
    match u32::try_from(len) {
        Ok(n) if len <= MAX_FRAME_BYTES => bytes[..4].copy_from_slice(&n.to_be_bytes()),
        _ => return Err(FrameError::TooLong(len)),
    }
    Ok(bytes)
}

/// Writes one message and flushes.
pub async fn write<T: Serialize>(to: &mut (impl AsyncWrite + Unpin), message: &T) -> Result<(), FrameError> {
    let bytes = encode(message)?;
    to.write_all(&bytes).await.map_err(FrameError::Broken)?;
    to.flush().await.map_err(FrameError::Broken)
}

/// Reads one message; `None` if the stream ended before it began. Not cancel-safe.
pub async fn read<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> Result<Option<T>, FrameError> {
    read_at_most(from, MAX_FRAME_BYTES).await
}

/// Like `read`, with a smaller limit for peers without authentication.
pub async fn read_at_most<T: DeserializeOwned>(
    from: &mut (impl AsyncRead + Unpin),
    most: usize,
) -> Result<Option<T>, FrameError> {
    let Some(len) = length(from).await? else { return Ok(None) };
    if len > most {
        return Err(FrameError::TooLong(len));
    }
    serde_json::from_slice(&body(from, len).await?).map(Some).map_err(FrameError::Malformed)
}

/// Reads the length of the next message, for callers that read its `body` themselves. `None` if the stream ended before
/// it began. Not cancel-safe.
pub async fn length(from: &mut (impl AsyncRead + Unpin)) -> Result<Option<usize>, FrameError> {
    let mut len = [0; 4];
    let mut got = 0;
    while got < len.len() {
        match from.read(&mut len[got..]).await.map_err(FrameError::Broken)? {
            0 if got == 0 => return Ok(None),
            0 => return Err(FrameError::Broken(std::io::ErrorKind::UnexpectedEof.into())),
            n => got += n,
        }
    }
    Ok(Some(u32::from_be_bytes(len) as usize))
}

/// Reads the JSON of a message of `len` bytes. Memory is allocated as the bytes arrive, not for a length that is only
/// claimed. Not cancel-safe.
pub async fn body(from: &mut (impl AsyncRead + Unpin), len: usize) -> Result<Vec<u8>, FrameError> {
    let mut bytes = Vec::with_capacity(len.min(INITIAL_BUFFER_BYTES));
    from.take(len as u64).read_to_end(&mut bytes).await.map_err(FrameError::Broken)?;
    match bytes.len() == len {
        true => Ok(bytes),
        false => Err(FrameError::Broken(std::io::ErrorKind::UnexpectedEof.into())),
    }
}
