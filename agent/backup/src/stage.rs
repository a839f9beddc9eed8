//! Stages copies of changing files on the local disk. The last pass only compares against these copies, so it
//! never waits for the store. Where the file system has reflinks, a copy is a clone, and nothing is compared.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    io::{self, ErrorKind},
    ops::Range,
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, MetadataExt as _},
    },
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
    thread::available_parallelism,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    unistd::{Whence, lseek},
};
use sys::pace;

use crate::{
    Error, Result, parallel,
    scan::{Entry, FileId, Source, Stamp, is_gone, may_have_reflinks, track_writes},
    space,
};

/// Each thread handles one part of a file, reads it block by block, and writes only the pages that differ.
const PART_BYTES: u64 = 32 << 20;
const BLOCK_BYTES: usize = 128 << 10;
pub(crate) const PAGE_BYTES: usize = 4096;
const MAX_THREADS: usize = 8;

/// The directory with the copies.
pub(crate) struct Stage {
    dir: PathBuf,
    /// For each copy, the stamp that the original has while the two are identical. With `None`, their content
    /// must be compared.
    copies: HashMap<FileId, Option<Stamp>>,
    /// The data in all copies.
    bytes: AtomicU64,
    max_bytes: u64,
    /// The time at which [`Stage::update`] gives up, because the writers are no longer frozen.
    pub(crate) deadline: Option<Instant>,
}

/// The state of a copy before its content is compared.
struct Prepared {
    /// Whether any later write to the original changes its stamp.
    is_trusted: bool,
    is_clone: bool,
}

impl Stage {
    pub(crate) fn new(dir: PathBuf, max_bytes: u64) -> Stage {
        Stage { dir, copies: HashMap::new(), bytes: AtomicU64::new(0), max_bytes, deadline: None }
    }

    pub(crate) fn path(&self, id: FileId) -> PathBuf {
        self.dir.join(format!("{}-{}", id.device, id.inode))
    }

    /// Whether the copy is known to be equal to the file.
    pub(crate) fn is_current(&self, file: &Entry) -> bool {
        self.copies.get(&file.id) == Some(&Some(file.stamp))
    }

    /// Returns the allocated size of the files that have not been copied yet.
    pub(crate) fn missing_bytes(&self, files: &[&Entry]) -> u64 {
        files.iter().filter(|file| !self.copies.contains_key(&file.id)).map(|file| file.allocated).sum()
    }

    /// Returns the amount of data that [`Stage::update`] would handle. Each file counts as one page more than it has.
    pub(crate) fn stale_bytes(&self, files: &[&Entry]) -> u64 {
        let stale = files.iter().filter(|file| !self.is_current(file));
        stale.map(|file| file.allocated + PAGE_BYTES as u64).sum()
    }

    /// Deletes all copies except those of `files`.
    pub(crate) fn retain(&mut self, files: &[&Entry]) {
        let wanted: HashSet<FileId> = files.iter().map(|file| file.id).collect();
        for id in self.copies.keys().filter(|id| !wanted.contains(id)) {
            let freed = self.path(*id).metadata().map_or(0, |copy| copy.blocks() * 512);
            // A leftover copy only wastes space until the agent deletes the staging directory.
            if fs::remove_file(self.path(*id)).is_ok() {
                let bytes = self.bytes.get_mut();
                *bytes = bytes.saturating_sub(freed);
            }
        }
        self.copies.retain(|id, _| wanted.contains(id));
    }

    /// Brings the copies up to date, and returns the number of bytes written.
    ///
    /// Pass `min_age` if the files may change concurrently: only the stamps of files at least that old are
    /// trusted. Pass `None` if the writers are frozen.
    pub(crate) fn update(
        &mut self,
        source: &Source,
        files: &[&Entry],
        min_age: Option<Duration>,
    ) -> Result<u64> {
        let mut seen = HashSet::new();
        let mut files = files.to_vec();
        files.retain(|file| !self.is_current(file) && seen.insert(file.id));
        let threads = available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        let mut prepared = parallel::map(&files, threads, |file| {
            self.prepare(source, file, min_age).map_err(Error::file("copy", &file.path))
        })?;
        let to_compare = || files.iter().enumerate().filter(|(at, _)| !prepared[*at].is_clone);
        let compared: Vec<&Entry> = to_compare().map(|(_, file)| *file).collect();
        space::check(&self.dir, self.missing_bytes(&compared))?;
        let parts_of = |(at, file): (usize, &&Entry)| {
            let size = file.stamp.size;
            (0..size).step_by(PART_BYTES as usize).map(move |start| (at, start..size.min(start + PART_BYTES)))
        };
        let parts: Vec<_> = to_compare().flat_map(parts_of).collect();
        let written = parallel::map(&parts, threads, |(at, range)| {
            space::check(&self.dir, 0)?;
            match self.update_part(source, files[*at], range.clone()) {
                Err(why)
                    if min_age.is_some() && (is_gone(&why) || why.kind() == ErrorKind::UnexpectedEof) =>
                {
                    Ok(None)
                }
                written => written.map(Some).map_err(Error::file("copy", &files[*at].path)),
            }
        })?;
        for ((at, _), written) in parts.iter().zip(&written) {
            prepared[*at].is_trusted &= written.is_some();
        }
        self.copies.extend(
            files.iter().zip(prepared).map(|(file, copy)| (file.id, copy.is_trusted.then_some(file.stamp))),
        );
        Ok(written.into_iter().flatten().sum())
    }

    /// Creates the copy with the file's length, and clones the file if that is possible.
    fn prepare(&self, source: &Source, entry: &Entry, min_age: Option<Duration>) -> io::Result<Prepared> {
        self.check_deadline()?;
        let copy = File::options().write(true).create(true).truncate(false).open(self.path(entry.id))?;
        copy.set_len(entry.stamp.size)?;
        // The comparison reports the error, unless the file has merely disappeared.
        let Ok(file) = source.read(entry) else { return Ok(Prepared { is_trusted: false, is_clone: false }) };
        let is_trusted = min_age.is_some_and(|age| entry.age >= age) && track_writes(&file);
        let is_clone = self.try_clone(&file, &copy, entry.stamp.size)?;
        if is_clone && min_age.is_some() && !is_trusted {
            // This clone only measured the time. While it exists, each write fragments the file, which slows the next one.
            copy.set_len(0)?;
        }
        Ok(Prepared { is_trusted, is_clone })
    }

    /// Makes `copy` share the data of `file`. Returns false if that is impossible.
    ///
    /// Cloning blocks the file's writers, even after they are thawed. So this first writes back the dirty pages, which
    /// cloning would otherwise do, and then clones one part at a time.
    fn try_clone(&self, file: &File, copy: &File, size: u64) -> io::Result<bool> {
        if !may_have_reflinks(file) || !track_writes(file) {
            return Ok(false);
        }
        for offset in (0..size).step_by(PART_BYTES as usize) {
            self.check_deadline()?;
            let range = libc::file_clone_range {
                src_fd: file.as_raw_fd().into(),
                src_offset: offset,
                // Zero means up to the end of the file, which need not be the end of a block.
                src_length: if offset + PART_BYTES < size { PART_BYTES } else { 0 },
                dest_offset: offset,
            };
            // SAFETY: both descriptors are open, and `range` has the type that the request expects.
            let clone_part =
                || unsafe { libc::ioctl(copy.as_raw_fd(), libc::FICLONERANGE, &raw const range) };
            if pace::step(clone_part) != 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn check_deadline(&self) -> io::Result<()> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    fn update_part(&self, source: &Source, entry: &Entry, range: Range<u64>) -> io::Result<u64> {
        let file = source.read(entry)?;
        let copy = File::options().read(true).write(true).open(self.path(entry.id))?;
        let is_empty = !has_data(&copy, &range);
        if !has_data(&file, &range) && is_empty {
            return Ok(0);
        }
        let most = BLOCK_BYTES.min((range.end - range.start) as usize);
        let mut new = vec![0; most];
        let mut old = vec![0; most];
        let mut written = 0;
        for offset in range.clone().step_by(BLOCK_BYTES) {
            self.check_deadline()?;
            let length = most.min((range.end - offset) as usize);
            let new = &mut new[..length];
            let old = &mut old[..length];
            written += pace::step(|| -> io::Result<u64> {
                file.read_exact_at(new, offset)?;
                if !is_empty {
                    copy.read_exact_at(old, offset)?;
                }
                self.charge(new, old)?;
                let changed = write_differences(&copy, offset, new, old)?;
                pace::await_writeback(&copy, changed as usize)?;
                Ok(changed)
            })?;
        }
        Ok(written)
    }

    /// Counts the holes of a copy that `new` is about to fill. The size of the source is no bound, because a task can
    /// keep moving its data ahead of the copy in a huge sparse file.
    fn charge(&self, new: &[u8], old: &[u8]) -> io::Result<()> {
        static HOLE: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
        let mut more = 0;
        for (new, old) in new.chunks(PAGE_BYTES).zip(old.chunks(PAGE_BYTES)) {
            if HOLE.starts_with(old) && new != old {
                more += new.len() as u64;
            }
        }
        if self.bytes.fetch_add(more, Ordering::Relaxed) + more <= self.max_bytes {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the local copies of changing files exceed the owner's disk limit of {} MiB; try again when the task writes less",
            self.max_bytes >> 20
        )))
    }
}

/// Starts writing a range to the disk, so that little is left for the final flush.
pub(crate) fn start_writeback(file: &File, offset: u64, length: usize) {
    let flags = libc::SYNC_FILE_RANGE_WRITE;
    // SAFETY: the descriptor is open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset as i64, length as i64, flags) };
}

/// Returns false if the whole range is a hole.
fn has_data(file: &File, range: &Range<u64>) -> bool {
    match lseek(file, range.start as i64, Whence::SeekData) {
        Ok(offset) => (offset as u64) < range.end,
        Err(why) => why != Errno::ENXIO,
    }
}

/// Writes the pages of `new` that differ from `old`, the file's current content at `offset`. Returns the
/// number of bytes written.
pub(crate) fn write_differences(file: &File, offset: u64, new: &[u8], old: &[u8]) -> io::Result<u64> {
    if new == old {
        return Ok(0);
    }
    let end_of = |at: usize| new.len().min(at + PAGE_BYTES);
    let mut at = 0;
    let mut written = 0;
    while at < new.len() {
        let start = at;
        while at < new.len() && new[at..end_of(at)] != old[at..end_of(at)] {
            at = end_of(at);
        }
        file.write_all_at(&new[start..at], offset + start as u64)?;
        written += (at - start) as u64;
        at = end_of(at);
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Run this with `TMPDIR` on XFS to test clones.
    #[test]
    fn a_copy_follows_a_file_of_several_parts_until_the_deadline() {
        let volumes = tempfile::tempdir().unwrap();
        let copies = tempfile::tempdir().unwrap();
        fs::create_dir(volumes.path().join("v")).unwrap();
        let path = volumes.path().join("v/file");
        let file = File::create(&path).unwrap();
        let source = Source::open(volumes.path()).unwrap();
        let mut stage = Stage::new(copies.path().into(), u64::MAX);
        for (size, min_age) in [(PART_BYTES + 9, Some(Duration::MAX)), (PART_BYTES + 5, None), (7, None)] {
            file.set_len(size).unwrap();
            file.write_all_at(b"end", size - 3).unwrap();
            let entry = source.list().unwrap().remove(1);
            stage.update(&source, &[&entry], min_age).unwrap();
            assert!(min_age.is_some() || fs::read(stage.path(entry.id)).unwrap() == fs::read(&path).unwrap());
        }
        stage.deadline = Some(Instant::now());
        assert!(stage.update(&source, &[&source.list().unwrap()[1]], None).is_err());
    }

    #[test]
    fn data_that_moves_through_a_sparse_file_cannot_grow_the_stage_beyond_its_limit() {
        let volumes = tempfile::tempdir().unwrap();
        let copies = tempfile::tempdir().unwrap();
        fs::create_dir(volumes.path().join("v")).unwrap();
        let file = File::create(volumes.path().join("v/file")).unwrap();
        let source = Source::open(volumes.path()).unwrap();
        let mut stage = Stage::new(copies.path().into(), 2 * PAGE_BYTES as u64);
        let mut fits = |page: u64, byte: u8| {
            file.set_len(0).unwrap();
            file.write_all_at(&[byte; PAGE_BYTES], page * PAGE_BYTES as u64).unwrap();
            let entries = source.list().unwrap();
            let files: Vec<&Entry> = entries.iter().filter(|entry| entry.path.ends_with("file")).collect();
            stage.update(&source, &files, None).is_ok()
        };
        assert!((1..5).all(|byte| fits(0, byte)), "overwriting takes no more space");
        assert!(fits(1, 1));
        assert!(!fits(2, 1));
    }
}
