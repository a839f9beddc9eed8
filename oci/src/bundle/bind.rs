//! What a container gets of the host.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A file, directory or device of the host in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// Its kind.
    pub kind: BindKind,
}

/// The kind of a [`Bind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BindKind {
    /// A directory that outlives the run, owned by the container's ids. Created when it is missing, with the content
    /// of the image at the target.
    Volume,
    /// The same, read-only.
    VolumeReadOnly,
    /// A volume of several containers. Every user may write to its top directory, whichever container creates it.
    Shared,
    /// A file or directory with all mounts below it, read-only, with the owners of the host. Its path must not lead
    /// through a symbolic link: one could be put there after the path was checked.
    Host,
    /// The same, writable. The container's ids are those of the host there, if the file system can map them.
    HostWritable,
    /// As `Host`, for what the agent has written or unpacked. Programs in it can be executed, whatever its file system allows.
    Files,
    /// A device. Its node is owned by the container's user.
    Device,
}
