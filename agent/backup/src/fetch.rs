//! Reads a part of a backup as a stream of bytes, without writing to the local disk.

use std::{
    cmp::Reverse,
    io::{self, Cursor, Read, Write},
    path::{Path, PathBuf},
    slice,
};

use bytes::Bytes;
use rustic_core::{
    DataId, TreeId,
    repofile::{BlobType, Node},
};
use serde::{Deserialize, Serialize};
use tar::{Builder, EntryType, Header};

use crate::{
    Backup, Error, Fault, Result, nodes,
    repository::{Indexed, Repo, describe},
};

const MAX_LISTED: usize = 200;

/// The parameters for reading a part of a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Fetch {
    /// The id of the backup.
    pub backup: String,
    /// A path in the backup. Symbolic links are not followed.
    pub path: PathBuf,
    pub form: Form,
}

/// What a [`Fetch`] produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// A [`Listing`] as JSON.
    Listing,
    /// A tar archive with the path's last component as its top entry.
    Archive,
    /// The content of a single file.
    Content,
}

/// The largest entries of a directory, or a single file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Listing {
    pub files: Vec<ListedFile>,
    /// The number of smaller entries.
    pub omitted: u64,
}

/// An entry of a [`Listing`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedFile {
    /// The path in the backup.
    pub path: String,
    pub is_directory: bool,
    /// The size, including the content of a directory.
    pub bytes: u64,
    pub modified_ms: u64,
}

struct Reader<'a> {
    repo: &'a Repo,
    indexed: Indexed,
}

pub(crate) fn fetch(repo: &Repo, fetch: &Fetch, mut to: impl Write) -> Result<Backup> {
    let snapshot = repo.find(Some(fetch.backup.as_str()))?;
    let reader = Reader { repo, indexed: repo.indexed()? };
    let path = fetch.path.as_path();
    let unfit = |why: &str| Error::new(Fault::Path, format_args!("{path:?} {why}"));
    let written = match (fetch.form, reader.find(snapshot.tree, path)?) {
        (Form::Listing, node) => {
            let listing = reader.listing(snapshot.tree, path, node)?;
            serde_json::to_writer(&mut to, &listing).map_err(io::Error::from)
        }
        (_, None) => return Err(unfit("is not a file or a directory")),
        (Form::Archive, Some(node)) => reader.archive(&node, &mut to),
        (Form::Content, Some(node)) if node.is_file() => {
            io::copy(&mut reader.content(&node), &mut to).map(drop)
        }
        (Form::Content, Some(_)) => return Err(unfit("is not a regular file; fetch it into a directory")),
    };
    written.and_then(|()| to.flush()).map_err(|why| why.downcast::<Error>().unwrap_or_else(Error::local))?;
    Ok(describe(&snapshot))
}

fn modified_ms(node: &Node) -> u64 {
    node.meta.mtime.and_then(|time| u64::try_from(time.as_millisecond()).ok()).unwrap_or(0)
}

fn subtree(node: &Node) -> Option<TreeId> {
    node.subtree.filter(|_| node.is_dir())
}

impl Reader<'_> {
    /// Returns the node at `path`, or `None` if the path is empty.
    fn find(&self, root: TreeId, path: &Path) -> Result<Option<Node>> {
        let missing = || Error::new(Fault::Path, format_args!("the backup does not contain {path:?}"));
        let mut found: Option<Node> = None;
        for name in path {
            let tree = found.as_ref().map_or(Some(root), subtree).ok_or_else(missing)?;
            let nodes = self.repo.checked(self.indexed.get_tree(&tree))?.nodes;
            let node =
                nodes.into_iter().find(|node| node.name().as_encoded_bytes() == name.as_encoded_bytes());
            found = Some(node.ok_or_else(missing)?);
        }
        Ok(found)
    }

    /// Lists everything below a directory, with paths that are relative to it.
    fn below(&self, node: &Node) -> Result<Vec<(PathBuf, Node)>> {
        subtree(node).map_or(Ok(Vec::new()), |tree| nodes::list(self.repo, &self.indexed, tree))
    }

    fn listing(&self, root: TreeId, path: &Path, node: Option<Node>) -> Result<Listing> {
        let (dir, nodes) = match node.as_ref().map_or(Some(root), subtree) {
            Some(tree) => (path, self.repo.checked(self.indexed.get_tree(&tree))?.nodes),
            None => (path.parent().unwrap_or(path), Vec::from_iter(node)),
        };
        let mut files = Vec::new();
        for node in &nodes {
            let below = self.below(node)?;
            let all = below.iter().map(|(_, inner)| inner).chain([node]);
            files.push(ListedFile {
                path: dir.join(node.name()).to_string_lossy().into_owned(),
                is_directory: node.is_dir(),
                bytes: all.filter(|it| it.is_file()).map(|it| it.meta.size).fold(0, u64::saturating_add),
                modified_ms: modified_ms(node),
            });
        }
        files.sort_by_key(|file| Reverse(file.bytes));
        let omitted = files.len().saturating_sub(MAX_LISTED) as u64;
        files.truncate(MAX_LISTED);
        Ok(Listing { files, omitted })
    }

    fn archive(&self, top: &Node, to: impl Write) -> io::Result<()> {
        let name = PathBuf::from(top.name().to_os_string());
        let below = self.below(top).map_err(io::Error::other)?;
        let mut archive = Builder::new(to);
        self.append(&mut archive, &name, top)?;
        for (path, node) in &below {
            self.append(&mut archive, &name.join(path), node)?;
        }
        archive.finish()
    }

    fn append(&self, archive: &mut Builder<impl Write>, path: &Path, node: &Node) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_mode(nodes::mode(node));
        header.set_mtime(modified_ms(node) / 1000);
        header.set_size(0);
        if node.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            return archive.append_link(&mut header, path, node.node_type.to_link());
        }
        if !node.is_file() {
            // The client skips and counts all special files alike.
            header.set_entry_type(if node.is_dir() { EntryType::Directory } else { EntryType::Fifo });
            return archive.append_data(&mut header, path, io::empty());
        }
        header.set_entry_type(EntryType::Regular);
        header.set_size(self.size(node).map_err(io::Error::other)?);
        archive.append_data(&mut header, path, self.content(node))
    }

    /// The length of a file's content. The size in its metadata could be different.
    fn size(&self, node: &Node) -> Result<u64> {
        let mut size = 0;
        for blob in node.content.iter().flatten() {
            size += u64::from(self.repo.checked(self.indexed.get_index_entry(blob))?.data_length());
        }
        Ok(size)
    }

    fn content<'a>(&'a self, node: &'a Node) -> Content<'a> {
        let blobs = node.content.as_deref().unwrap_or_default().iter();
        Content { reader: self, blobs, current: Cursor::default() }
    }
}

/// Reads a file one blob at a time.
struct Content<'a> {
    reader: &'a Reader<'a>,
    blobs: slice::Iter<'a, DataId>,
    current: Cursor<Bytes>,
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Some(blob) = self.blobs.next() else { break };
            let data = self.reader.indexed.get_blob_cached(&(**blob).into(), BlobType::Data);
            self.current = Cursor::new(self.reader.repo.checked(data).map_err(io::Error::other)?);
        }
        self.current.read(buffer)
    }
}
