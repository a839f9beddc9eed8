//! Opens the agent's own connections to tasks.

use std::{io, net::SocketAddr};

use nix::sys::socket::{setsockopt, sockopt};
use oci_network::CHECK_MARK;
use tokio::net::{TcpSocket, TcpStream};

/// Connects to a task without waking it or keeping it awake. The connection also reaches a task whose clients are
/// still waiting for it to become ready.
pub(super) async fn dial(to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A process that may not set a mark cannot write the rules that read it either.
    let _ = setsockopt(&socket, sockopt::Mark, &CHECK_MARK);
    socket.connect(to).await
}
