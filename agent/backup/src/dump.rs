//! Stores the output of a command as a backup with a single file.
//!
//! The agent writes the output into the named pipe [`PIPE`] in [`Save::stage`], so nothing is copied to the local disk.
//! If the command has succeeded, the agent creates the file [`SUCCEEDED`] there before it closes the pipe.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    option,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    vec,
};

use bytes::Bytes;
use rustic_core::{
    BackupOptions, DataId, ReadSource, ReadSourceEntry, RusticResult,
    jiff::Timestamp,
    repofile::{BlobType, Metadata, Node, NodeType, SnapshotFile},
};

use crate::{
    Error, Fault, Outcome, Result, Save, nodes,
    repository::{DUMP, Indexed, Repo, describe, order_ms},
    save::{complete, incomplete_snapshot},
};

/// The name of the pipe that carries the output.
pub const PIPE: &str = "output";
/// The name of the file which confirms that the pipe has carried the whole output of a successful command.
pub const SUCCEEDED: &str = "succeeded";

/// rustic's input. It can be iterated only once.
struct OneFile(Mutex<Option<ReadSourceEntry<Box<dyn Read + Send>>>>);

impl ReadSource for OneFile {
    type Open = Box<dyn Read + Send>;
    type Iter = option::IntoIter<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take().map(Ok).into_iter()
    }
}

/// Reads the content of a file from the repository.
struct StoredFile {
    indexed: Arc<Indexed>,
    blobs: vec::IntoIter<DataId>,
    current: Cursor<Bytes>,
}

impl Read for StoredFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64
            && let Some(blob) = self.blobs.next()
        {
            let data = self.indexed.get_blob_cached(&blob.into(), BlobType::Data);
            self.current = Cursor::new(data.map_err(|why| io::Error::other(why.to_string()))?);
        }
        self.current.read(buffer)
    }
}

pub(crate) fn save(repo: &Repo, save: &Save) -> Result<Outcome> {
    let newest_ms = repo.snapshots()?.first().map(order_ms);
    let indexed = repo.indexed()?;
    // The agent starts the command once the pipe has a reader.
    let pipe = save.stage.join(PIPE);
    let output = File::open(&pipe).map_err(Error::file("open", &pipe))?;
    let time = Timestamp::now();
    let streamed = archive(repo, &indexed, save, time, 0, Box::new(output))?;
    drop(indexed);
    let received = describe(&streamed);
    if received.bytes == 0 || !save.stage.join(SUCCEEDED).exists() {
        let error = repo.backend.failure().unwrap_or_else(|| Error::local("the dump is incomplete"));
        // Otherwise, a command that keeps failing would fill the store. The next backup tries again if this fails.
        let _ = repo.checked(repo.open.delete_snapshots(&[streamed.id])).and_then(|()| repo.prune());
        return Err(error);
    }

    // rustic needs a file's size before its content, and restic restores a file of size 0 as an empty one. A second
    // pass records the size. It uploads no data, and proves that the store has all of it.
    let indexed = Arc::new(repo.indexed()?);
    let files = nodes::list(repo, &indexed, streamed.tree)?;
    let blobs: Vec<DataId> = files.into_iter().filter_map(|(_, node)| node.content).flatten().collect();
    let stored =
        StoredFile { indexed: indexed.clone(), blobs: blobs.into_iter(), current: Cursor::default() };
    let mut snapshot = archive(repo, &indexed, save, time, received.bytes, Box::new(stored))?;
    let summary = snapshot.summary.as_mut().filter(|it| it.total_bytes_processed == received.bytes);
    let unread = || Error::new(Fault::Store, "the dump cannot be read back from the store");
    summary.ok_or_else(|| repo.backend.failure().unwrap_or_else(unread))?.data_added_packed +=
        received.added_bytes;
    complete(repo, save, snapshot, Some(DUMP.into()), newest_ms)
}

/// Writes an incomplete snapshot. rustic silently leaves out the file if it cannot read all of `content`.
fn archive(
    repo: &Repo,
    indexed: &Indexed,
    save: &Save,
    time: Timestamp,
    size: u64,
    content: Box<dyn Read + Send>,
) -> Result<SnapshotFile> {
    let meta = Metadata { mode: Some(0o600), mtime: Some(time), size, links: 1, ..Metadata::default() };
    let path = PathBuf::from(DUMP);
    let node = Node::new_node(path.as_os_str(), NodeType::File, meta);
    let file = OneFile(Mutex::new(Some(ReadSourceEntry { path, node, open: Some(content) })));
    let mut options = BackupOptions::default().no_scan(true);
    options.parent_opts.force = true;
    let mut snapshot = incomplete_snapshot(save, time);
    snapshot.tags.add(DUMP.into());
    repo.checked(indexed.archive(&options, &file, snapshot, &[Path::new("/").join(DUMP)]))
}
