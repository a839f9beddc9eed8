//! Creates network namespaces, keeps a pool of spare ones, and finds the namespaces of other processes.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use nix::sched::{CloneFlags, setns, unshare};
use parking_lot::Mutex;

use crate::{
    error::{Error, Feature},
    links,
    netlink::Socket,
};

/// A network namespace with only a loopback interface. It exists as long as this value or a process inside it
/// does. It is anonymous, so it cannot leak.
pub struct Namespace {
    pub(crate) fd: File,
    /// A netlink socket in the namespace.
    pub(crate) inside: Socket,
}

/// Sysctls that are more permissive than on the host. They are harmless, because the container has no
/// interface in the host's network. They are needed because the network namespace belongs to the host's user
/// namespace, where the root of a container with its own user namespace has no capabilities.
const SETTINGS: [(&str, &str); 2] = [
    ("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0"),
    // All groups may send pings.
    ("/proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
];

impl Namespace {
    /// Create a namespace.
    pub fn create() -> Result<Namespace, Error> {
        let made = ReturnGuard::new().and_then(|_home| enter());
        let mut made = made.map_err(Error::feature("make a network namespace", Feature::NAMESPACES))?;
        links::set_up(&mut made.inside, links::LOOPBACK)?;
        Ok(made)
    }

    /// Returns a path through which other host processes can open the namespace while this value exists.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), self.fd.as_raw_fd()))
    }

    /// Sets a sysctl in this namespace, such as `net.core.somaxconn`. Sysctls that are not namespaced are
    /// missing or read-only here.
    pub fn set(&self, name: &str, value: &str) -> io::Result<()> {
        let path = format!("/proc/sys/{}", name.replace('.', "/"));
        let write = || io::Write::write_all(&mut File::options().write(true).open(path)?, value.as_bytes());
        within(&self.fd, write)
    }
}

/// Call `act` in each other network namespace in which processes of this machine run.
pub(crate) fn within_others(act: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let inode = |path: &Path| fs::metadata(path).ok().map(|found| found.ino());
    let mut seen = BTreeSet::from([inode(Path::new(OWN_NAMESPACE))]);
    let processes = fs::read_dir("/proc")?.filter_map(|entry| Some(entry.ok()?.path().join("ns/net")));
    // Skip entries that cannot be opened. They are not processes, or the process has exited.
    let others = processes.filter(|path| seen.insert(inode(path)));
    others.filter_map(|path| File::open(path).ok()).try_for_each(|namespace| within(&namespace, &act))
}

/// Call `act` in a network namespace.
pub(crate) fn within(namespace: &File, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let _home = ReturnGuard::new()?;
    setns(namespace, CloneFlags::CLONE_NEWNET)?;
    act()
}

/// Returns the thread to its own network namespace when dropped. This is faster than a new thread for each namespace.
struct ReturnGuard(File);

impl ReturnGuard {
    fn new() -> io::Result<ReturnGuard> {
        let home = File::open(OWN_NAMESPACE)?;
        // Make sure that returning is permitted before leaving.
        setns(&home, CloneFlags::CLONE_NEWNET)?;
        Ok(ReturnGuard(home))
    }
}

impl Drop for ReturnGuard {
    fn drop(&mut self) {
        if setns(&self.0, CloneFlags::CLONE_NEWNET).is_err() {
            // This thread must not keep running in a container's network. After the abort, the agent is
            // restarted and picks up all running containers.
            std::process::abort();
        }
    }
}

/// The network namespace of the calling thread.
const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// Namespaces that were created in advance. Empty until the first start that needs one.
#[derive(Default)]
pub struct NamespacePool(Mutex<Vec<Namespace>>);

/// The number of spare namespaces. Each takes about 100 kB of kernel memory.
const POOL_SIZE: usize = 2;

impl NamespacePool {
    /// Take a namespace from the pool, or create one. Call [`NamespacePool::refill`] later.
    pub fn take(&self) -> Result<Namespace, Error> {
        let ready = self.0.lock().pop();
        ready.map_or_else(Namespace::create, Ok)
    }

    /// Create namespaces until the pool is full.
    pub fn refill(&self) -> Result<(), Error> {
        while self.0.lock().len() < POOL_SIZE {
            let made = Namespace::create()?;
            self.0.lock().push(made);
        }
        Ok(())
    }
}

fn enter() -> io::Result<Namespace> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    for (path, value) in SETTINGS {
        // Some sandboxes forbid this. The container then merely cannot use low ports or ping.
        if let Err(error) = fs::write(path, value) {
            tracing::debug!("cannot set {path} to {value} in a new network namespace: {error}");
        }
    }
    // Private networks are IPv4-only. The existing `::1` is not affected, and the setting is missing on a
    // kernel without IPv6.
    let _ = fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
    let fd = File::open(OWN_NAMESPACE)?;
    let inside = Socket::open(netlink_sys::protocols::NETLINK_ROUTE)?;
    Ok(Namespace { fd, inside })
}
