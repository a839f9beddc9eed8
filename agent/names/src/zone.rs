//! What the responder knows, and the file with which the agent tells it.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, BufWriter, Write},
    net::Ipv4Addr,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use nix::fcntl::{RenameFlags, renameat2};
use serde::{Deserialize, Serialize};

/// The name of the file in the responder's directory. Its first line is a [`Header`], each other line a [`JobEntry`].
pub(crate) const ZONE_FILE: &str = "zone";
/// While it is written.
const NEW_ZONE_FILE: &str = "zone.new";

/// The names of a cell, as a node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Zone {
    /// The cell's name.
    pub cell: String,
    /// The domain of all cells, such as `covey.internal`. All names below it are answered here.
    pub suffix: String,
    /// Who may ask, and whose jobs it means by a name such as `db`: the owner by the address that was asked
    /// (in 127.64.0.0/10, for tasks on the node's network), or by the address of the one who asks (for private tasks).
    pub clients: BTreeMap<Ipv4Addr, String>,
    /// The stacks that have tasks on this node.
    pub stacks: Vec<Stack>,
    pub jobs: Vec<JobEntry>,
}

/// The names that only the tasks of one stack know. They hide all others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    /// Its tasks, as in [`Zone::clients`].
    pub clients: Vec<Ipv4Addr>,
    /// By alias, in lower case.
    pub aliases: BTreeMap<String, Alias>,
}

/// What an alias means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// A job of the stack's owner.
    pub job: String,
    /// Replaces the job's service address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
}

/// The names of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEntry {
    pub owner: String,
    pub name: String,
    /// The job's service address.
    pub address: Ipv4Addr,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskEntry>,
}

/// Where a task of a job can be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEntry {
    pub index: u32,
    /// The address of its node.
    pub node: Ipv4Addr,
    /// The node's ports by the names that the job gives them. Empty: the task has an address, but no SRV record.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, u16>,
}

/// The first line of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cell: String,
    pub(crate) suffix: String,
    pub(crate) clients: BTreeMap<Ipv4Addr, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) stacks: Vec<Stack>,
    /// The number of lines that follow: a file that was not written to its end is not used.
    pub(crate) jobs: usize,
}

impl Zone {
    /// Replace the zone file in the responder's directory `dir`. The responder uses it from its next answer on.
    ///
    /// The whole file is written, and read by the responder: collect frequent changes. Nothing is flushed to disk: write
    /// it anew when the agent starts.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let new = dir.join(NEW_ZONE_FILE);
        let path = dir.join(ZONE_FILE);
        // After an interrupted write this may be a zone that the responder has open. A pipe stays: a test blocks the write with one.
        if new.is_file() {
            fs::remove_file(&new)?;
        }
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        let mut file = BufWriter::new(file);
        let header = Header {
            cell: self.cell.clone(),
            suffix: self.suffix.clone(),
            clients: self.clients.clone(),
            stacks: self.stacks.clone(),
            jobs: self.jobs.len(),
        };
        write_line(&mut file, &header)?;
        self.jobs.iter().try_for_each(|job| write_line(&mut file, job))?;
        file.into_inner().map_err(io::IntoInnerError::into_error)?;
        // ext4 writes a file to disk at once when it is renamed over another (`auto_da_alloc`), and a task's start would wait for that.
        match renameat2(None, &new, None, &path, RenameFlags::RENAME_EXCHANGE) {
            Ok(()) => fs::remove_file(new),
            // It is the first zone, or the file system cannot exchange files.
            Err(_) => fs::rename(new, path),
        }
    }
}

fn write_line(file: &mut impl Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *file, line)?;
    file.write_all(b"\n")
}
