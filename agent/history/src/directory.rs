//! Manages a node's history files, named `NODE-NUMBER.db`: its own, and copies from other nodes.
//!
//! This module decides what to delete. If a file cannot be written, the node starts a new one and keeps it in
//! memory until it can be saved.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use api::EventRecord;
use host::clock;
use model::ids::NodeId;
use wire::observe::history::{Answer, Batch, FileId, KeptCopy, Position, Query};

use crate::{
    answer::merge,
    error::{Error, Result},
    file::{self, File},
    sampler::Slot,
};

/// How long rows are kept.
const RETENTION_MINUTES: u64 = 7 * 24 * 60;
const MAX_FILES_PER_NODE: usize = 4;
const MAX_COPIES: usize = 16;
/// If a copy has not been written for this long, its node has switched to other keepers or is gone.
const STALE_AFTER: Duration = Duration::from_secs(600);

/// Returns the free disk space beyond the agent's reserve, in bytes. Negative if the reserve is not met.
pub type SpareBytes = Box<dyn Fn() -> i64 + Send>;

/// Size limits, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// The limit for the files of one node. All copies together may use three times as much.
    pub(crate) node: u64,
    /// How much history is kept even on a full disk, or in memory.
    pub(crate) least: u64,
}

/// The history files on a node. All methods block on the disk.
pub struct Directory {
    pub(crate) path: PathBuf,
    me: NodeId,
    name: String,
    spare: SpareBytes,
    pub(crate) bounds: Bounds,
    pub(crate) files: BTreeMap<FileId, File>,
    /// The file that this node writes to. With `None`, the next write creates one.
    current: Option<FileId>,
    /// The highest number of a file of this node.
    last_number: u64,
    /// Problems for the operator, until they are fetched.
    pub(crate) warnings: BTreeSet<String>,
}

impl Directory {
    /// Opens the files in `path` for the node `me`. Unusable files produce warnings.
    pub fn open(path: &Path, me: NodeId, name: &str, spare: SpareBytes) -> Directory {
        let path = path.to_owned();
        let name = name.to_owned();
        let bounds = Bounds { node: 256 << 20, least: 4 << 20 };
        let (files, warnings) = Default::default();
        let mut directory =
            Directory { path, me, name, spare, bounds, files, current: None, last_number: 0, warnings };
        directory.open_files();
        let last = directory.of(me).last().filter(|(_, file)| file.node == directory.name);
        directory.current = last.map(|(id, _)| id);
        directory
    }

    /// Opens any files that are not open yet. This can fail on a full disk, so it is retried later.
    fn open_files(&mut self) {
        let parse = |name: &str| {
            let (node, number) = name.strip_suffix(".db")?.split_once('-')?;
            Some(FileId { node: node.parse().ok()?, number: number.parse().ok()? })
        };
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let id = entry.file_name().to_str().and_then(parse);
            let Some(id) = id.filter(|id| !self.files.contains_key(id)) else { continue };
            if id.node == self.me {
                self.last_number = self.last_number.max(id.number);
            }
            match File::open(&entry.path(), id.node == self.me) {
                Ok(file) => drop(self.files.insert(id, file)),
                Err(error) => self.handle_file_error(id, &error),
            }
        }
    }

    fn path(&self, id: FileId) -> PathBuf {
        self.path.join(file::name(id) + ".db")
    }

    /// The files that a node has recorded, oldest first.
    pub(crate) fn of(&self, node: NodeId) -> impl Iterator<Item = (FileId, &File)> {
        self.files.iter().filter(move |(id, _)| id.node == node).map(|(id, file)| (*id, file))
    }

    fn copies(&self) -> impl Iterator<Item = (FileId, &File)> {
        self.files.iter().filter(|(id, _)| id.node != self.me).map(|(id, file)| (*id, file))
    }

    fn remove(&mut self, id: FileId) {
        self.files.remove(&id);
        self.current.take_if(|current| *current == id);
        file::remove(&self.path(id));
    }

    fn handle_file_error(&mut self, id: FileId, error: &Error) {
        let path = self.path.display();
        if error.is_damage() {
            self.warnings.insert(format!(
                "a history file in {path} was damaged and is deleted: {error}; other nodes answer from their copies"
            ));
            self.remove(id);
        } else if id.node == self.me {
            self.warnings.insert(format!(
                "cannot use the history in {path}: {error}; new history is kept in memory until it can be written"
            ));
        }
    }

    /// Runs `work` on a file, and deletes the file if it turns out to be corrupt.
    pub(crate) fn with<T>(&mut self, id: FileId, work: impl FnOnce(&mut File) -> Result<T>) -> Result<T> {
        let file = self.files.get_mut(&id).ok_or(Error::Refused("the file was deleted"))?;
        work(file).inspect_err(|error| self.handle_file_error(id, error))
    }

    /// Writes what this node has observed.
    pub fn record(&mut self, events: &[EventRecord], slots: &[Slot]) {
        let write = |file: &mut File| file.write(events, slots, &[]);
        if self.current.is_none_or(|id| self.with(id, write).is_err()) {
            // Base the number on the time to avoid reuse: other nodes may hold copies of files that this node
            // has lost.
            self.last_number = clock::now().wall_ms.max(self.last_number.saturating_add(1));
            let id = FileId { node: self.me, number: self.last_number };
            self.files.extend(File::in_memory(&self.name).ok().map(|file| (id, file)));
            self.current = self.with(id, write).ok().map(|()| id);
        }
        let Some(id) = self.current else { return };
        if let Some(file) = self.files.get(&id).filter(|file| file.is_in_memory) {
            let path = self.path(id);
            let least = self.bounds.least;
            let fits = (self.spare)() > file.bytes.cast_signed();
            if fits && self.with(id, |file| file.save(&path, true).map(|saved| *file = saved)).is_ok() {
                self.open_files();
            } else {
                // `with` records a failure as a warning, and the next write tries again.
                let _ = self.with(id, |file| if file.bytes > least { file.shrink(least) } else { Ok(()) });
            }
        }
        self.bound_node(id, self.bounds.node);
    }

    /// Deletes a node's oldest history until it fits in `bytes`. `written` is the file that the node
    /// currently writes to.
    fn bound_node(&mut self, written: FileId, bytes: u64) {
        let node = written.node;
        if self.of(node).count() > MAX_FILES_PER_NODE
            && let Some((smallest, _)) =
                self.of(node).filter(|(id, _)| *id != written).min_by_key(|(_, file)| file.bytes)
        {
            self.remove(smallest);
        }
        for (id, size) in self.of(node).map(|(id, file)| (id, file.bytes)).collect::<Vec<_>>() {
            let excess = bytes_of(self.of(node)).saturating_sub(bytes);
            // A full disk may have no room even for deleting rows.
            if excess > 0 && (excess >= size || self.with(id, |file| file.shrink(size - excess)).is_err()) {
                self.remove(id);
            }
        }
    }

    /// Frees disk space if it is short: deletes copies, then the oldest part of this node's history.
    pub(crate) fn give_way(&mut self) {
        loop {
            let spare = (self.spare)();
            let own = bytes_of(self.of(self.me));
            if spare >= 0 || own + bytes_of(self.copies()) <= self.bounds.least {
                return;
            }
            let path = self.path.display();
            self.warnings.insert(format!(
                "the disk of {path} is nearly full, so old history was deleted; free some space there"
            ));
            // The nodes of the newest copies are alive, and can send them again.
            let Some((newest, _)) = self.copies().max_by_key(|(_, file)| file.written) else {
                let last = FileId { node: self.me, number: self.last_number };
                return self.bound_node(
                    last,
                    own.saturating_add_signed(spare).saturating_sub(file::LOG_BYTES).max(self.bounds.least),
                );
            };
            self.remove(newest);
        }
    }

    /// Deletes what is older than a week, both by the clock and by the number of minutes that this node has recorded since. So a
    /// clock that jumps deletes nothing.
    pub fn expire(&mut self, now_s: u64) {
        let Some(current) = self.current else { return };
        let Ok(Some(recorded_s)) = self.with(current, |file| file.minute_before(RETENTION_MINUTES)) else {
            return;
        };
        let time_s = recorded_s.min(now_s.saturating_sub(RETENTION_MINUTES * 60));
        for id in self.files.keys().copied().collect::<Vec<_>>() {
            if let Ok(false) = self.with(id, |file| file.expire(time_s)) {
                self.remove(id);
            }
        }
    }

    /// Returns the next rows for a keeper, or `None` if it is up to date. `known` has the keeper's position
    /// for each file number. For any other file, an empty batch is returned to query the position.
    pub fn next_batch(&mut self, known: &BTreeMap<u64, Position>) -> Option<Batch> {
        let lacking = self.of(self.me).filter(|(id, file)| known.get(&id.number) != Some(&file.position));
        lacking.map(|(id, _)| id).collect::<Vec<_>>().into_iter().rev().find_map(|id| {
            let Some(after) = known.get(&id.number) else {
                return Some(Batch { file: id.number, ..Batch::default() });
            };
            let batch = self.with(id, |file| file.batch(id.number, *after)).ok();
            batch.filter(|batch| !batch.events.is_empty() || !batch.minutes.is_empty())
        })
    }

    /// Appends a batch to the copy of a node's file, and returns the copy's position. `alive` lists the live
    /// nodes.
    ///
    /// # Errors
    /// Fails if the batch is invalid or cannot be written.
    pub fn store(
        &mut self,
        node: NodeId,
        name: &str,
        batch: Batch,
        alive: &BTreeSet<NodeId>,
    ) -> Result<Position> {
        let id = FileId { node, number: batch.file };
        if node == self.me {
            return Err(Error::Refused("a node keeps no copy of its own history"));
        }
        if (self.spare)() < self.bounds.least.cast_signed() {
            return Err(Error::Refused("its disk is nearly full"));
        }
        if !self.files.contains_key(&id) {
            file::remove(&self.path(id));
            self.files.insert(id, File::in_memory(name)?.save(&self.path(id), false)?);
        }
        let position = self.with(id, |file| file.append(batch).map(|()| file.position));
        self.bound_node(id, self.bounds.node);
        while self.copies().count() > MAX_COPIES || bytes_of(self.copies()) > 3 * self.bounds.node {
            let worth = |(id, file): &(FileId, &File)| {
                let is_written = file.written.is_some_and(|at| at.elapsed() < STALE_AFTER);
                (is_written || !alive.contains(&id.node), file.written)
            };
            let Some((least, _)) = self.copies().min_by_key(worth) else { break };
            self.remove(least);
        }
        position
    }

    /// Runs a query on this node's own files, and lists the copies that it holds. If `copy` is set, queries
    /// only that copy. Unreadable files are skipped.
    pub fn read(&mut self, query: &Query, copy: Option<FileId>) -> Answer {
        let node = match query {
            Query::Events { call, .. } => call.node.as_ref(),
            Query::Series { call, .. } => call.node.as_ref(),
            Query::Totals(_) | Query::Files => None,
        };
        let selected = self.files.iter().filter(|(_, file)| node.is_none_or(|node| *node == file.node));
        let mut all = Answer { nodes: [self.me].into(), ..Answer::default() };
        for (id, position) in selected.map(|(id, file)| (*id, file.position)).collect::<Vec<_>>() {
            if copy.map_or(id.node == self.me, |copy| copy == id) {
                if let Ok(answer) = self.with(id, |file| file.read(query)) {
                    merge(&mut all, Answer { files: [id].into(), ..answer }, query);
                }
            } else if copy.is_none() {
                all.copies.push(KeptCopy { file: id, position, keeper: self.me });
            }
        }
        all
    }
}

fn bytes_of<'a>(files: impl Iterator<Item = (FileId, &'a File)>) -> u64 {
    files.map(|(_, file)| file.bytes).sum()
}
