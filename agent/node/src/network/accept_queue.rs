//! The accept queue: connections that the kernel has answered but the program has not accepted yet. They
//! are lost when the program stops listening.

use std::time::Duration;

use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::socket_table::{self, ESTABLISHED, LISTENING, SYN_RECEIVED, Socket};

/// How long to wait for the queue to drain. A program with a low CPU limit accepts slowly, but it must not
/// delay a stop indefinitely.
const TIMEOUT: Duration = Duration::from_millis(800);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Finding no connection takes a pass over the kernel's whole table.
const CONNECTIONS_INTERVAL: Duration = Duration::from_millis(100);

/// The queues of a task's ports.
#[derive(Debug, Clone)]
pub struct AcceptQueue {
    /// A process of the task, or `None` if the task has exited.
    pub pid: Option<i32>,
    /// The port numbers inside the container. Empty stands for all ports.
    pub ports: Vec<u16>,
}

impl AcceptQueue {
    /// Waits until no handshake is under way and the queues are empty, for at most `TIMEOUT`.
    pub async fn drained(&self) {
        let end = Instant::now() + TIMEOUT;
        // A client counts as connected before its last packet of the handshake arrives and puts it into the queue.
        self.await_none(SYN_RECEIVED, end).await;
        while self.length() > 0 && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the ports have no open connections, for at most `limit` (PROTOCOL kept-connections).
    pub async fn await_no_connections(&self, limit: Duration) {
        self.await_none(ESTABLISHED, Instant::now() + limit).await;
    }

    /// Waits until no connection to the ports is in this TCP state, or until `end`.
    async fn await_none(&self, state: u8, end: Instant) {
        while self.has_connections(state).await && Instant::now() < end {
            sleep(CONNECTIONS_INTERVAL).await;
        }
    }

    /// Returns the number of queued connections, or 0 if the process has exited.
    fn length(&self) -> u64 {
        let listeners = self.tables().flat_map(|table| table.take_while(|socket| socket.state == LISTENING));
        listeners.filter(|socket| self.has_port(socket)).map(|socket| socket.queued).sum()
    }

    async fn has_connections(&self, state: u8) -> bool {
        let queue = self.clone();
        let search = move || {
            let mut sockets = queue.tables().flatten();
            sockets.any(|socket| socket.state == state && queue.has_port(&socket))
        };
        spawn_blocking(search).await.unwrap_or(false)
    }

    fn has_port(&self, socket: &Socket) -> bool {
        self.ports.is_empty() || self.ports.contains(&socket.port)
    }

    /// The TCP sockets of the task's network, for IPv4 and for IPv6.
    fn tables(&self) -> impl Iterator<Item = impl Iterator<Item = Socket>> {
        let paths = self
            .pid
            .into_iter()
            .flat_map(|pid| ["tcp", "tcp6"].map(|name| format!("/proc/{pid}/net/{name}")));
        paths.map(|path| socket_table::read(&path))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{TcpListener, TcpStream};

    use nix::{setsockopt_impl, sockopt_impl, sys::socket::setsockopt};

    use super::*;

    #[tokio::test]
    async fn a_connection_waits_until_the_program_accepts_it() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        let queue = AcceptQueue { pid: i32::try_from(std::process::id()).ok(), ports: vec![port] };
        assert_eq!(queue.length(), 0);
        let _clients = [(); 2].map(|()| TcpStream::connect(("127.0.0.1", port)).unwrap());
        assert_eq!(queue.length(), 2);
        let _accepted = [(); 2].map(|()| server.accept().unwrap());
        queue.drained().await;
        assert_eq!(queue.length(), 0);
    }

    #[tokio::test]
    async fn a_handshake_that_is_under_way_delays_the_stop() {
        // With this option, the server's side of a handshake stays open until the client sends data.
        sockopt_impl!(DeferAccept, SetOnly, libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, i32);
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        setsockopt(&server, DeferAccept, &60).unwrap();
        let port = server.local_addr().unwrap().port();
        let queue = AcceptQueue { pid: i32::try_from(std::process::id()).ok(), ports: vec![port] };
        let _client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        assert_eq!(queue.length(), 0);
        let begun = Instant::now();
        queue.drained().await;
        assert!(begun.elapsed() >= TIMEOUT);
    }

    #[tokio::test]
    async fn an_accepted_connection_counts_until_its_client_closes_it() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        let queue = AcceptQueue { pid: i32::try_from(std::process::id()).ok(), ports: vec![port] };
        assert!(!queue.has_connections(ESTABLISHED).await);
        let client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let _accepted = server.accept().unwrap();
        assert!(queue.has_connections(ESTABLISHED).await);
        drop(client);
        queue.await_no_connections(Duration::from_secs(60)).await;
        assert!(!queue.has_connections(ESTABLISHED).await);
    }
}
