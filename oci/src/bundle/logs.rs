//! Reads a run's log, while it is being written or later.
//!
//! Each stream is one sequence of bytes. [`Chunk::offset`] is a position in it that stays valid when old segments are
//! deleted. A reader learns how many bytes were deleted before it could read them.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use sys::os::if_found;
use waiter::write_times::{FILE as TIMES_FILE, RECORD_BYTES};

use crate::bundle::Stream;

/// Where to begin reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// At this offset, or at the first available byte after it.
    Offset(u64),
    /// At this many lines before the end; an unfinished last line counts as one.
    Tail(usize),
}

/// A part of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    /// The offset of the first byte of `bytes`.
    pub offset: u64,
    /// The content; empty if there is nothing new.
    pub bytes: Vec<u8>,
    /// Number of requested bytes before `offset` that are missing: deleted by log rotation, or lost because the disk
    /// was full.
    pub dropped: u64,
}

impl Chunk {
    /// Where the next chunk begins.
    pub fn next_position(&self) -> Position {
        Position::Offset(self.offset + self.bytes.len() as u64)
    }
}

/// A log could not be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the log {path}: {source}")]
pub struct Error {
    /// The directory or segment.
    pub path: PathBuf,
    /// The cause.
    pub source: io::Error,
}

/// Read up to `most` contiguous bytes of one stream. A missing log directory is an empty log.
pub fn read(dir: &Path, stream: Stream, from: Position, most: usize) -> Result<Chunk, Error> {
    // A listed segment may have been deleted before it was opened: list them again.
    loop {
        let [segments] = list(dir, [stream])?;
        let start = match from {
            Position::Offset(offset) => offset,
            Position::Tail(lines) => match tail(dir, stream, &segments, lines)? {
                Some(offset) => offset,
                None => continue,
            },
        };
        if let Some(chunk) = read_at(dir, stream, &segments, start, most)? {
            return Ok(chunk);
        }
    }
}

/// Read both streams, each from its own position and up to its own number of bytes. The order of output between them is unknown,
/// since they are two pipes.
pub fn read_both(dir: &Path, from: [Position; 2], most: [usize; 2]) -> Result<[Chunk; 2], Error> {
    Ok([read(dir, Stream::Stdout, from[0], most[0])?, read(dir, Stream::Stderr, from[1], most[1])?])
}

/// The end offsets of stdout and stderr.
pub fn end_offsets(dir: &Path) -> Result<[u64; 2], Error> {
    let both = list(dir, [Stream::Stdout, Stream::Stderr])?;
    Ok(both.map(|segments| segments.last().map_or(0, |&(offset, length)| offset + length)))
}

/// The times of the newest writes in milliseconds since 1970, each with the end offsets of stdout and stderr
/// after that write. They are in no particular order, and empty if they cannot be read.
pub fn write_times(dir: &Path) -> Vec<(u64, [u64; 2])> {
    let parse = |record: &[u8; RECORD_BYTES]| -> Option<(u64, [u64; 2])> {
        let mut words = record.as_chunks::<8>().0.iter().copied().map(u64::from_ne_bytes);
        // A failed write leaves a record of zeros.
        let time_ms = words.next().filter(|time_ms| *time_ms > 0)?;
        Some((time_ms, [words.next()?, words.next()?]))
    };
    fs::read(dir.join(TIMES_FILE))
        .unwrap_or_default()
        .as_chunks::<RECORD_BYTES>()
        .0
        .iter()
        .filter_map(parse)
        .collect()
}

/// A segment's offset and present length.
type Segment = (u64, u64);

/// The segments of each of the streams, oldest first.
fn list<const N: usize>(dir: &Path, streams: [Stream; N]) -> Result<[Vec<Segment>; N], Error> {
    let mut lists = streams.map(|_| Vec::new());
    let failed = |source| Error { path: dir.into(), source };
    for entry in if_found(fs::read_dir(dir)).map_err(failed)?.into_iter().flatten() {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        for (stream, segments) in streams.iter().zip(&mut lists) {
            // Metadata is missing if the segment was deleted since it was listed.
            if let Some(offset) = name.to_str().and_then(|name| stream.segment_offset(name))
                && let Ok(meta) = entry.metadata()
            {
                segments.push((offset, meta.len()));
            }
        }
    }
    lists.iter_mut().for_each(|segments| segments.sort_unstable());
    Ok(lists)
}

/// Reads up to `most` contiguous bytes from `start`. Returns `None` if a segment was deleted in the meantime,
/// so that the caller lists the segments again.
fn read_at(
    dir: &Path,
    stream: Stream,
    segments: &[Segment],
    start: u64,
    most: usize,
) -> Result<Option<Chunk>, Error> {
    let mut chunk = Chunk { offset: start, ..Chunk::default() };
    for &(offset, length) in segments {
        let end = offset + length;
        let at = chunk.offset + chunk.bytes.len() as u64;
        if end <= at {
            continue;
        }
        if offset > at {
            if !chunk.bytes.is_empty() {
                // Stop at the gap, which the next chunk will report.
                break;
            }
            chunk.offset = offset;
        }
        let at = chunk.offset + chunk.bytes.len() as u64;
        let room = (most - chunk.bytes.len()) as u64;
        let Some(file) = open(dir, stream, offset)? else { return Ok(None) };
        read_part(&file, at - offset, room.min(end - at), &mut chunk.bytes)
            .map_err(|source| Error { path: dir.join(stream.segment(offset)), source })?;
        if chunk.bytes.len() >= most {
            break;
        }
    }
    chunk.dropped = chunk.offset.saturating_sub(start);
    Ok(Some(chunk))
}

fn open(dir: &Path, stream: Stream, offset: u64) -> Result<Option<File>, Error> {
    let path = dir.join(stream.segment(offset));
    if_found(File::open(&path)).map_err(|source| Error { path, source })
}

/// Append up to `most` bytes from the position `at` of a file.
fn read_part(mut file: &File, at: u64, most: u64, bytes: &mut Vec<u8>) -> io::Result<usize> {
    file.seek(SeekFrom::Start(at)).and_then(|_| file.take(most).read_to_end(bytes))
}

/// Searches backwards for the offset of the last `lines` lines. Returns `None` if a segment was deleted in
/// the meantime, so that the caller lists the segments again.
fn tail(dir: &Path, stream: Stream, segments: &[Segment], lines: usize) -> Result<Option<u64>, Error> {
    const BLOCK: u64 = 64 * 1024;
    let end = segments.last().map_or(0, |&(offset, length)| offset + length);
    if lines == 0 {
        return Ok(Some(end));
    }
    let mut left = lines;
    let mut first = end;
    for &(offset, length) in segments.iter().rev() {
        let Some(file) = open(dir, stream, offset)? else { return Ok(None) };
        let mut stop = length;
        while stop > 0 {
            let start = stop.saturating_sub(BLOCK);
            let mut block = Vec::new();
            read_part(&file, start, stop - start, &mut block)
                .map_err(|source| Error { path: dir.join(stream.segment(offset)), source })?;
            for (i, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                let after = offset + start + i as u64 + 1;
                // The newline at the very end finishes the last line, and does not begin one.
                if after < end {
                    left -= 1;
                    if left == 0 {
                        return Ok(Some(after));
                    }
                }
            }
            stop = start;
        }
        first = offset;
    }
    Ok(Some(first))
}

#[cfg(test)]
mod tests;
