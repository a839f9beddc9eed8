//! Restores a backup into an empty directory.
//!
//! A backup cannot write outside of that directory: names are validated, and each entry is created
//! exclusively, inside a directory that the restore itself created. Device files are skipped.

use std::{
    collections::HashMap,
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown, symlink},
    },
    path::{Path, PathBuf},
};

use nix::{
    fcntl::AT_FDCWD,
    sys::{
        stat::{Mode, UtimensatFlags, utimensat},
        time::TimeSpec,
    },
    unistd::{mkfifo, syncfs},
};
use rustic_core::{
    DataId,
    repofile::{BlobType, Node, NodeType},
};
use sys::pace;

use crate::{
    Backup, Error, Restore, Result, nodes, parallel,
    repository::{Indexed, Repo, describe},
    scan::Attributes,
    space,
    stage::{PAGE_BYTES, start_writeback, write_differences},
};

/// The number of restore threads. Most of them are waiting for the store at any time.
const THREADS: usize = 8;
/// A direct write waits for the disk, so smaller pieces go through the page cache.
const MIN_DIRECT_BYTES: usize = 512 << 10;
/// A virtual disk may cache all writes until a flush, so one thread flushes a large file at this interval
/// while the others keep writing.
const FLUSH_INTERVAL_BYTES: u64 = 64 << 20;

/// A part of a file.
struct Piece<'a> {
    path: &'a Path,
    offset: u64,
    blob: DataId,
}

struct Writer<'a> {
    repo: &'a Repo,
    indexed: &'a Indexed,
    into: &'a Path,
    /// The first restored path of each hard-linked file, keyed by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
    pieces: Vec<Piece<'a>>,
}

pub(crate) fn restore(repo: &Repo, restore: &Restore) -> Result<Backup> {
    let snapshot = repo.find(restore.backup.as_deref())?;
    let indexed = repo.indexed()?;
    let into = &*restore.into;
    let nodes = nodes::list(repo, &indexed, snapshot.tree)?;
    let is_misplaced = |(path, node): &&(PathBuf, Node)| {
        path.components().count() == 1 && (!node.is_dir() || path.as_os_str().as_bytes().starts_with(b"."))
    };
    if let Some((path, _)) = nodes.iter().find(is_misplaced) {
        return Err(Error::local(format_args!("the backup is damaged: {path:?} is not a volume")));
    }
    let mut writer = Writer { repo, indexed: &indexed, into, linked: HashMap::new(), pieces: Vec::new() };
    let mut created = Vec::new();
    for (path, node) in &nodes {
        created.extend(writer.create(path, node)?.then_some((path, node)));
    }
    parallel::map(&writer.pieces, THREADS, |piece| writer.write(piece))?;
    // Handle directories after their content, so that they keep their timestamps and their default ACLs are
    // not inherited.
    for (path, node) in created.into_iter().rev() {
        restore_metadata(&into.join(path), node).map_err(Error::file("restore", path))?;
    }
    File::open(into).and_then(|dir| Ok(syncfs(&dir)?)).map_err(Error::file("flush", into))?;
    Ok(describe(&snapshot))
}

impl<'a> Writer<'a> {
    /// Creates an entry, without writing any file data. Returns false if the entry is skipped or is a hard
    /// link to an earlier file.
    fn create(&mut self, path: &'a Path, node: &Node) -> Result<bool> {
        let to = self.into.join(path);
        let failed = Error::file("restore", path);
        let id = (node.meta.device_id, node.meta.inode);
        let created = match &node.node_type {
            NodeType::File if node.meta.links > 1 && self.linked.contains_key(&id) => {
                return fs::hard_link(&self.linked[&id], &to).map(|()| false).map_err(failed);
            }
            NodeType::File => {
                self.linked.extend((node.meta.links > 1).then(|| (id, to.clone())));
                return self.create_file(path, node).map(|()| true);
            }
            NodeType::Dir => DirBuilder::new().mode(0o700).create(&to),
            NodeType::Symlink { .. } => symlink(node.node_type.to_link(), &to),
            NodeType::Fifo => mkfifo(&to, Mode::S_IRUSR).map_err(Into::into),
            NodeType::Dev { .. } | NodeType::Chardev { .. } | NodeType::Socket => return Ok(false),
        };
        created.map(|()| true).map_err(failed)
    }

    fn create_file(&mut self, path: &'a Path, node: &Node) -> Result<()> {
        let to = self.into.join(path);
        let (blobs, size) = self.blobs(node)?;
        let file = File::options().write(true).create_new(true).mode(0o600).open(to);
        file.and_then(|file| file.set_len(size)).map_err(Error::file("restore", path))?;
        self.pieces.extend(blobs.into_iter().map(|(offset, blob)| Piece { path, offset, blob }));
        Ok(())
    }

    /// The blobs of a file with their offsets, and its size.
    fn blobs(&self, node: &Node) -> Result<(Vec<(u64, DataId)>, u64)> {
        let mut blobs = Vec::new();
        let mut size = 0;
        for blob in node.content.iter().flatten() {
            blobs.push((size, *blob));
            size += u64::from(self.repo.checked(self.indexed.get_index_entry(blob))?.data_length());
        }
        Ok((blobs, size))
    }

    fn write(&self, piece: &Piece<'_>) -> Result<()> {
        let data = self.repo.checked(self.indexed.get_blob_cached(&(*piece.blob).into(), BlobType::Data))?;
        space::check(self.into, data.len() as u64)?;
        let write = || {
            let path = self.into.join(piece.path);
            if write_directly(&path, piece.offset, &data) {
                let is_due = (piece.offset + data.len() as u64).is_multiple_of(FLUSH_INTERVAL_BYTES);
                return if is_due { File::open(path)?.sync_data() } else { Ok(()) };
            }
            let file = File::options().write(true).open(path)?;
            write_differences(&file, piece.offset, &data, &vec![0; data.len()])?;
            start_writeback(&file, piece.offset, data.len());
            pace::await_writeback(&file, data.len())
        };
        pace::step(write).map_err(Error::file("restore", piece.path))
    }
}

/// Writes a large piece without holes using direct I/O. Filling the page cache is slower than the disk, makes
/// the threads contend for the file's lock, and evicts the cached data of running tasks.
///
/// Returns false if the piece or the file system is unsuitable, or on an error. The caller then falls back to
/// a buffered write, which reports any error.
fn write_directly(path: &Path, offset: u64, data: &[u8]) -> bool {
    let is_aligned = offset.is_multiple_of(PAGE_BYTES as u64) && data.len().is_multiple_of(PAGE_BYTES);
    if !is_aligned
        || data.len() < MIN_DIRECT_BYTES
        || data.chunks(PAGE_BYTES).any(|page| page == [0; PAGE_BYTES])
    {
        return false;
    }
    let mut aligned = Vec::<u8>::with_capacity(data.len() + PAGE_BYTES);
    let start = aligned.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
    aligned.resize(start, 0);
    aligned.extend_from_slice(data);
    let file = File::options().write(true).custom_flags(libc::O_DIRECT).open(path);
    file.and_then(|file| file.write_all_at(&aligned[start..], offset)).is_ok()
}

/// Restores the metadata of an entry. The owner is set first, because changing it clears the setuid bit.
fn restore_metadata(path: &Path, node: &Node) -> io::Result<()> {
    lchown(path, node.meta.uid, node.meta.gid)?;
    if !node.is_symlink() {
        for attribute in
            node.meta.extended_attributes.iter().filter(|it| Attributes::OfBackup.keeps(&it.name))
        {
            xattr::set(path, &attribute.name, attribute.value.as_deref().unwrap_or_default())?;
        }
        fs::set_permissions(path, Permissions::from_mode(nodes::mode(node)))?;
    }
    let Some(nanoseconds) = node.meta.mtime.map(|time| time.as_nanosecond()) else { return Ok(()) };
    let time = TimeSpec::new(
        nanoseconds.div_euclid(1_000_000_000) as i64,
        nanoseconds.rem_euclid(1_000_000_000) as i64,
    );
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}
