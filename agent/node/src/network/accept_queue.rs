//! The accept queue: connections that the kernel has established but the program has not accepted yet. They
//! are lost when the program stops listening.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::socket_table::{self, LISTENING};

/// How long to wait for the queue to drain. A program with a low CPU limit accepts slowly, but it must not
/// delay a stop indefinitely.
const TIMEOUT: Duration = Duration::from_millis(800);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The queues of a task's ports.
#[derive(Debug)]
pub struct AcceptQueue {
    /// A process of the task, or `None` if the task has exited.
    pub pid: Option<i32>,
    /// The port numbers inside the container. Empty stands for all ports.
    pub ports: Vec<u16>,
}

impl AcceptQueue {
    /// Waits until the queues are empty, for at most `TIMEOUT`.
    pub async fn drained(&self) {
        let end = Instant::now() + TIMEOUT;
        while self.length() > 0 && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the number of queued connections, or 0 if the process has exited.
    fn length(&self) -> u64 {
        let Some(pid) = self.pid else { return 0 };
        let mut length = 0;
        for table in ["tcp", "tcp6"] {
            let sockets = socket_table::read(&format!("/proc/{pid}/net/{table}"));
            for socket in sockets.take_while(|socket| socket.state == LISTENING) {
                if self.ports.is_empty() || self.ports.contains(&socket.port) {
                    length += socket.queued;
                }
            }
        }
        length
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{TcpListener, TcpStream};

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
}
