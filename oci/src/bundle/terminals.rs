//! Finds out whether a run's pseudoterminals outlive it.
//!
//! Each container has a devpts instance with a limit of its own. The instance lives for as long as any descriptor
//! refers to it, and a container can pass descriptors to another one. So the shim sends the instance to the agent
//! before the program starts, and inotify tells the agent when the kernel has destroyed it.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::net::UnixDatagram,
    },
};

use nix::sys::{
    inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor},
    statfs::{DEVPTS_SUPER_MAGIC, fstatfs},
};
use sys::os::fd_path;

use super::Bundle;
use crate::packet;

/// The socket in the bundle on which the agent receives the instance.
const SOCKET: &str = "terminals.sock";

/// The bundle's own path may be too long for a socket address.
fn socket_path(bundle_dir: &File) -> String {
    format!("{}/{SOCKET}", fd_path(bundle_dir))
}

/// Holds a run's devpts instance from its start until [`EndedTerminals::add`].
#[derive(Debug)]
pub struct RunTerminals {
    socket: UnixDatagram,
    /// `None` until it has been received.
    instance: Option<OwnedFd>,
}

impl RunTerminals {
    /// Asks for the instance of a run whose shim has not been started yet.
    pub fn request(bundle: &Bundle) -> io::Result<RunTerminals> {
        let dir = File::open(bundle.dir())?;
        let socket = UnixDatagram::bind(socket_path(&dir))?;
        socket.set_nonblocking(true)?;
        Ok(RunTerminals { socket, instance: None })
    }

    /// Receives the instance if the shim has sent it. Call this soon after the start, because the kernel limits how
    /// many descriptors of a user may wait in sockets.
    pub fn receive(&mut self) -> io::Result<()> {
        if self.instance.is_none() {
            self.instance = match packet::receive(&self.socket, &mut [0]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
                received => received?.and_then(|(_, mut descriptors)| descriptors.pop()),
            };
        }
        Ok(())
    }
}

/// Sends the directory that `open` returns to the agent, if the agent has asked for the run's instance.
pub(crate) fn send(bundle: &Bundle, open: impl FnOnce() -> io::Result<OwnedFd>) -> io::Result<()> {
    if !bundle.dir().join(SOCKET).try_exists()? {
        return Ok(());
    }
    let instance = open()?;
    // Links in the image could lead the path somewhere else.
    if fstatfs(&instance)?.filesystem_type() != DEVPTS_SUPER_MAGIC {
        return Err(io::Error::other("another mount covers it"));
    }
    let dir = File::open(bundle.dir())?;
    let socket = UnixDatagram::unbound()?;
    let connected = socket.connect(socket_path(&dir));
    match connected.and_then(|()| packet::send(&OwnedFd::from(socket), b"t", &[instance.as_raw_fd()])) {
        // A start does not depend on the agent staying alive.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
        sent => sent,
    }
}

/// The devpts instances of ended runs that still exist.
#[derive(Debug)]
pub struct EndedTerminals {
    inotify: Inotify,
    owners: BTreeMap<WatchDescriptor, String>,
}

impl EndedTerminals {
    /// Takes one of the user's inotify instances.
    pub fn new() -> io::Result<EndedTerminals> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        Ok(EndedTerminals { inotify, owners: BTreeMap::new() })
    }

    /// Lets go of an ended run's instance, and counts it for `owner` until it is destroyed.
    pub fn add(&mut self, owner: &str, mut run: RunTerminals) -> io::Result<()> {
        run.receive()?;
        // A start may have failed before the instance was mounted.
        if let Some(instance) = run.instance {
            // A watch does not keep the instance alive.
            let watch = self.inotify.add_watch(fd_path(&instance).as_str(), AddWatchFlags::IN_DELETE_SELF)?;
            self.owners.insert(watch, owner.to_owned());
        }
        self.forget_destroyed();
        Ok(())
    }

    /// Returns how many of the owner's instances still exist.
    pub fn count(&mut self, owner: &str) -> usize {
        self.forget_destroyed();
        self.owners.values().filter(|other| other.as_str() == owner).count()
    }

    fn forget_destroyed(&mut self) {
        while let Ok(events) = self.inotify.read_events() {
            for event in events.iter().filter(|event| event.mask.contains(AddWatchFlags::IN_IGNORED)) {
                self.owners.remove(&event.wd);
            }
        }
    }
}
