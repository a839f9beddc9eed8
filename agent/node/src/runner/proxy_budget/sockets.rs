//! Lists and resets the connections of another process. It duplicates the process's descriptors, because not all
//! kernels are built with `SOCK_DESTROY`.

use std::{
    fs, io,
    net::{SocketAddr, TcpStream},
    os::fd::AsRawFd as _,
};

use sys::{
    os::{done, tolerate},
    pidfd,
};

/// Calls `visit` with the peer and the socket of each connection that the process has accepted on one of `ports`.
/// A process that has ended has no connections.
pub(super) fn visit_connections(
    pid: i32,
    ports: &[u16],
    mut visit: impl FnMut(SocketAddr, &TcpStream),
) -> io::Result<()> {
    let Some(process) = tolerate(libc::ESRCH, pidfd::open(pid))? else { return Ok(()) };
    let Some(entries) = tolerate(libc::ENOENT, fs::read_dir(format!("/proc/{pid}/fd")))? else {
        return Ok(());
    };
    for entry in entries.map_while(Result::ok) {
        let Ok(number) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        let socket = match pidfd::duplicate(&process, number) {
            Ok(descriptor) => TcpStream::from(descriptor),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EBADF | libc::ESRCH)) => continue,
            Err(error) => return Err(error),
        };
        // A file has no local address, and a listener has no peer.
        if socket.local_addr().is_ok_and(|local| ports.contains(&local.port()))
            && let Ok(peer) = socket.peer_addr()
        {
            visit(SocketAddr::new(peer.ip().to_canonical(), peer.port()), &socket);
        }
    }
    Ok(())
}

/// Returns the time since a connection last carried data in either direction.
pub(super) fn silent_ms(socket: &TcpStream) -> io::Result<u32> {
    // SAFETY: the structure consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    let buffer = (&raw mut info).cast();
    // SAFETY: the buffer is valid for `length` bytes.
    done(unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut length)
    })?;
    Ok(info.tcpi_last_data_recv.min(info.tcpi_last_data_sent))
}

/// Resets a connection. Unlike `shutdown`, this also discards the requests that the process has not read yet.
pub(super) fn reset(socket: &TcpStream) -> io::Result<()> {
    let nowhere = libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    let length = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: the address is valid for `length` bytes.
    done(unsafe { libc::connect(socket.as_raw_fd(), &nowhere, length) })
}
