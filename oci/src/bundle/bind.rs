//! Host files, directories and devices that are mounted into a container.

use std::path::PathBuf;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BindKind {
    /// A directory that outlives the run, owned by the container's ids. Created when it is missing, with the content
    /// of the image at the target.
    Volume,
    /// Like `Volume`, but read-only.
    VolumeReadOnly,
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
