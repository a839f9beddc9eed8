//! The files of the record: one for each segment, `NUMBER-BEGIN.zst`. Blocking.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, ErrorKind, Write},
    mem::take,
    path::{Path, PathBuf},
};

use agent_core::decision::Decision;
use history::SpareBytes;
use host::{clock, private_files};

use super::file;
use crate::dir::if_found;

/// What a file takes beyond its length, at most.
const FILE_OVERHEAD_BYTES: u64 = 4096;
/// A segment is at least so many times as large as its first decision, which has the whole state.
const MIN_SEGMENT_STATES: u64 = 4;
/// The time of a file's last change is coarse.
const MODIFIED_SLACK_MS: u64 = 1_000;

/// Sizes in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Of all files together.
    pub(super) record: u64,
    /// From this size on, a segment is followed by the next.
    pub(super) segment: u64,
    /// So much stays on a short disk: deleting it would not help.
    pub(super) kept: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { record: 256_000_000, segment: 4_000_000, kept: 1_000_000 }
    }
}

pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    number: u64,
    /// Wall times of its first decision and of its last write, in milliseconds since 1970.
    began_ms: u64,
    modified_ms: u64,
    bytes: u64,
}

/// The newest segment, while it can be continued.
struct Open {
    file: File,
    /// The size at which the next one is asked for. None: that has happened.
    full_bytes: Option<u64>,
}

pub(super) struct Store {
    directory: PathBuf,
    node: String,
    limits: Limits,
    spare: SpareBytes,
    /// Oldest first. Read from the directory at first, and after an error.
    segments: VecDeque<Segment>,
    is_listed: bool,
    open: Option<Open>,
    wants_segment: bool,
    /// Decisions that were not written, since the last one that was.
    unrecorded: u64,
}

/// The segments with decisions between two times, oldest first.
pub(crate) fn segments_between(
    directory: &Path,
    since_ms: Option<u64>,
    until_ms: Option<u64>,
) -> io::Result<Vec<Segment>> {
    let Some(entries) = if_found(fs::read_dir(directory))? else { return Ok(Vec::new()) };
    let read = |entry: fs::DirEntry| {
        let (name, about) = (entry.file_name(), entry.metadata().ok()?);
        let (number, began_ms) = name.to_str()?.strip_suffix(".zst")?.split_once('-')?;
        let modified_ms = clock::wall_ms(about.modified().ok()?);
        let (number, began_ms) = (number.parse().ok()?, began_ms.parse().ok()?);
        Some(Segment { path: entry.path(), number, began_ms, modified_ms, bytes: about.len() })
    };
    let mut all: Vec<Segment> = entries.flatten().filter_map(read).collect();
    all.retain(|one| since_ms.is_none_or(|ms| ms <= one.modified_ms.saturating_add(MODIFIED_SLACK_MS)));
    all.retain(|one| until_ms.is_none_or(|ms| one.began_ms <= ms));
    all.sort_by_key(|one| one.number);
    Ok(all)
}

impl Store {
    pub(super) fn new(directory: PathBuf, node: &str, limits: Limits, spare: SpareBytes) -> Store {
        let (segments, is_listed, open, wants_segment, unrecorded) = Default::default();
        Store {
            directory,
            node: node.into(),
            limits,
            spare,
            segments,
            is_listed,
            open,
            wants_segment,
            unrecorded,
        }
    }

    /// Whether the next decision must begin a segment. True once for each reason.
    pub(super) fn take_wish_for_segment(&mut self) -> bool {
        take(&mut self.wants_segment)
    }

    /// Whether a short disk would make it delete something.
    pub(super) fn can_give_way(&self) -> bool {
        self.bytes() > self.limits.kept
    }

    fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes + FILE_OVERHEAD_BYTES).sum()
    }

    /// Appends the decisions. Also without any, it gives way if the disk is short.
    ///
    /// # Errors
    /// Some were not written, or the next ones will not be. `StorageFull`: the disk is short.
    pub(super) fn write(&mut self, mut decisions: Vec<Decision>) -> io::Result<()> {
        let mut result = self.make_room(0);
        while let Some(first) = decisions.first_mut() {
            first.inputs.unrecorded += take(&mut self.unrecorded);
            let begins = (first.inputs.number == 0).then_some(first.inputs.view.wall_ms);
            let length = match begins {
                Some(_) => 1,
                None => decisions.iter().take_while(|next| next.inputs.number > 0).count(),
            };
            let some: Vec<Decision> = decisions.drain(..length).collect();
            let count: u64 = some.iter().map(|one| 1 + one.inputs.unrecorded).sum();
            if result.is_ok() && (begins.is_some() || self.open.is_some()) {
                result = self.append(some, begins);
                if result.is_ok() {
                    continue;
                }
                self.is_listed = false;
            }
            // The later decisions of this segment could not be read without these.
            self.close();
            self.unrecorded += count;
        }
        result
    }

    fn close(&mut self) {
        (self.open, self.wants_segment) = (None, true);
    }

    /// `begins`: they begin a segment, at this wall time.
    fn append(&mut self, decisions: Vec<Decision>, begins: Option<u64>) -> io::Result<()> {
        let mut bytes = file::decisions(decisions)?;
        if begins.is_some() {
            self.open = None;
            bytes.splice(..0, file::header(Some(&self.node))?);
        }
        let length = bytes.len() as u64;
        if length > self.limits.record / 2 {
            return Err(io::Error::new(ErrorKind::FileTooLarge, "a decision is too large"));
        }
        let number = self.segments.back().map_or(0, |last| last.number.saturating_add(1));
        self.make_room(length + FILE_OVERHEAD_BYTES)?;
        if let Some(began_ms) = begins {
            private_files::create_directory(&self.directory)?;
            let path = self.directory.join(format!("{number:010}-{began_ms}.zst"));
            let full_bytes = self.limits.segment.max(MIN_SEGMENT_STATES * length).min(self.limits.record / 2);
            self.open = Some(Open { file: private_files::open_file(&path)?, full_bytes: Some(full_bytes) });
            self.segments.push_back(Segment { path, number, began_ms, modified_ms: began_ms, bytes: 0 });
            self.wants_segment = false;
        }
        let (Some(open), Some(segment)) = (&mut self.open, self.segments.back_mut()) else {
            return Err(ErrorKind::StorageFull.into());
        };
        open.file.write_all(&bytes).inspect_err(|_| _ = open.file.set_len(segment.bytes))?;
        segment.bytes += length;
        self.wants_segment |= open.full_bytes.take_if(|full| segment.bytes >= *full).is_some();
        Ok(())
    }

    /// Deletes the oldest segments until so many more bytes fit.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        if !self.is_listed {
            self.segments = segments_between(&self.directory, None, None)?.into();
            self.is_listed = true;
        }
        loop {
            let is_short = (self.spare)() < bytes.cast_signed();
            let must_delete = self.bytes() + bytes > self.limits.record || is_short && self.can_give_way();
            let Some(oldest) = self.segments.front().filter(|_| must_delete) else {
                return if is_short { Err(ErrorKind::StorageFull.into()) } else { Ok(()) };
            };
            if_found(fs::remove_file(&oldest.path))?;
            self.segments.pop_front();
            if self.segments.is_empty() && self.open.is_some() {
                self.close();
            }
        }
    }
}
