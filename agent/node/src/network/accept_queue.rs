//! The accept queue: connections that the kernel has established but the program has not accepted yet. They
//! are lost when the program stops listening.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    time::Duration,
};

use tokio::time::{Instant, sleep};

/// How long to wait for the queue to drain. A program with a low CPU limit accepts slowly, but it must not
/// delay a stop indefinitely.
const TIMEOUT: Duration = Duration::from_millis(800);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The state of a listening socket in `/proc/PID/net/tcp`.
const LISTENING: &str = "0A";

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
        let files = ["tcp", "tcp6"].iter().filter_map(|name| {
            let file = File::open(format!("/proc/{}/net/{name}", self.pid?)).ok()?;
            // The first line has the names of the columns, and listening sockets come first.
            let lines = BufReader::new(file).lines().skip(1).map_while(Result::ok);
            Some(
                lines
                    .map_while(|line| parse_listener(&line))
                    .filter(|(port, _)| self.ports.is_empty() || self.ports.contains(port)),
            )
        });
        files.flatten().map(|(_, waiting)| waiting).sum()
    }
}

/// Parses a socket's port and accept queue length from a line of `/proc/PID/net/tcp`. Returns `None` if the
/// socket is not listening.
fn parse_listener(line: &str) -> Option<(u16, u64)> {
    let mut words = line.split_whitespace().skip(1);
    let (_, port) = words.next()?.rsplit_once(':')?;
    let state = words.nth(1)?;
    let queues = words.next()?;
    let (_, waiting) = queues.split_once(':')?;
    let numbers = (u16::from_str_radix(port, 16).ok()?, u64::from_str_radix(waiting, 16).ok()?);
    (state == LISTENING).then_some(numbers)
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
