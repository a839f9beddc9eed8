//! What the protocol needs from a copy: the disk image, and a small record beside it.

use model::mirror::{Epoch, Progress};
use serde::{Deserialize, Serialize};

/// The unit in which copies are compared and resynced.
pub const CHUNK_BYTES: u64 = 1 << 20;

/// The durable state of a copy. The default describes a newly allocated copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// The copy rejects primaries of lower epochs (PROTOCOL mirror-fencing).
    pub epoch: Epoch,
    /// Whether the disk image is in a state that a power cut could have left.
    pub consistent: bool,
    /// Whoever changes or replaces the disk image outside of the protocol must clear this first.
    pub baseline: Option<Baseline>,
}

/// Lets a primary recognise a copy whose differences it knows, and skip the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Baseline {
    /// The primary of this epoch tracks what the copy lacks. It gives each serial to only one copy.
    Tracked { epoch: Epoch, serial: u64 },
    /// The copy is exactly what the primary of this epoch left when it stopped cleanly.
    Sealed(Epoch),
}

/// Stands for the contents of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Digest {
    Zeros,
    Hash([u8; 32]),
}

/// A failed disk operation, described for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiskError(pub String);

/// One copy. All methods block until they are done.
///
/// After a failed `fsync`, the page cache can hold data that will never reach the disk. A shell therefore syncs
/// the disk image and drops its cached pages when it opens it.
pub trait Disk {
    /// Only a simulation overrides this.
    const CHUNK_BYTES: u64 = CHUNK_BYTES;

    /// The size of the disk image.
    fn bytes(&self) -> u64;
    /// Fills the buffer. It sees all earlier writes, flushed or not.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError>;
    /// Writes all of `data`, which need not be durable before the next sync.
    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError>;
    /// Whether the range is known to be all zeros without reading it. `false` is always safe.
    fn is_hole(&mut self, offset: u64, length: u64) -> bool;
    /// Truncates the disk image, or extends it with allocated zeros. A failure must leave the size unchanged.
    fn resize(&mut self, bytes: u64) -> Result<(), DiskError>;
    /// Makes all earlier writes and the size durable.
    fn sync(&mut self) -> Result<(), DiskError>;
    /// Replaces the stored state, atomically and durably.
    fn store(&mut self, stored: &Stored) -> Result<(), DiskError>;
    /// The progress that was marked last, if any.
    fn progress(&self) -> Option<Progress>;
    /// Replaces the progress atomically. Like a write, it becomes durable with the next sync.
    fn mark(&mut self, progress: Option<Progress>) -> Result<(), DiskError>;
    /// A collision-resistant hash.
    fn hash(data: &[u8]) -> [u8; 32];
}

/// Access to a disk image by chunk. The last chunk may be short.
pub(crate) trait Chunked: Disk {
    fn chunks(&self) -> u64 {
        self.bytes().div_ceil(Self::CHUNK_BYTES)
    }

    fn contains(&self, offset: u64, data: &[u8]) -> bool {
        offset.checked_add(data.len() as u64).is_some_and(|end| end <= self.bytes())
    }

    fn chunk_length(&self, chunk: u64) -> u64 {
        self.bytes().saturating_sub(chunk * Self::CHUNK_BYTES).min(Self::CHUNK_BYTES)
    }

    fn chunk_is_hole(&mut self, chunk: u64) -> bool {
        self.is_hole(chunk * Self::CHUNK_BYTES, self.chunk_length(chunk))
    }

    fn read_chunk(&mut self, chunk: u64) -> Result<Vec<u8>, DiskError> {
        let mut data = vec![0; self.chunk_length(chunk) as usize];
        self.read(chunk * Self::CHUNK_BYTES, &mut data)?;
        Ok(data)
    }

    /// A hole and written zeros have the same digest.
    fn digest(&mut self, chunk: u64) -> Result<Digest, DiskError> {
        static ZEROS: [u8; 4096] = [0; 4096];
        if self.chunk_is_hole(chunk) {
            return Ok(Digest::Zeros);
        }
        let data = self.read_chunk(chunk)?;
        let is_zero = data.chunks(ZEROS.len()).all(|page| ZEROS.starts_with(page));
        Ok(if is_zero { Digest::Zeros } else { Digest::Hash(Self::hash(&data)) })
    }
}

impl<D: Disk> Chunked for D {}
