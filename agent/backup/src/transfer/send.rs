//! The sending side of a transfer. It reads through `scan`, so a malicious task cannot trick it into reading
//! files outside of the source.

use std::{
    collections::{HashMap, HashSet},
    ffi::OsString,
    fs::File,
    io::{self, ErrorKind, Write},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::Path,
    time::Duration,
};

use nix::{
    errno::Errno,
    unistd::{Whence, lseek},
};
use ring::digest::{SHA256, digest};
use sys::pace;

use super::{
    Flushed, Pass,
    record::{Metadata, Record},
};
use crate::{
    Error, Result,
    scan::{Attributes, Entry, FileId, Kind, Source, Stamp, is_gone, track_writes},
};

/// The page size of PostgreSQL. With larger blocks, scattered updates would make the last pass send much more.
const MIN_BLOCK_BYTES: u64 = 8 << 10;
/// A large source gets larger blocks, so that it has at most this many at first. Each block takes 17 bytes of memory.
const USUAL_MAX_BLOCKS: u64 = 8 << 20;
/// The limit for a source that grows during the move.
const MAX_BLOCKS: u64 = 4 * USUAL_MAX_BLOCKS;
const READ_BYTES: u64 = 1 << 20;
const HASH_BYTES: usize = 16;

/// What the receiver has in one block of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Block {
    Hole,
    Data([u8; HASH_BYTES]),
    Unknown,
}

/// The receiver's copy of a file.
#[derive(Default)]
struct Content {
    size: u64,
    blocks: Vec<Block>,
    /// The copy matches the file as long as the file has this stamp. With `None`, the file must be read to
    /// find out.
    equal_at: Option<Stamp>,
}

/// Sends a source, and remembers what it has sent.
pub(super) struct Sender {
    source: Source,
    /// A file that is younger than this can change again without getting new times, because file systems have coarse clocks.
    min_age: Duration,
    /// The block size, which is chosen in the first pass.
    block_bytes: Option<u64>,
    /// The entries that the receiver has, each directory before its content.
    entries: Vec<Entry>,
    contents: HashMap<FileId, Content>,
}

/// What a pass has changed on the receiver. The metadata of these entries must be set again.
#[derive(Default)]
struct Touched<'a> {
    paths: HashSet<&'a Path>,
    files: HashSet<FileId>,
}

impl Sender {
    pub(super) fn open(source: &Path, min_age: Duration) -> Result<Sender> {
        Ok(Sender {
            source: Source::open(source)?.with_attributes(Attributes::OfMove),
            min_age,
            block_bytes: None,
            entries: Vec::new(),
            contents: HashMap::new(),
        })
    }

    /// Sends what has changed since the previous pass. After an error, the sender cannot be used again.
    pub(super) fn pass(&mut self, pass: Pass, output: &mut dyn Write) -> Result<()> {
        let old = std::mem::take(&mut self.entries);
        let new = self.source.list()?;
        let mut seen = HashSet::new();
        let files: Vec<&Entry> =
            new.iter().filter(|it| it.kind == Kind::File && seen.insert(it.id)).collect();
        let bytes = files.iter().map(|file| file.stamp.size).fold(0, u64::saturating_add);
        let block_bytes = *self
            .block_bytes
            .get_or_insert_with(|| (bytes / USUAL_MAX_BLOCKS).next_power_of_two().max(MIN_BLOCK_BYTES));
        if bytes / block_bytes > MAX_BLOCKS {
            return Err(Error::local("the volumes have grown too much during the move; repeat the command"));
        }

        let old_by_path: HashMap<&Path, &Entry> = old.iter().map(|it| (it.path.as_path(), it)).collect();
        let mut touched = send_tree(&old, &old_by_path, &new, &seen, output).map_err(cannot_send)?;
        self.contents.retain(|id, _| seen.contains(id));

        let mut sent_bytes = 0;
        let mut buffer = vec![0; READ_BYTES.max(block_bytes) as usize];
        for entry in files {
            let content = self.contents.entry(entry.id).or_default();
            if content.equal_at == Some(entry.stamp) {
                continue;
            }
            content.equal_at = None;
            let mut update = Update { entry, content, block_bytes, output, is_open: false, sent_bytes: 0 };
            let sent = self.source.read(entry).and_then(|file| {
                let is_tracked = pass == Pass::Live && entry.age >= self.min_age && track_writes(&file);
                update.send(&file, &mut buffer)?;
                update.content.equal_at = is_tracked.then_some(entry.stamp);
                Ok(())
            });
            match sent {
                // The task has deleted, replaced or truncated the file since it was listed.
                Err(why)
                    if pass == Pass::Live && (is_gone(&why) || why.kind() == ErrorKind::UnexpectedEof) => {}
                sent => sent.map_err(Error::file("send", &entry.path))?,
            }
            sent_bytes += update.sent_bytes;
            touched.files.extend(update.is_open.then_some(entry.id));
        }

        for entry in new.iter().rev() {
            let is_unchanged = !touched.paths.contains(entry.path.as_path())
                && !touched.files.contains(&entry.id)
                && old_by_path.get(entry.path.as_path()).is_some_and(|old| has_same_metadata(old, entry));
            if !is_unchanged {
                let record = Record::SetMetadata { path: path_of(entry), metadata: Metadata::of(entry) };
                record.write(output).map_err(cannot_send)?;
            }
        }
        let volumes = new.iter().filter(|entry| entry.path.parent() == Some(Path::new("")));
        let names = volumes.map(|entry| entry.path.to_string_lossy().into_owned()).collect();
        Record::End(Flushed { pass, names, bytes, sent_bytes }).write(output).map_err(cannot_send)?;
        self.entries = new;
        output.flush().map_err(cannot_send)
    }
}

fn cannot_send(why: io::Error) -> Error {
    Error::local(format_args!("cannot send the files: {why}"))
}

fn path_of(entry: &Entry) -> OsString {
    entry.path.clone().into()
}

fn has_same_metadata(a: &Entry, b: &Entry) -> bool {
    a.stamp == b.stamp && a.mode == b.mode && a.owner == b.owner && a.attributes == b.attributes
}

/// Removes, renames and creates entries until the receiver has those of `new`. `new_files`: the regular files among them.
///
/// A file keeps its content on the receiver as long as its inode exists. A renamed file, such as a recycled log segment of a database,
/// is therefore not sent again. If another file has reused the inode, its stamp differs, and the hashes show which blocks to send.
fn send_tree<'a>(
    old: &'a [Entry],
    old_by_path: &HashMap<&Path, &Entry>,
    new: &'a [Entry],
    new_files: &HashSet<FileId>,
    output: &mut dyn Write,
) -> io::Result<Touched<'a>> {
    let stays = |entry: &&Entry| {
        let old = old_by_path.get(entry.path.as_path());
        old.is_some_and(|old| old.kind == entry.kind && (entry.kind != Kind::File || old.id == entry.id))
    };
    let (staying, added): (Vec<&Entry>, Vec<&Entry>) = new.iter().partition(stays);
    let staying_paths: HashSet<&Path> = staying.iter().map(|entry| entry.path.as_path()).collect();
    let mut named: HashMap<FileId, &Entry> =
        staying.into_iter().filter(|entry| entry.kind == Kind::File).map(|entry| (entry.id, entry)).collect();
    let mut slots: HashMap<FileId, u64> = HashMap::new();
    let mut touched = Touched::default();

    for entry in old.iter().rev().filter(|entry| !staying_paths.contains(entry.path.as_path())) {
        let path = path_of(entry);
        let is_last_name = !named.contains_key(&entry.id) && !slots.contains_key(&entry.id);
        if entry.kind == Kind::File && is_last_name && new_files.contains(&entry.id) {
            let slot = slots.len() as u64;
            slots.insert(entry.id, slot);
            Record::Park { path, slot }.write(output)?;
        } else {
            Record::Remove { path }.write(output)?;
        }
        touched.paths.extend(entry.path.parent());
    }
    for entry in added {
        let path = path_of(entry);
        let record = match &entry.kind {
            Kind::Directory => Record::CreateDirectory { path },
            Kind::Link(target) => Record::CreateSymlink { path, target: target.clone().into() },
            Kind::Pipe => Record::CreatePipe { path },
            Kind::File => match (named.insert(entry.id, entry), slots.remove(&entry.id)) {
                (Some(existing), _) => Record::CreateHardLink { path, existing: path_of(existing) },
                (None, Some(slot)) => Record::Unpark { path, slot },
                (None, None) => Record::CreateFile { path },
            },
        };
        record.write(output)?;
        touched.paths.insert(&entry.path);
        touched.paths.extend(entry.path.parent());
    }
    Ok(touched)
}

/// Brings the receiver's copy of one file up to date. `content` describes that copy at every moment, also after a failed read.
struct Update<'a> {
    entry: &'a Entry,
    content: &'a mut Content,
    block_bytes: u64,
    output: &'a mut dyn Write,
    /// Whether the receiver has been told to open the file.
    is_open: bool,
    sent_bytes: u64,
}

impl Update<'_> {
    fn send(&mut self, file: &File, buffer: &mut [u8]) -> io::Result<()> {
        let size = self.entry.stamp.size;
        self.resize(size)?;
        let mut offset = 0;
        while offset < size {
            let data = self.next_data(file, offset)?;
            self.send_hole(offset..data.start)?;
            for start in data.clone().step_by(buffer.len()) {
                let length = (data.end - start).min(buffer.len() as u64) as usize;
                pace::step(|| file.read_exact_at(&mut buffer[..length], start))?;
                self.send_data(start, &buffer[..length])?;
            }
            offset = data.end;
        }
        Ok(())
    }

    /// The next blocks that contain data, as a range of bytes. If there are none, it is the empty range at the end of the file.
    fn next_data(&self, file: &File, from: u64) -> io::Result<Range<u64>> {
        let size = self.entry.stamp.size;
        let seek = |from: u64, whence| match lseek(file, from as i64, whence) {
            Ok(offset) => Ok(size.min(offset as u64)),
            Err(Errno::ENXIO) => Ok(size),
            Err(why) => Err(io::Error::from(why)),
        };
        let start = seek(from, Whence::SeekData)?;
        if start == size {
            return Ok(size..size);
        }
        // The task may have punched a hole between the two calls.
        let end = seek(start, Whence::SeekHole)?.max(start + 1);
        Ok(start - start % self.block_bytes..size.min(end.next_multiple_of(self.block_bytes)))
    }

    fn resize(&mut self, size: u64) -> io::Result<()> {
        if size == self.content.size {
            return Ok(());
        }
        self.open()?;
        let common = size.min(self.content.size);
        self.content.size = size;
        self.content.blocks.resize(size.div_ceil(self.block_bytes) as usize, Block::Hole);
        // The length of this block changes, which invalidates its hash.
        if !common.is_multiple_of(self.block_bytes) {
            self.content.blocks[(common / self.block_bytes) as usize] = Block::Unknown;
        }
        Ok(())
    }

    fn open(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.is_open, true) {
            return Ok(());
        }
        Record::Open { path: path_of(self.entry), size: self.entry.stamp.size }.write(self.output)
    }

    fn send_hole(&mut self, range: Range<u64>) -> io::Result<()> {
        let first = (range.start / self.block_bytes) as usize;
        let blocks = &mut self.content.blocks[first..range.end.div_ceil(self.block_bytes) as usize];
        if range.is_empty() || blocks.iter().all(|block| *block == Block::Hole) {
            return Ok(());
        }
        blocks.fill(Block::Hole);
        self.open()?;
        Record::Punch { offset: range.start, length: range.end - range.start }.write(self.output)
    }

    /// Sends the blocks of `data` that differ, and joins neighbouring ones into one record.
    fn send_data(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let block_bytes = self.block_bytes as usize;
        let first = (offset / self.block_bytes) as usize;
        let mut changed = 0..0;
        for (number, bytes) in data.chunks(block_bytes).enumerate() {
            let mut hash = [0; HASH_BYTES];
            hash.copy_from_slice(&digest(&SHA256, bytes).as_ref()[..HASH_BYTES]);
            let end = number * block_bytes + bytes.len();
            if std::mem::replace(&mut self.content.blocks[first + number], Block::Data(hash))
                == Block::Data(hash)
            {
                self.write(offset + changed.start as u64, &data[changed])?;
                changed = end..end;
            } else {
                changed.end = end;
            }
        }
        self.write(offset + changed.start as u64, &data[changed])
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        self.open()?;
        self.sent_bytes += data.len() as u64;
        let length = u32::try_from(data.len()).map_err(io::Error::other)?;
        Record::Write { offset, length }.write(self.output)?;
        self.output.write_all(data)
    }
}
