//! Lists and resets the connections of another process. It duplicates the process's descriptors, because not all
//! kernels are built with `SOCK_DESTROY`.

use std::{
    fs, io,
    net::{IpAddr, TcpStream},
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
    mut visit: impl FnMut(IpAddr, &TcpStream),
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
            visit(peer.ip().to_canonical(), &socket);
        }
    }
    Ok(())
}

/// Resets a connection. Unlike `shutdown`, this also discards the requests that the process has not read yet.
pub(super) fn reset(socket: &TcpStream) -> io::Result<()> {
    let nowhere = libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    let length = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: the address is valid for `length` bytes.
    done(unsafe { libc::connect(socket.as_raw_fd(), &nowhere, length) })
}
