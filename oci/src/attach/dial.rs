//! TCP connections to a port inside a container, in whatever network namespace it is.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sched::{CloneFlags, setns};
use sys::os::is_same_file;

use crate::bundle::Process;

/// Connection timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to a TCP port in the network namespace of `init`, a container's first process. Tries the loopback
/// addresses first, and then all other addresses if the container has its own network. This call blocks.
///
/// # Errors
/// Fails with `NotFound` if the process has exited, and otherwise with the error for the first address.
pub fn dial(init: &Process, port: u16) -> io::Result<TcpStream> {
    let there = File::open(format!("/proc/{}/ns/net", init.pid))?;
    if !init.exists() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let ours = fs::metadata("/proc/thread-self/ns/net")?;
    if is_same_file(&ours, &there.metadata()?) {
        return connect(loopbacks(), port);
    }
    // Only this thread enters the network namespace; the socket stays in it.
    let connecting = std::thread::Builder::new().name("dial".into()).spawn(move || {
        setns(&there, CloneFlags::CLONE_NEWNET)?;
        let others = getifaddrs()?.filter_map(|interface| address(&interface)).filter(|ip| !ip.is_loopback());
        connect(loopbacks().chain(others), port)
    })?;
    connecting.join().unwrap_or_else(|_| Err(io::Error::other("the connecting thread panicked")))
}

fn loopbacks() -> impl Iterator<Item = IpAddr> {
    [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].into_iter()
}

fn address(interface: &nix::ifaddrs::InterfaceAddress) -> Option<IpAddr> {
    let address = interface.address.as_ref()?;
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    // Link-local addresses would need the interface too.
    let v6 = address.as_sockaddr_in6().map(|v6| v6.ip()).filter(|ip| !ip.is_unicast_link_local());
    v4.or(v6.map(IpAddr::V6))
}

fn connect(addresses: impl Iterator<Item = IpAddr>, port: u16) -> io::Result<TcpStream> {
    let mut refused = None;
    for ip in addresses {
        match TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => _ = refused.get_or_insert(error),
        }
    }
    Err(refused.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
}
