//! The TUN device. It exists, with its routes, as long as any process has a descriptor of it.

mod steering;

use std::{
    ffi::CStr,
    fs::{self, File},
    io, mem,
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
    thread,
};

use nix::{errno::Errno, libc, net::if_::if_nametoindex};
use tun_rs::{DeviceBuilder, SyncDevice};

/// The MTU of the device. It is fixed, because MTU discovery hangs where ICMP is dropped.
pub const MTU: u16 = 1280;
/// The values of the DSCP field that mark a *background* packet, which gives way to all others.
pub const BACKGROUND_DSCPS: [u8; 2] = [7, 11];
/// The number of queues for background packets. With a single queue, one flood or one slow peer would hold up all
/// preemptible tasks of the node.
const BACKGROUND_QUEUES: u32 = 8;

/// Creates the device and brings it up. Returns its first queue, which has the foreground packets.
pub(crate) fn create(name: &str) -> io::Result<OwnedFd> {
    // tun-rs would create a missing device file, which is for the machine's admin to decide.
    File::open("/dev/net/tun")?;
    // The kernel would add a queue to the existing device, and so divert packets from that device's owner.
    if if_nametoindex(name).is_ok() {
        return Err(Errno::EBUSY.into());
    }
    // Without the program, the mesh still works, but treats all packets alike.
    let steering = steering::load().ok();
    let device = builder(name).mtu(MTU).multi_queue(steering.is_some()).build_sync()?;
    if let Some(program) = &steering {
        steering::attach(&device, program)?;
    }
    // The file is missing if the kernel has no IPv6.
    let _ = fs::write(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"), "1");
    device.set_nonblocking(true)?;
    device.enabled(true)?;
    device.as_fd().try_clone_to_owned()
}

/// Checks that this machine can keep background packets apart from the others.
///
/// # Errors
/// The kernel refuses to load the eBPF program that does so.
pub fn check_steering() -> io::Result<()> {
    steering::load().map(drop)
}

/// Opens the queues for background packets, which exist until they are dropped. Returns none if the device was
/// created with a single queue.
pub(crate) fn open_background_queues(name: &str) -> io::Result<Vec<SyncDevice>> {
    let open = |_| -> io::Result<SyncDevice> {
        let queue = builder(name).multi_queue(true).build_sync()?;
        queue.set_nonblocking(true)?;
        Ok(queue)
    };
    match (0..BACKGROUND_QUEUES).map(open).collect::<io::Result<_>>() {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(Vec::new()),
        opened => opened,
    }
}

/// The name of the device, or `None` if it was deleted.
pub(crate) fn name(device: &OwnedFd) -> Option<String> {
    // SAFETY: zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    // SAFETY: the kernel writes one `ifreq`.
    if unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNGETIFF, &raw mut request) } != 0 {
        return None;
    }
    let bytes = request.ifr_name.map(|byte| byte.to_ne_bytes()[0]);
    Some(CStr::from_bytes_until_nul(&bytes).ok()?.to_string_lossy().into_owned())
}

/// Makes an inherited device usable with tun-rs.
///
/// tun-rs uses offloads only on devices that it has created itself. So it creates a temporary device with the same
/// options, whose descriptor is then replaced.
pub(crate) fn adopt(inherited: &OwnedFd) -> io::Result<SyncDevice> {
    let device = builder("cvtmp%d").build_sync()?;
    let temporary = device.as_fd().try_clone_to_owned()?;
    // SAFETY: the number stays open, and `device` remains its only owner.
    Errno::result(unsafe { libc::dup2(inherited.as_raw_fd(), device.as_raw_fd()) })?;
    // Removing a device blocks for tens of milliseconds. If no thread can be started, that happens here.
    let _ = thread::Builder::new().spawn(move || drop(temporary));
    Ok(device)
}

fn builder(name: &str) -> DeviceBuilder {
    DeviceBuilder::new().name(name).offload(true).inherit_enable_state()
}

/// The number of packets that the kernel has dropped because the device's queue was full.
pub(crate) fn dropped(device: &OwnedFd) -> Option<u64> {
    const TRANSMIT_DROP_COLUMN: usize = 11;
    let label = name(device)? + ":";
    // Unlike `/sys`, this file always describes the reader's network namespace.
    let table = fs::read_to_string("/proc/net/dev").ok()?;
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix(&label))?;
    row.split_ascii_whitespace().nth(TRANSMIT_DROP_COLUMN)?.parse().ok()
}
