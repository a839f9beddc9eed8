//! Requests that open a stream into a task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::JobName;

/// Opens a stream of bytes into a task. The task's node answers, and then both sides send parts (`gossip::parts`).
#[serde_with::skip_serializing_none]
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttachCall {
    /// Runs a command in a running task. Needs the right to change its job. The task's node answers with a
    /// `documents::attach::ExecStarted`; then both sides send parts: see `gossip::parts`.
    Exec {
        job: JobName,
        index: u32,
        command: Vec<String>,
        /// Added to the task's environment.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        env: BTreeMap<String, String>,
        /// `USER[:GROUP]`. None: the task's user.
        user: Option<String>,
        /// None: the task's working directory.
        workdir: Option<String>,
        /// Use a terminal of this size instead of three pipes.
        terminal: Option<TerminalSize>,
    },
    /// Opens a connection to a port of a running task, by name or number: a `documents::attach::PortForwarded`,
    /// then parts.
    Forward {
        job: JobName,
        index: u32,
        port: String,
        /// Only find out whether the user may, and whether the task and its port exist.
        check: bool,
    },
    /// Copies a file or directory of a task as a tar archive: a `documents::attach::CopyStarted`, then parts. The source is
    /// the running container. If none runs, or with `previous`, it is the files that the last one left; then `over` is true.
    CopyOut { job: JobName, index: u32, path: String, previous: bool },
    /// Copies an archive into a task: its only entry to `path` (or below it, if that is a directory), or with `all`
    /// everything below the directory `path`. A `documents::attach::CopyStarted`, then parts.
    CopyIn { job: JobName, index: u32, path: String, all: bool },
}

impl AttachCall {
    /// The task into which it opens a stream: its job and index.
    pub fn task(&self) -> (&JobName, u32) {
        match self {
            AttachCall::Exec { job, index, .. }
            | AttachCall::Forward { job, index, .. }
            | AttachCall::CopyOut { job, index, .. }
            | AttachCall::CopyIn { job, index, .. } => (job, *index),
        }
    }
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}
