//! Converts between files and the nodes of restic's trees. Trees read from a repository are untrusted.

use std::{
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use rustic_core::{
    TreeId,
    jiff::Timestamp,
    repofile::{Metadata, Node, NodeType},
};
use serde_json::json;

use crate::{
    Error, Result,
    repository::{Indexed, Repo},
    scan::{Bounds, Entry, Kind, Time},
};

/// The setuid, setgid and sticky bits, as (Linux, Go) pairs. restic stores modes in Go's format.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// Converts a file time. Returns `None` if it is out of range (more than 9,000 years away).
pub(crate) fn timestamp(time: Time) -> Option<Timestamp> {
    Timestamp::new(time.seconds, time.nanoseconds.try_into().ok()?).ok()
}

/// Returns the permissions of a node as Linux mode bits.
pub(crate) fn mode(node: &Node) -> u32 {
    let mode = node.meta.mode.unwrap_or(0o700);
    SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).fold(mode & 0o777, |all, (bit, _)| all | bit)
}

/// Builds the restic node for an entry, without its content.
pub(crate) fn from_entry(entry: &Entry) -> Node {
    let (kind, type_bit) = match &entry.kind {
        Kind::Directory => (NodeType::Dir, 1 << 31),
        Kind::File => (NodeType::File, 0),
        Kind::Link(target) => (NodeType::from_link(target), 1 << 27),
        Kind::Pipe => (NodeType::Fifo, 1 << 25),
    };
    let special = SPECIAL_BITS.iter().filter(|(bit, _)| entry.mode & bit != 0);
    let mut meta = Metadata {
        mode: Some(special.fold(entry.mode & 0o777 | type_bit, |all, (_, go)| all | go)),
        mtime: timestamp(entry.stamp.mtime),
        atime: timestamp(entry.stamp.mtime),
        ctime: timestamp(entry.stamp.ctime),
        uid: Some(entry.owner.0),
        gid: Some(entry.owner.1),
        device_id: entry.id.device,
        inode: entry.id.inode,
        size: entry.stamp.size,
        links: if entry.kind == Kind::Directory { 0 } else { entry.links },
        ..Metadata::default()
    };
    for (name, value) in &entry.attributes {
        // rustic does not export the attribute type, so construct it by deserializing.
        meta.extended_attributes.extend(serde_json::from_value(json!({"name": name, "value": null})).ok());
        meta.extended_attributes.last_mut().into_iter().for_each(|new| new.value = Some(value.clone()));
    }
    Node::new_node(entry.path.file_name().unwrap_or_default(), kind, meta)
}

/// Lists all nodes below a tree with their paths, each directory before its content. Rejects paths that
/// escape the tree.
pub(crate) fn list(repo: &Repo, indexed: &Indexed, tree: TreeId) -> Result<Vec<(PathBuf, Node)>> {
    let mut all = Vec::new();
    let mut bounds = Bounds::default();
    let mut trees = vec![(PathBuf::new(), tree)];
    while let Some((dir, tree)) = trees.pop() {
        for node in repo.checked(indexed.get_tree(&tree))?.nodes {
            let path = child(&dir, &node, &mut bounds);
            let path =
                path.map_err(|why| Error::local(format_args!("the backup is damaged in {dir:?}: {why}")))?;
            trees.extend(node.subtree.filter(|_| node.is_dir()).map(|tree| (path.clone(), tree)));
            all.push((path, node));
        }
    }
    Ok(all)
}

fn child(dir: &Path, node: &Node, bounds: &mut Bounds) -> io::Result<PathBuf> {
    let name = node.name();
    let bytes = name.as_bytes();
    if matches!(bytes, b"" | b"." | b"..") || bytes.contains(&b'/') {
        return Err(io::Error::other("a file name escapes its directory"));
    }
    let target = if node.is_symlink() { node.node_type.to_link().as_os_str().len() } else { 0 };
    let attributes =
        node.meta.extended_attributes.iter().map(|it| it.name.len() + it.value.as_ref().map_or(0, Vec::len));
    // Count one byte for each 1 MiB blob.
    let more = target + attributes.sum::<usize>() + node.content.as_ref().map_or(0, Vec::len);
    let path = dir.join(&name);
    bounds.add(&path, more).map(|()| path)
}
