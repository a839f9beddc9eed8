//! The zone that the responder serves, and the file through which the agent provides it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, OpenOptions, Permissions},
    io::{self, BufWriter, Write},
    net::Ipv4Addr,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde::{Deserialize, Serialize};

use crate::sites::Sites;

/// The name of the file in the responder's directory. Its first line is a [`Header`], each other line a [`JobEntry`].
pub(crate) const ZONE_FILE: &str = "zone";
/// The temporary name of the zone file while it is being written.
const NEW_ZONE_FILE: &str = "zone.new";

/// The names of a cell, as a node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    /// The cell's name.
    pub cell: String,
    /// The domain of all cells, such as `covey.internal`. All names below it are answered here.
    pub suffix: String,
    /// Maps each allowed client to the owner whose jobs its short names, such as `db`, refer to.
    ///
    /// A task on the node's network is identified by the address that it queries (in 127.64.0.0/10), and a
    /// task on a private network by its source address.
    pub clients: BTreeMap<Ipv4Addr, String>,
    /// The clients whose queries are never forwarded. They get SERVFAIL for names outside the cell.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub internal: BTreeSet<Ipv4Addr>,
    /// The clients whose queries go to servers of their own instead of the host's. With an empty list, they go
    /// nowhere. The responder sends from the host's network, so list only servers that the client may reach.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    /// The stacks that have tasks on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stacks: Vec<Stack>,
    /// `None` if the cell has no proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<Sites>,
    /// These are not serialized with the other fields, because each has its own line in the file.
    #[serde(skip)]
    pub jobs: Vec<JobEntry>,
}

/// The names that are visible only to the tasks of one stack. They shadow all other names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    /// The addresses that identify the stack's tasks, as in [`Zone::clients`].
    pub clients: Vec<Ipv4Addr>,
    /// The aliases, keyed by their lowercase names.
    pub aliases: BTreeMap<String, Alias>,
    /// The stack's name, which begins the names of Compose's containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The full names of the clients' networks, such as `shop-default`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<String>,
}

impl Stack {
    /// Whether `label` names one of the clients' networks, as `shop_default` does.
    pub(crate) fn has_network(&self, label: &str) -> bool {
        self.networks.iter().any(|network| is_same_name(network, label))
    }

    /// Finds the job and the task index for the name of a Compose container, such as `shop-web-1`.
    ///
    /// Compose counts from 1, but `shop-web-1` is also the host name of task 1. So each number keeps its task, and
    /// the last number stands for task 0.
    pub(crate) fn container(&self, name: &str) -> Option<(&str, u32)> {
        let stack = self.name.as_deref()?;
        let (start, number) = name.rsplit_once(['-', '_'])?;
        let number: u32 = number.parse().ok()?;
        let (project, service) = start.split_at_checked(stack.len())?;
        let alias = self.aliases.get(service.strip_prefix(['-', '_'])?)?;
        let exists = is_same_name(project, stack) && (1..=alias.count).contains(&number);
        exists.then(|| (alias.job.as_str(), number % alias.count))
    }
}

/// Compares a name of covey's with one of Compose's, which may contain underscores.
fn is_same_name(one: &str, other: &str) -> bool {
    one.replace('_', "-") == other.replace('_', "-")
}

/// The target of an alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// A job of the stack's owner.
    pub job: String,
    /// The job's count.
    #[serde(default)]
    pub count: u32,
    /// Replaces the job's service address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Ipv4Addr>,
}

/// The names of a job.
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEntry {
    pub owner: String,
    pub name: String,
    /// The job's service address.
    pub address: Ipv4Addr,
    pub tasks: Vec<TaskEntry>,
    /// The ready tasks on live nodes.
    pub ready: Vec<ReadyTask>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
}

/// A task that may get requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadyTask {
    pub address: Ipv4Addr,
    /// The number of the job's version that the task runs.
    pub version: u64,
    /// The ports on which the task listens, by the port of the service address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<u16, u16>,
    /// Whether the proxy passes the task over, because others are much closer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_far: bool,
}

/// The share of the proxy's requests that one version gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Canary {
    pub version: u64,
    pub percent: u8,
}

/// Where a task of a job can be reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEntry {
    pub index: u32,
    /// Tasks on a node's network share their address.
    pub address: Ipv4Addr,
    /// The ports by name, if the task is ready. A task without ports has an address but no SRV record.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, u16>,
}

/// The first line of the file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header<Z> {
    /// A [`Zone`], or a reference to one.
    #[serde(flatten)]
    pub(crate) zone: Z,
    /// The number of lines that follow, which is used to detect a truncated file.
    pub(crate) jobs: usize,
}

impl Zone {
    /// Replaces the zone file in the responder's directory `dir`. The change takes effect with the next
    /// query.
    ///
    /// The whole file is rewritten and reread, so callers should batch frequent changes. It is not synced to
    /// disk, so the agent must write it again at startup.
    ///
    /// If the write fails, the old file is marked as outdated by making it read-only, which needs no free space. The
    /// responder then ignores [`JobEntry::ready`], because those addresses may pass to other jobs.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        self.replace(dir).inspect_err(|_| {
            // There may be no old file, and the caller needs the first error.
            let _ = fs::set_permissions(dir.join(ZONE_FILE), Permissions::from_mode(0o400));
        })
    }

    fn replace(&self, dir: &Path) -> io::Result<()> {
        let new = dir.join(NEW_ZONE_FILE);
        let path = dir.join(ZONE_FILE);
        // After an interrupted write, the responder may have this file open, so unlink it instead of
        // overwriting it. A FIFO is left in place, because a test uses one to block the write.
        if new.is_file() {
            fs::remove_file(&new)?;
        }
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        let mut file = BufWriter::new(file);
        write_line(&mut file, &Header { zone: self, jobs: self.jobs.len() })?;
        self.jobs.iter().try_for_each(|job| write_line(&mut file, job))?;
        file.into_inner().map_err(io::IntoInnerError::into_error)?;
        replace_file(&new, &path)
    }
}

/// Atomically moves `new` to `path`.
pub(crate) fn replace_file(new: &Path, path: &Path) -> io::Result<()> {
    // ext4 writes a file to disk at once when it is renamed over another (`auto_da_alloc`), and the caller
    // would wait for that.
    match renameat2(AT_FDCWD, new, AT_FDCWD, path, RenameFlags::RENAME_EXCHANGE) {
        Ok(()) => fs::remove_file(new),
        // `path` does not exist yet, or the file system cannot exchange files.
        Err(_) => fs::rename(new, path),
    }
}

fn write_line(file: &mut impl Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *file, line)?;
    file.write_all(b"\n")
}
