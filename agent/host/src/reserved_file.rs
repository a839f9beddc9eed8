//! Database files whose disk space is allocated in advance, so that they can be written on a full disk.
//!
//! The reserve belongs to the database's own file, and lies behind its end. A separate file would have to be deleted first, and
//! another writer could take the freed blocks. Allocating writes no data, and changes neither the length nor the format of the file.
//!
//! Truncating a file frees all blocks behind its end, so the truncation is postponed when redb shrinks the database. redb accepts a
//! file that is too long, because a crash between its commit and its truncation leaves the same.

use std::{
    fs::{self, File, Metadata},
    io,
    ops::{Bound, Range},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    sync::Mutex,
};

use nix::{
    fcntl::{FallocateFlags, fallocate},
    sys::{
        statfs::{TMPFS_MAGIC, fstatfs},
        statvfs::fstatvfs,
    },
};
use redb::{BackendError, DatabaseError, StorageBackend, backends::FileBackend};

use crate::sync::locked;

/// A smaller file system has no space to spare for reserves.
const MIN_DISK_BYTES: u64 = 16 << 20;
/// The fixed part of a reserve is at most the size of the file system divided by this number.
const DISK_DIVISOR: u64 = 32;
/// The limit of the fixed part on a tmpfs, where a reserve costs memory.
const MAX_TMPFS_BYTES: u64 = 8 << 20;
/// The part of a reserve that grows with the file is at most this multiple of the fixed part.
const MAX_GROWTH_FACTOR: u64 = 32;
/// A file is truncated only if this much is free, so that its reserve can be allocated again.
const MIN_FREE_TO_TRUNCATE_BYTES: u64 = 256 << 20;
/// A smaller file is truncated only when it is closed.
const LARGE_FILE_BYTES: u64 = 64 << 20;
const ZEROING_CHUNK_BYTES: usize = 64 << 10;

/// How much space a file holds behind its end: a fixed part, and twice its length, because redb grows a file by doubling it.
#[derive(Debug, Clone, Copy)]
pub struct Reserve {
    fixed_bytes: u64,
}

/// How much of its reserve a file has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReserveState {
    /// The reserve is complete, or the disk has room to complete it.
    Intact,
    /// The disk is full, and the file has grown into its reserve.
    InUse,
    /// The disk is full, and the file cannot double twice more.
    Low,
}

impl Reserve {
    /// For Raft's log, vote and snapshot.
    pub const LEDGER: Reserve = Reserve { fixed_bytes: 32 << 20 };
    /// For the agent's other databases.
    pub const SMALL: Reserve = Reserve { fixed_bytes: 1 << 20 };

    /// Examines the file at `path`. A file that cannot be examined counts as intact; its next write reports the error.
    pub fn state(self, path: &Path) -> ReserveState {
        self.examine(path).unwrap_or(ReserveState::Intact)
    }

    fn examine(self, path: &Path) -> io::Result<ReserveState> {
        // Closing a second descriptor of the database could release its locks, so this opens the directory.
        let directory = File::open(path.parent().unwrap_or(Path::new("/")))?;
        let file = fs::metadata(path)?;
        if self.scaled_to_disk(&directory)?.missing_bytes(&file) <= free_bytes(&directory)? {
            Ok(ReserveState::Intact)
        } else if allocated_bytes(&file) / 4 < file.len() {
            Ok(ReserveState::Low)
        } else {
            Ok(ReserveState::InUse)
        }
    }

    fn scaled_to_disk(self, file: &File) -> io::Result<Reserve> {
        let disk = fstatvfs(file)?;
        let size = disk.blocks().saturating_mul(disk.fragment_size());
        let mut most = if size < MIN_DISK_BYTES { 0 } else { size / DISK_DIVISOR };
        if fstatfs(file)?.filesystem_type() == TMPFS_MAGIC {
            most = most.min(MAX_TMPFS_BYTES);
        }
        Ok(Reserve { fixed_bytes: self.fixed_bytes.min(most) })
    }

    fn missing_bytes(self, file: &Metadata) -> u64 {
        if self.fixed_bytes == 0 {
            return 0;
        }
        let growth = file.len().saturating_mul(2).min(self.fixed_bytes * MAX_GROWTH_FACTOR);
        (file.len() + growth + self.fixed_bytes).saturating_sub(allocated_bytes(file))
    }
}

fn allocated_bytes(file: &Metadata) -> u64 {
    file.blocks().saturating_mul(512)
}

fn free_bytes(file: &File) -> io::Result<u64> {
    let disk = fstatvfs(file)?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// redb's file backend, with a reserve.
#[derive(Debug)]
pub(crate) struct ReservedFile {
    backend: FileBackend,
    file: File,
    reserve: Reserve,
    /// The length that redb has set, while the file is longer than that.
    shrunk_to: Mutex<Option<u64>>,
}

impl ReservedFile {
    pub(crate) fn new(file: File, reserve: Reserve) -> Result<ReservedFile, DatabaseError> {
        let reserve = reserve.scaled_to_disk(&file)?;
        let backend = FileBackend::new(file.try_clone()?);
        Ok(ReservedFile { backend, file, reserve, shrunk_to: Mutex::new(None) })
    }

    /// Allocates what the reserve lacks, but at most half of the free space.
    fn refill(&self) -> io::Result<()> {
        let file = self.file.metadata()?;
        let missing = self.reserve.missing_bytes(&file);
        if missing == 0 {
            return Ok(());
        }
        let end = allocated_bytes(&file) + missing.min(free_bytes(&self.file)? / 2);
        Ok(fallocate(&self.file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, end as i64)?)
    }

    fn has_room_to_truncate(&self) -> bool {
        free_bytes(&self.file).is_ok_and(|free| free >= MIN_FREE_TO_TRUNCATE_BYTES)
    }

    fn resize(&self, len: u64) -> Result<(), BackendError> {
        self.backend.set_len(len)?;
        // The database also works without a reserve, which some file systems do not support.
        let _ = self.refill();
        Ok(())
    }

    /// Clears old pages, because redb expects zeros where a file has grown.
    fn zero(&self, range: Range<u64>) -> io::Result<()> {
        let zeros = vec![0u8; ZEROING_CHUNK_BYTES];
        let mut found = zeros.clone();
        for offset in range.clone().step_by(ZEROING_CHUNK_BYTES) {
            let length = (range.end - offset).min(ZEROING_CHUNK_BYTES as u64) as usize;
            self.file.read_exact_at(&mut found[..length], offset)?;
            if found[..length] != zeros[..length] {
                self.file.write_all_at(&zeros[..length], offset)?;
            }
        }
        Ok(())
    }
}

impl StorageBackend for ReservedFile {
    fn len(&self) -> Result<u64, BackendError> {
        let shrunk_to = *locked(&self.shrunk_to);
        shrunk_to.map_or_else(|| self.backend.len(), Ok)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let shrunk_to = *locked(&self.shrunk_to);
        if shrunk_to.is_some_and(|len| offset.saturating_add(out.len() as u64) > len) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut shrunk_to = locked(&self.shrunk_to);
        let actual = self.backend.len()?;
        if let Some(old) = *shrunk_to {
            self.zero(old..len.min(actual))?;
        }
        let returns_space = actual > LARGE_FILE_BYTES && len < actual / 2 && self.has_room_to_truncate();
        if len > actual || returns_space || self.reserve.fixed_bytes == 0 {
            self.resize(len)?;
            *shrunk_to = None;
        } else {
            *shrunk_to = (len < actual).then_some(len);
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        // A commit does not depend on the reserve, and the next commit tries again.
        let _ = self.refill();
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.backend.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        let shrunk_to = locked(&self.shrunk_to).take();
        if let Some(len) = shrunk_to.filter(|_| self.has_room_to_truncate()) {
            // A file that stays too long is valid, and the locks must be released in any case.
            let _ = self.resize(len);
        }
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_file_that_shrinks_keeps_its_space_and_grows_again_with_zeros() {
        let file = ReservedFile::new(tempfile::tempfile().unwrap(), Reserve::SMALL).unwrap();
        file.set_len(4).unwrap();
        file.write(0, &[1, 2, 3, 4]).unwrap();
        file.set_len(2).unwrap();
        assert_eq!(file.len().unwrap(), 2);
        assert_eq!(file.file.metadata().unwrap().len(), 4);
        assert!(file.read(2, &mut [0]).is_err());

        file.set_len(3).unwrap();
        file.set_len(6).unwrap();
        let mut found = [9; 6];
        file.read(0, &mut found).unwrap();
        assert_eq!(found, [1, 2, 0, 0, 0, 0]);
    }
}
