//! Delays a host's packets in user space, because not every kernel has netem.
//!
//! A *delay line* is a process that copies frames between two TAP devices in the hub. One device replaces the host's
//! port on the bridge, and tc(8) connects the other one to the host's veth pair. The host sees no change of its link.
//! A line stays until its host is powered off, so that changing the delay never loses the frames in flight.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::FileExt as _,
    },
    path::Path,
    process::Stdio,
    sync::mpsc::{Receiver, sync_channel},
    thread,
    time::{Duration, Instant},
};

use super::{
    Error, Lab, Result, State,
    namespaces::spawn_detached,
    network::{Network, run_with_input},
};
use crate::threads::in_parallel;

/// The cgroup of the process, a child of [`Network::equipment`].
const CGROUP: &str = "delay";
/// The file in a host's directory from which the line reads its delay: milliseconds, as a native `u32`.
const SETTING: &str = "delay";
/// How many frames can be in flight in each direction. Beyond that, the TAP device's queue fills and drops frames.
const MAX_FRAMES: usize = 20_000;
const MAX_FRAME_BYTES: usize = 1 << 16;

/// The bridge port of a host that has a delay line.
pub(super) fn port_name(host: &str) -> String {
    format!("{host}-port")
}

impl Lab {
    /// Delays the packets that a host sends and those that it receives by `millis` each; 0 removes the delay.
    ///
    /// # Errors
    /// Fails if there is no such host, or the kernel lacks TAP devices or tc's `mirred` action.
    pub fn set_delay(&self, host: &str, millis: u32) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        state.delay.remove(host);
        if millis > 0 {
            state.delay.insert(host.to_owned(), millis);
        }
        if self.host_state(&state, host)?.power {
            self.apply_delay(&state, host)?;
        }
        self.files.save(&state)
    }

    /// Gives a connected host the delay that it has in `state`.
    pub(super) fn apply_delay(&self, state: &State, host: &str) -> Result<()> {
        let millis = state.delay.get(host).copied().unwrap_or_default();
        let setting = self.dir(host).join(SETTING);
        // A running line reads this file for each frame, so the file must never be empty.
        let file = File::options().create(true).write(true).truncate(false).open(&setting);
        let written = file.and_then(|file| file.write_all_at(&millis.to_ne_bytes(), 0));
        written.map_err(Error::file("write", &setting))?;

        let network = self.network()?;
        if millis == 0 || network.has_device(&port_name(host)) {
            return Ok(());
        }
        let inserted = network.insert_delay_line(host, &state.covey_lab, &setting);
        if inserted.is_err() {
            network.equipment(host)?.existing_child(CGROUP).kill()?;
        }
        inserted.map_err(Error::context(format!("delay the packets of host `{host}`")))
    }
}

impl Network {
    fn insert_delay_line(&self, host: &str, covey_lab: &Path, setting: &Path) -> Result<()> {
        let wire = format!("{host}-wire");
        let port = port_name(host);
        // The devices exist only while the process has them open.
        let mut line = self.equipment(host)?.child(CGROUP)?.command(covey_lab);
        line.arg("delay-line").arg(setting).stderr(Stdio::null());
        line.stdin(self.hub.run_in_network(|| create_tap(&wire))?);
        line.stdout(self.hub.run_in_network(|| create_tap(&port))?);
        spawn_detached(&mut line)?;

        // The new path is complete before the old port leaves the bridge.
        self.ip(&format!(
            "link set {wire} txqueuelen {MAX_FRAMES} addrgenmode none up\n\
             link set {port} txqueuelen {MAX_FRAMES} master br0 addrgenmode none up\n"
        ))?;
        let redirects = [redirect(&wire, host), redirect(host, &wire)].concat();
        run_with_input(self.hub.command("tc", None)?.args(["-batch", "-"]), &redirects)?;
        self.ip(&format!("link set {host} nomaster\n"))
    }
}

/// The commands for tc(8) that send every frame that arrives on one device out of another one.
fn redirect(from: &str, to: &str) -> String {
    format!(
        "qdisc add dev {from} ingress\n\
         filter add dev {from} ingress protocol all u32 match u32 0 0 action mirred egress redirect dev {to}\n"
    )
}

/// Creates a TAP device in the calling thread's network namespace.
fn create_tap(name: &str) -> Result<File> {
    const TUN: &str = "/dev/net/tun";
    let device = File::options().read(true).write(true).open(TUN).map_err(Error::file("open", TUN))?;
    // SAFETY: `ifreq` is plain data, for which all zeros are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *place = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the descriptor is open, and TUNSETIFF accesses only the `ifreq`, which outlives the call.
    if unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } < 0 {
        return Err(Error::file("create the TAP device", name)(io::Error::last_os_error()));
    }
    Ok(device)
}

/// Runs a delay line between the TAP devices that are this process's stdin and stdout.
///
/// # Errors
/// Fails if the devices or the file `setting` cannot be read.
pub fn run_delay_line(setting: &Path) -> Result<()> {
    let run = || -> io::Result<()> {
        let setting = File::open(setting)?;
        let wire = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let port = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let directions = [Direction { from: &wire, to: &port }, Direction { from: &port, to: &wire }];
        in_parallel(directions, |direction| direction.carry(&setting))
    };
    run().map_err(Error::context("delay packets"))
}

struct Frame {
    due: Instant,
    bytes: Vec<u8>,
}

struct Direction<'a> {
    from: &'a File,
    to: &'a File,
}

impl Direction<'_> {
    fn carry(mut self, setting: &File) -> io::Result<()> {
        let (queue, frames) = sync_channel(MAX_FRAMES);
        let to = self.to.try_clone()?;
        thread::spawn(move || deliver(frames, to));
        let mut buffer = vec![0; MAX_FRAME_BYTES];
        loop {
            let length = self.from.read(&mut buffer)?;
            let mut millis = [0; size_of::<u32>()];
            setting.read_exact_at(&mut millis, 0)?;
            let due = Instant::now() + Duration::from_millis(u64::from(u32::from_ne_bytes(millis)));
            queue.send(Frame { due, bytes: buffer[..length].to_vec() }).map_err(io::Error::other)?;
        }
    }
}

fn deliver(frames: Receiver<Frame>, mut to: File) {
    for frame in frames {
        thread::sleep(frame.due.saturating_duration_since(Instant::now()));
        // A device that is down loses the frame, as a real link would.
        let _ = to.write_all(&frame.bytes);
    }
}
