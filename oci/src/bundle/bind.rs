//! Host files, directories and devices that are mounted into a container.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

/// A host file, directory or device that is mounted into a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// How the source is mounted.
    pub kind: BindKind,
}

/// The kind of a [`Bind`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BindKind {
    /// A directory that outlives the run, owned by the container's ids. Created when it is missing, with the content
    /// of the image at the target.
    Volume,
    /// Like `Volume`, but read-only.
    VolumeReadOnly,
    /// A file or directory in a `Volume`. A missing volume starts empty, and a missing directory is created.
    VolumePart {
        /// The path in the volume. Symbolic links cannot lead out of the volume.
        subpath: PathBuf,
        /// Whether the mount is read-only.
        read_only: bool,
    },
    /// An NFS share. The source is `SERVER:/PATH`.
    Nfs(NfsMount),
    /// A volume shared by several containers. Its top directory is world-writable, no matter which container
    /// creates it.
    Shared,
    /// A read-only, recursive mount of a host file or directory that keeps the host's ownership. The path
    /// must not contain symbolic links, because one could be planted after the path was checked.
    Host,
    /// Like `Host`, but writable. If the file system supports id mapping, the container's ids equal the
    /// host's ids on this mount.
    HostWritable,
    /// Like `Host`, but for files that the agent has written or unpacked. They can be executed even if their
    /// file system is mounted `noexec`.
    Files,
    /// A device. Its node is owned by the container's user.
    Device,
}

/// How an NFS share is mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NfsMount {
    /// The server's address, because the kernel does not resolve names.
    pub server: SocketAddr,
    /// Mount options, each `NAME` or `NAME=VALUE`.
    pub options: Vec<String>,
    /// Whether the mount is read-only.
    pub read_only: bool,
}
