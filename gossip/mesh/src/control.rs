//! The agent's side: opens the port and the device, and starts, finds and replaces the parent process.

use std::{
    fs::{self, File},
    io,
    net::{SocketAddr, UdpSocket},
    os::{
        fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd},
        unix::process::CommandExt as _,
    },
    path::{self, Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use sys::helper::{self, Helper, LaunchError};

use crate::{
    descriptors::Descriptors,
    device,
    parent::SUBCOMMAND,
    peers::{PEERS_FILE, Peers, create_directory},
    port::Port,
    process,
    spare_cpu::NodeCpu,
    status::Status,
};

/// How long to wait for a port in use. A mesh that was just killed, or whose directory was just deleted, holds it
/// for another moment.
const BIND_TIMEOUT: Duration = Duration::from_millis(500);
const BIND_INTERVAL: Duration = Duration::from_millis(10);

/// Settings of a mesh.
#[derive(Debug, Clone)]
pub struct Settings {
    /// A covey binary.
    pub exe: PathBuf,
    /// The mesh's own directory, which is created if necessary. The processes exit when it is deleted or moved.
    pub dir: PathBuf,
    /// The cgroups that the processes move into, so that they are independent of the agent.
    pub cgroups: Vec<PathBuf>,
    pub cpu: NodeCpu,
    pub listen: SocketAddr,
    /// The name of the TUN device.
    pub device: String,
}

/// Why the mesh does not work. Each message is a clause that follows the node's name.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("has no /dev/net/tun")]
    NoTun,
    #[error("cannot create a device with /dev/net/tun: {0}")]
    Device(io::Error),
    #[error("cannot start its mesh process: {0}")]
    Start(io::Error),
    #[error("has a mesh process that fails: {0}")]
    Worker(String),
    #[error("cannot write the list of its mesh peers: {0}")]
    PeersFile(io::Error),
}

/// The agent's handle to the mesh. Dropping it leaves the processes running. Its methods may block briefly.
#[derive(Debug)]
pub struct Mesh {
    settings: Settings,
    port: Port,
    status: File,
    device: Option<OwnedFd>,
    /// The parent, if it runs the right binary with these descriptors.
    parent: Option<Helper>,
}

impl Mesh {
    /// Takes the port and the device from a running mesh, or opens the port. Creates no file and no process.
    ///
    /// # Errors
    /// The port cannot be opened.
    pub fn open(settings: Settings) -> io::Result<Mesh> {
        if let Some(parent) = process::find(&settings.dir) {
            match Descriptors::of(&parent) {
                Ok(descriptors) => return Mesh::adopt(settings, parent, descriptors),
                // A security module may forbid taking descriptors. The agent needs its port nevertheless.
                Err(_) => process::stop(&parent),
            }
        }
        let port = bind(settings.listen)?;
        Ok(Mesh { settings, port, status: Status::create_file()?, device: None, parent: None })
    }

    fn adopt(settings: Settings, parent: Helper, descriptors: Descriptors) -> io::Result<Mesh> {
        let Descriptors { port, status, device } = descriptors;
        let device = Some(device);
        if port.satisfies(settings.listen) {
            port.discard_stale_packets();
            let parent = helper::executes(parent.pid, &settings.exe).then_some(parent);
            return Ok(Mesh { settings, port, status, device, parent });
        }
        if port.agent.local_addr()?.port() == settings.listen.port() {
            // The old sockets may be in the way. A mistyped address must not stop the traffic, so check it first.
            let mut any_port = settings.listen;
            any_port.set_port(0);
            UdpSocket::bind(any_port)?;
            process::stop(&parent);
        }
        drop(port);
        Ok(Mesh { port: bind(settings.listen)?, settings, status, device, parent: None })
    }

    /// The non-blocking socket that receives all packets that are not the mesh's.
    pub fn agent_socket(&self) -> io::Result<UdpSocket> {
        self.port.agent.try_clone()
    }

    /// Creates the device unless it exists. Returns whether it is new, and therefore has no routes.
    pub fn ensure_device(&mut self) -> Result<bool, Problem> {
        if self.device.as_ref().and_then(device::name).is_some_and(|name| name == self.settings.device) {
            return Ok(false);
        }
        self.parent = None;
        self.device = None;
        let created = device::create(&self.settings.device).map_err(|error| match error.raw_os_error() {
            Some(libc::ENOENT | libc::ENODEV | libc::ENXIO) => Problem::NoTun,
            _ => Problem::Device(error),
        });
        self.device = Some(created?);
        Ok(true)
    }

    /// Starts the parent unless the right one is running. While one is being replaced, packets wait in the queues
    /// of the device and the socket. Call [`Mesh::ensure_device`] first.
    pub fn ensure_process(&mut self) -> Result<(), Problem> {
        if !self.parent.as_ref().is_some_and(Helper::is_running) {
            self.parent = None;
            let device = self.device.as_ref().ok_or(Problem::NoTun)?;
            self.parent = Some(self.start_parent(device).map_err(Problem::Start)?);
        }
        self.status().failure.map_or(Ok(()), |why| Err(Problem::Worker(why)))
    }

    fn start_parent(&self, device: &OwnedFd) -> io::Result<Helper> {
        let dir = path::absolute(&self.settings.dir)?;
        create_directory(&dir)?;
        if let Some(outdated) = process::find(&dir) {
            process::stop(&outdated);
        }
        Status { failure: None, ..self.status() }.write(&self.status);
        let Port { agent, mesh } = &self.port;
        let numbers = [agent.as_raw_fd(), mesh.as_raw_fd(), self.status.as_raw_fd(), device.as_raw_fd()];
        let mut command = helper::command(&self.settings.exe, SUBCOMMAND);
        command.arg(&dir).arg(serde_json::to_string(&numbers)?);
        command.arg(serde_json::to_string(&self.settings.cpu)?).args(&self.settings.cgroups);
        // SAFETY: `fcntl` may be called between fork and exec.
        unsafe { command.pre_exec(move || numbers.into_iter().try_for_each(keep_open_on_exec)) };
        helper::launch(&mut command)?;
        process::find(&dir).ok_or_else(|| LaunchError::Exited.into())
    }

    /// Writes the peers file, which a running mesh reads at once.
    pub fn set_peers(&self, peers: &Peers) -> Result<(), Problem> {
        peers.write(&self.settings.dir).map_err(Problem::PeersFile)
    }

    /// Whether the peers file exists.
    pub fn has_peers(&self) -> bool {
        self.settings.dir.join(PEERS_FILE).exists()
    }

    /// The pid of the parent.
    pub fn pid(&self) -> Option<i32> {
        self.parent.as_ref().map(|parent| parent.pid)
    }

    /// A descriptor that becomes readable when the parent exits.
    pub fn exit_descriptor(&self) -> Option<OwnedFd> {
        self.parent.as_ref()?.pidfd.try_clone().ok()
    }

    /// The worker's latest status, which is at most a second old.
    pub fn status(&self) -> Status {
        Status::read(&self.status)
    }
}

/// The UDP address that the running mesh of this directory keeps open.
pub fn held_address(dir: &Path) -> Option<SocketAddr> {
    Descriptors::of(&process::find(dir)?).ok()?.port.agent.local_addr().ok()
}

/// Ends the processes of a directory and deletes it. The device disappears once no [`Mesh`] holds it either.
pub fn stop(dir: &Path) {
    if let Some(parent) = process::find(dir) {
        process::stop(&parent);
    }
    // The directory may not exist, and the next agent overwrites whatever is left.
    let _ = fs::remove_dir_all(dir);
}

fn bind(listen: SocketAddr) -> io::Result<Port> {
    let deadline = Instant::now() + BIND_TIMEOUT;
    loop {
        match Port::bind(listen) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                thread::sleep(BIND_INTERVAL);
            }
            bound => return bound,
        }
    }
}

/// Clears the close-on-exec flag of a descriptor that is open.
fn keep_open_on_exec(number: RawFd) -> io::Result<()> {
    // SAFETY: the caller keeps the descriptor open.
    fcntl(unsafe { BorrowedFd::borrow_raw(number) }, FcntlArg::F_SETFD(FdFlag::empty()))?;
    Ok(())
}
