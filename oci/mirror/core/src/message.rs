//! The messages between the two copies. A connection delivers them in order, and loses only its tail.

use model::mirror::{Epoch, Progress};
use serde::{Deserialize, Serialize};

use crate::disk::{Baseline, CHUNK_BYTES, Digest, Stored};

/// The longest time for which either side of a healthy connection sends nothing.
pub const HEARTBEAT_MS: u64 = 250;
/// No encoded message is larger.
pub const MAX_MESSAGE_BYTES: usize = CHUNK_BYTES as usize + 64;
/// The most chunks in one [`Request::Compare`]. The response has a bit for each.
pub(crate) const MAX_COMPARED_CHUNKS: u64 = u64::BITS as u64;

/// Identifies a connection within one process. The shell never uses a number twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// A message from the primary. Send it with [`Request::encode`], because serde leaves out the data of a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Opens a connection, and supersedes all others.
    Hello { epoch: Epoch },
    /// Precedes all changes. With `resync`, changes make the copy inconsistent until the next `Flush`.
    Begin { baseline: Baseline, bytes: u64, resync: bool },
    /// The only request without a response.
    Write {
        offset: u64,
        #[serde(skip)]
        data: Vec<u8>,
    },
    /// Extends the disk image.
    Grow { bytes: u64 },
    /// Asks which of these chunks do not have this digest.
    Compare { first: u64, count: u64, digest: Digest },
    /// Asks for a response once all earlier requests are processed.
    Ping,
    /// Makes the progress of a resync durable.
    Checkpoint,
    /// Makes all writes durable, and says that the copy lacks nothing.
    Flush,
    /// The last flush of a primary that stops cleanly.
    Seal,
    /// A `Flush` that also stores how far the copy has got. A process of covey 2.0.0 neither sends nor accepts it.
    FlushAt(Progress),
}

/// A message from the secondary. Send it with [`Response::encode`], because serde leaves out the progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// Accepts a `Hello`.
    Welcome(Greeting),
    /// Rejects a `Hello`, because the copy has seen a higher epoch.
    Fenced,
    /// Bit `n` is set if chunk `first + n` differs.
    Compared { differing: u64 },
    /// The oldest request without a response has succeeded.
    Done,
    /// The secondary's process is alive, although its disk may be busy.
    Heartbeat,
    /// The secondary's disk has failed.
    Failed,
}

/// How a secondary describes its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    pub stored: Stored,
    /// `None` if the process is of covey 2.0.0, and so may have outlived an upgrade.
    #[serde(skip)]
    pub progress: Option<Progress>,
}

/// A message cannot be encoded or decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed message between the copies of a mirrored volume")]
pub struct BadMessage;

impl Request {
    /// The message without framing. The data of a write is appended, because serde would visit each byte.
    pub fn encode(&self) -> Result<Vec<u8>, BadMessage> {
        let mut bytes = postcard::to_vec(self).map_err(|_| BadMessage)?;
        if let Request::Write { data, .. } = self {
            bytes.extend_from_slice(data);
        }
        Ok(bytes)
    }

    /// The inverse of [`Request::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Request, BadMessage> {
        match postcard::take_from_bytes(bytes) {
            Ok((Request::Write { offset, .. }, data)) => Ok(Request::Write { offset, data: data.to_vec() }),
            Ok((request, [])) => Ok(request),
            _ => Err(BadMessage),
        }
    }
}

impl Response {
    /// The message without framing. The progress is appended, where a primary of covey 2.0.0 ignores it.
    pub fn encode(&self) -> Result<Vec<u8>, BadMessage> {
        let bytes = match self {
            Response::Welcome(Greeting { progress: Some(progress), .. }) => {
                postcard::to_vec(&(self, progress))
            }
            _ => postcard::to_vec(self),
        };
        bytes.map_err(|_| BadMessage)
    }

    /// The inverse of [`Response::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Response, BadMessage> {
        let (mut response, rest) = postcard::take_from_bytes(bytes).map_err(|_| BadMessage)?;
        if let Response::Welcome(greeting) = &mut response
            && !rest.is_empty()
        {
            greeting.progress = Some(postcard::from_bytes(rest).map_err(|_| BadMessage)?);
        }
        Ok(response)
    }
}
