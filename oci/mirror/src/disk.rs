//! Reads and writes the disk image.

use std::{
    collections::VecDeque,
    fs::File,
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use mirror_core::{DiskError, Stored};
use model::mirror::Progress;
use nix::{
    errno::Errno,
    fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise},
    sys::statfs::fstatfs,
    unistd::{Whence, lseek},
};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use crate::{files::Store, mark};

/// The mirrored file system has its own cache, so the disk image's is dropped after this much I/O. That also starts
/// the writeback, which keeps flushes short. Direct I/O would instead make each write wait for the disk.
const MAX_CACHED_BYTES: u64 = 8 << 20;
/// Beyond this, the test hook lets the oldest writes reach the file, as a real cache would.
const MAX_VOLATILE_BYTES: usize = 2 << 20;

/// An open disk image.
pub(crate) struct Disk {
    file: File,
    bytes: AtomicU64,
    cached_bytes: AtomicU64,
    /// Whether a flush has failed. The kernel reports a lost write only once, so flushes take turns.
    has_failed: Mutex<bool>,
    /// Set after each change, and cleared before each flush, so that no flush is skipped wrongly.
    is_dirty: AtomicBool,
    volatile: Option<Mutex<Volatile>>,
    pub(crate) operations: Operations,
}

/// When each unfinished operation on a disk began. A thread has at most one.
#[derive(Default)]
pub(crate) struct Operations(Mutex<Vec<Instant>>);

struct Operation<'a> {
    all: &'a Operations,
    begun: Instant,
}

impl Operations {
    fn begin(&self) -> Operation<'_> {
        let begun = Instant::now();
        self.0.lock().push(begun);
        Operation { all: self, begun }
    }

    pub(crate) fn any_older_than(&self, age: Duration) -> bool {
        self.0.lock().iter().any(|begun| begun.elapsed() >= age)
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if let Some(position) = all.iter().position(|begun| *begun == self.begun) {
            all.swap_remove(position);
        }
    }
}

/// The unflushed writes of a process with the test hook, oldest first.
#[derive(Default)]
struct Volatile {
    writes: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
}

impl Volatile {
    fn shrink_to(&mut self, bytes: usize, file: &File) -> io::Result<()> {
        while self.bytes > bytes
            && let Some((offset, data)) = self.writes.pop_front()
        {
            self.bytes -= data.len();
            file.write_all_at(&data, offset)?;
        }
        Ok(())
    }

    fn overlapping(&self, offset: u64, length: usize) -> impl Iterator<Item = &(u64, Vec<u8>)> {
        let end = offset + length as u64;
        self.writes.iter().filter(move |(start, data)| *start < end && offset < start + data.len() as u64)
    }
}

/// Makes the file `bytes` long, and reserves all of its space. After a failure it has its old size.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let before = file.metadata()?;
    let disk = fstatfs(file)?;
    let free = disk.blocks_free().saturating_mul(disk.block_size() as u64);
    let allocated = match i64::try_from(bytes) {
        // An attempt that cannot succeed would fill the disk for a moment.
        Ok(length) if bytes.saturating_sub(before.blocks() * 512) <= free => {
            fallocate(file, FallocateFlags::empty(), 0, length)
        }
        _ => Err(Errno::ENOSPC),
    };
    if let Err(error) = allocated.map_err(io::Error::from) {
        file.set_len(before.len())?;
        let message = format!("cannot allocate {} MiB for the disk image: {error}", bytes >> 20);
        return Err(io::Error::new(error.kind(), message));
    }
    Ok(())
}

impl Disk {
    pub(crate) fn open(path: &Path, drops_unflushed: bool) -> io::Result<Disk> {
        let file = File::options().read(true).write(true).open(path)?;
        let disk = Disk {
            bytes: file.metadata()?.len().into(),
            file,
            cached_bytes: 0.into(),
            has_failed: false.into(),
            is_dirty: true.into(),
            volatile: drops_unflushed.then(Mutex::default),
            operations: Operations::default(),
        };
        // The cache may hold writes of the last process that the disk lacks. A resync must compare what is durable.
        disk.flush()?;
        disk.advise(PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        // Unwritten space counts as data once it is cached, so readahead would hide the holes.
        disk.advise(PosixFadviseAdvice::POSIX_FADV_RANDOM);
        Ok(disk)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn contains(&self, offset: u64, length: usize) -> bool {
        offset.checked_add(length as u64).is_some_and(|end| end <= self.bytes())
    }

    /// Fails if somebody has deleted or truncated the file.
    pub(crate) fn check(&self) -> io::Result<()> {
        let bytes = self.bytes();
        let found = self.file.metadata()?;
        if found.nlink() == 0 || found.len() < bytes.min(self.bytes()) {
            return Err(io::Error::other("the file was deleted or truncated"));
        }
        Ok(())
    }

    /// The new size is durable after the next flush. Only one thread may call this at a time.
    pub(crate) fn resize(&self, bytes: u64) -> io::Result<()> {
        if bytes > self.bytes() {
            allocate(&self.file, bytes)?;
            self.bytes.store(bytes, Ordering::SeqCst);
        } else {
            self.flush()?;
            let before = self.bytes.swap(bytes, Ordering::SeqCst);
            self.file.set_len(bytes).inspect_err(|_| self.bytes.store(before, Ordering::SeqCst))?;
        }
        self.is_dirty.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// The sector of the progress reads as zeros.
    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_file(offset, buffer)?;
        let hidden = mark::overlap(offset, buffer.len());
        buffer[..hidden].fill(0);
        Ok(())
    }

    fn read_file(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let _operation = self.operations.begin();
        self.cached_bytes.fetch_add(buffer.len() as u64, Ordering::Relaxed);
        let Some(volatile) = &self.volatile else { return self.file.read_exact_at(buffer, offset) };
        let volatile = volatile.lock();
        self.file.read_exact_at(buffer, offset)?;
        for (start, data) in volatile.overlapping(offset, buffer.len()) {
            let source = &data[offset.saturating_sub(*start) as usize..];
            let target = &mut buffer[start.saturating_sub(offset) as usize..];
            let length = source.len().min(target.len());
            target[..length].copy_from_slice(&source[..length]);
        }
        Ok(())
    }

    /// Leaves the sector of the progress unchanged.
    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let skipped = mark::overlap(offset, data.len());
        self.write_file(offset + skipped as u64, &data[skipped..])
    }

    fn write_file(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let written = self.write_to_cache(offset, data);
        self.is_dirty.store(true, Ordering::SeqCst);
        written
    }

    fn write_to_cache(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let _operation = self.operations.begin();
        self.cached_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        let Some(volatile) = &self.volatile else { return self.file.write_all_at(data, offset) };
        let mut volatile = volatile.lock();
        volatile.bytes += data.len();
        volatile.writes.push_back((offset, data.to_vec()));
        volatile.shrink_to(MAX_VOLATILE_BYTES, &self.file)
    }

    pub(crate) fn flush(&self) -> io::Result<()> {
        let _operation = self.operations.begin();
        let mut has_failed = self.has_failed.lock();
        if *has_failed {
            return Err(Errno::EIO.into());
        }
        // After a failover, PostgreSQL flushes a thousand unchanged files, which would take seconds.
        if !self.is_dirty.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        *has_failed = true;
        if let Some(volatile) = &self.volatile {
            volatile.lock().shrink_to(0, &self.file)?;
        }
        self.file.sync_data()?;
        *has_failed = false;
        Ok(())
    }

    /// Whether the range is known to be zeros without reading it.
    pub(crate) fn is_hole(&self, offset: u64, length: usize) -> bool {
        let _operation = self.operations.begin();
        let volatile = self.volatile.as_ref().map(Mutex::lock);
        if volatile.as_ref().is_some_and(|volatile| volatile.overlapping(offset, length).next().is_some()) {
            return false;
        }
        // The kernel looks at the extents and then at the cache, and misses a page that is written back and dropped
        // in between. A second look finds that page in the extents.
        (0..2).all(|_| match lseek(&self.file, offset as i64, Whence::SeekData) {
            Ok(data) => data as u64 >= offset + length as u64,
            Err(error) => error == Errno::ENXIO,
        })
    }

    /// Drops the cache if it has grown. This can wait for the disk, so the caller should hold no lock.
    pub(crate) fn trim_cache(&self) {
        if self.cached_bytes.load(Ordering::Relaxed) >= MAX_CACHED_BYTES {
            self.cached_bytes.store(0, Ordering::Relaxed);
            self.advise(PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }

    fn advise(&self, advice: PosixFadviseAdvice) {
        let _operation = self.operations.begin();
        // A file system may ignore advice.
        let _ = posix_fadvise(&self.file, 0, 0, advice);
    }
}

/// A copy as the protocol sees it. A primary's reads and flushes use `disk` too, without the protocol's lock.
pub(crate) struct Storage {
    pub(crate) disk: Arc<Disk>,
    pub(crate) store: Store,
    pub(crate) progress: Option<Progress>,
}

pub(crate) fn disk_error(error: io::Error) -> DiskError {
    DiskError(error.to_string())
}

impl mirror_core::Disk for Storage {
    fn bytes(&self) -> u64 {
        self.disk.bytes()
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.disk.read(offset, buffer).map_err(disk_error)
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.disk.write(offset, data).map_err(disk_error)
    }

    fn is_hole(&mut self, offset: u64, length: u64) -> bool {
        self.disk.is_hole(offset, length as usize)
    }

    fn resize(&mut self, bytes: u64) -> Result<(), DiskError> {
        self.disk.resize(bytes).map_err(disk_error)
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        self.disk.flush().map_err(disk_error)
    }

    fn store(&mut self, stored: &Stored) -> Result<(), DiskError> {
        self.store.write(*stored).map_err(disk_error)
    }

    fn progress(&self) -> Option<Progress> {
        self.progress
    }

    fn mark(&mut self, progress: Option<Progress>) -> Result<(), DiskError> {
        mark::encode(progress).and_then(|sector| self.disk.write_file(0, &sector)).map_err(disk_error)?;
        self.progress = progress;
        Ok(())
    }

    fn hash(data: &[u8]) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, data).as_ref());
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_read_does_not_hide_a_hanging_flush() {
        let operations = Operations::default();
        let flush = operations.begin();
        drop(operations.begin());
        assert!(operations.any_older_than(Duration::ZERO));
        drop(flush);
        assert!(!operations.any_older_than(Duration::ZERO));
    }
}
