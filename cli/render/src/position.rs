//! The position of the current statement, kept in shared memory so that the parent can read it even if the
//! child is killed.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Packs the file number into the upper 32 bits and the byte offset into the lower 32 bits.
#[derive(Debug, Default)]
#[repr(transparent)]
pub(crate) struct Position(AtomicU64);

impl Position {
    /// The size of the stored representation.
    pub(crate) const BYTES: usize = size_of::<Position>();

    pub(crate) fn set(&self, file: u32, offset: u32) {
        self.0.store(u64::from(file) << 32 | u64::from(offset), Relaxed);
    }

    /// Returns the file number and offset. Files are numbered in the order in which they were read.
    pub(crate) fn get(&self) -> (usize, usize) {
        Position::parse(self.0.load(Relaxed).to_ne_bytes())
    }

    pub(crate) fn parse(bytes: [u8; Position::BYTES]) -> (usize, usize) {
        let both = u64::from_ne_bytes(bytes);
        ((both >> 32) as usize, (both & u64::from(u32::MAX)) as usize)
    }
}
