//! What the benchmarks ask of both covey and Nomad, so that both do the same work.

pub(crate) mod http;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use test_vms::lab::{Lab, Limits};
use test_vms::{Error, Result};

/// The size of each host. The memory leaves room for Nomad's two helper processes beside each task.
pub(crate) const HOST_LIMITS: Limits =
    Limits { cpu_milli: 2000, memory_bytes: 8 << 30, disk_bytes: 16 << 30 };
/// The only program that tasks run. It has the same path on this machine and in the tasks.
pub(crate) const BUSYBOX: &str = "/bin/busybox";
pub(crate) const TASK_MEMORY_MIB: u32 = 32;
/// The interval of a web server's check, and how long a new task must pass it before an update continues.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many tasks an update replaces at a time.
pub(crate) const UPDATE_PARALLELISM: usize = 2;

/// A cluster manager on the hosts of its own lab. Requests without a host go to `h1`.
pub(crate) trait System: Sync {
    /// The name, with the version for a peer.
    fn name(&self) -> &str;
    fn lab(&self) -> &Lab;
    /// The host of the Raft leader.
    fn leader(&self) -> Result<String>;
    /// Creates or updates a job through a host, and returns once the job is accepted.
    fn submit(&self, through: &str, job: &Job) -> Result<()>;
    /// Waits until the system reports that a batch job has succeeded, or that a service is deployed.
    fn wait_settled(&self, job: &Job) -> Result<()>;
    /// The addresses to which a client should now send requests for a [`Kind::Web`] job.
    fn endpoints(&self, job: &Job) -> Result<Vec<SocketAddr>>;
    /// Removes a job, and waits until its tasks have ended.
    fn remove(&self, job: &Job) -> Result<()>;
    /// Boots a host that has lost its power, and waits until the system could survive the next loss.
    fn revive(&mut self, host: &str) -> Result<()>;
}

/// What the tasks of a job do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// They exit.
    Batch,
    /// They listen on a port.
    Service,
    /// They serve a page, with a check and with service discovery. The first version is 0.
    Web { version: u32 },
}

/// A job in the terms that both systems share.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) tasks: usize,
    /// The CPU request of each task, in thousandths of a core.
    pub(crate) cpu_milli: u64,
    /// Where each task reports its start, if the job is timed.
    pub(crate) observer: Option<SocketAddr>,
}

impl Job {
    /// The arguments for [`BUSYBOX`]. `port` is the system's placeholder for the task's port.
    pub(crate) fn arguments(&self, port: &str) -> Vec<String> {
        let port = if self.kind == Kind::Batch { "none" } else { port };
        let mut arguments = vec!["sh".to_owned(), "/bin/task.sh".to_owned(), port.to_owned()];
        if let Some(observer) = self.observer {
            arguments.extend([observer.ip().to_string(), observer.port().to_string()]);
        }
        arguments
    }
}

/// Writes the root file system of the tasks.
pub(crate) fn write_root(root: &Path) -> Result<()> {
    let write = || {
        fs::create_dir_all(root.join("bin"))?;
        fs::create_dir_all(root.join("www"))?;
        fs::copy(BUSYBOX, root.join("bin/busybox"))?;
        fs::write(root.join("bin/task.sh"), include_str!("system/task.sh"))?;
        fs::write(root.join("www/index.html"), "hello\n")
    };
    write().map_err(Error::file("write the tasks' files to", root))
}

/// A port on a host's address.
pub(crate) fn address(lab: &Lab, host: &str, port: u16) -> Result<SocketAddr> {
    let found = lab.state()?.hosts.get(host).map(|known| SocketAddr::from((known.addr, port)));
    found.ok_or_else(|| Error::Missing(format!("the lab has no host `{host}`")))
}
