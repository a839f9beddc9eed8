//! Stores a copy's progress in the first sector of its disk image (PROTOCOL mirror-position).
//!
//! ext4 leaves that sector to boot loaders. Because the progress is in the same file as the data, one `fdatasync`
//! covers both. The file system and the other copy see zeros there, which is what a copy of covey 2.0.0 has.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};

use model::mirror::Progress;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use crate::files::SECTOR_BYTES;

type Sector = [u8; SECTOR_BYTES];

/// The sector has a checksum, followed by padded JSON.
pub(crate) fn encode(progress: Option<Progress>) -> io::Result<Sector> {
    let mut sector = [0; SECTOR_BYTES];
    if let Some(progress) = progress {
        let (checksum, text) = sector.split_at_mut(SHA256_OUTPUT_LEN);
        text.fill(b' ');
        serde_json::to_writer(&mut *text, &progress)?;
        checksum.copy_from_slice(digest(&SHA256, text).as_ref());
    }
    Ok(sector)
}

/// Returns `None` for zeros, and for a damaged sector.
fn decode(sector: &Sector) -> Option<Progress> {
    let (checksum, text) = sector.split_at(SHA256_OUTPUT_LEN);
    serde_json::from_slice(text).ok().filter(|_| digest(&SHA256, text).as_ref() == checksum)
}

/// Reads the progress of a disk image, which a process may be writing.
pub(crate) fn read(image: &Path) -> io::Result<Option<Progress>> {
    let file = File::open(image)?;
    let mut previous = None;
    loop {
        let mut sector = [0; SECTOR_BYTES];
        file.read_exact_at(&mut sector, 0)?;
        let progress = decode(&sector);
        // A read can see half of a simultaneous write.
        if progress.is_some() || previous.replace(sector) == Some(sector) {
            return Ok(progress);
        }
    }
}

/// How many of the `length` bytes at `offset` belong to the sector.
pub(crate) fn overlap(offset: u64, length: usize) -> usize {
    ((SECTOR_BYTES as u64).saturating_sub(offset) as usize).min(length)
}
