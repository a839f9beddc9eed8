//! First and last documents of `covey exec`, `cp` and `port-forward`.

use model::ids::Generation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sent when the command of `covey exec` has started.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecStarted {
    /// The name of the task's node.
    pub node: String,
    /// The process id on the host.
    pub pid: i32,
    pub generation: Generation,
}

/// Sent when the command of `covey exec` has exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExecEnded {
    pub code: Option<i32>,
    pub signal: Option<i32>,
}

/// Sent when `covey task port-forward` has established its connection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortForwarded {
    /// The name of the task's node.
    pub node: String,
    /// The port number in the task's network.
    pub port: u16,
}

/// Sent before the archive of `covey task cp`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyStarted {
    /// The name of the task's node.
    pub node: String,
    pub generation: Generation,
    /// Whether the files were retained from a run that has ended.
    pub over: bool,
}

/// Sent when `covey task cp` has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Copied {
    /// The number of files and links, not counting directories.
    pub files: u64,
    /// The total size of the copied files.
    pub bytes: u64,
    /// The number of sockets, pipes and devices, which are not copied.
    pub skipped: u64,
}
