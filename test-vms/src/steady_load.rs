//! Clients that send HTTP requests at a steady rate to several servers, whether they get responses or not.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};

/// A client that is waiting for a connection falls behind. With this many clients, the others maintain the
/// rate.
const CLIENTS: u32 = 16;
/// How long a client waits for a connection, and then for each part of the response.
const PATIENCE: Duration = Duration::from_secs(5);

/// The configuration of the load.
#[derive(Clone, Debug)]
pub struct Load {
    /// A process whose network namespace the clients enter. By default they stay in their own.
    pub inside: Option<i32>,
    /// The servers, which get requests in turn.
    pub servers: Vec<SocketAddr>,
    /// The total requests per second across all clients.
    pub per_second: u32,
    pub connections: Connections,
}

/// Whether the clients reuse connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connections {
    /// Each request uses a new connection. The server closes it, because the clients would otherwise run out
    /// of ports after half a minute.
    New,
    /// Each client keeps a connection to each server. If the server closes it before the response begins, the
    /// client retries on a new connection, as Go's client, browsers and nginx do for GET.
    Kept,
}

/// Running clients; [`SteadyLoad::stop`] returns their results.
#[derive(Debug)]
pub struct SteadyLoad {
    end: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Outcome>>,
    begun: Instant,
}

/// The results of the clients.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub requests: u64,
    pub per_second: f64,
    /// The number of requests that were retried on a new connection.
    pub repeated: u64,
    /// The failed requests, in the order in which they were sent.
    pub failed: Vec<FailedRequest>,
    pub slowest: Duration,
}

impl Outcome {
    /// The first failed request as text; empty if none failed.
    pub fn first_failure(&self) -> String {
        self.failed.first().map(ToString::to_string).unwrap_or_default()
    }
}

/// A request that did not get a successful response.
#[derive(Clone, Debug)]
pub struct FailedRequest {
    pub sent: Instant,
    /// When the request was sent, relative to the start of the load.
    pub after: Duration,
    /// Whether the request had a connection. Requests that are in flight when a node loses power cannot be
    /// saved.
    pub connected: bool,
    why: String,
}

impl FailedRequest {
    /// Stands for all requests of a client that could not run.
    fn of_client(why: String) -> Self {
        Self { sent: Instant::now(), after: Duration::ZERO, connected: false, why }
    }
}

impl fmt::Display for FailedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} s, {}", self.after.as_secs_f64(), self.why)
    }
}

impl SteadyLoad {
    /// Starts the clients in background threads.
    pub fn start(load: &Load) -> Self {
        let end = Arc::new(AtomicBool::new(false));
        let begun = Instant::now();
        let gap = Duration::from_secs(1) * CLIENTS / load.per_second;
        let client = |number| {
            let end = end.clone();
            let load = load.clone();
            spawn(move || {
                let mut client = Client { kept: load.servers.iter().map(|_| None).collect(), load, begun };
                client.run(gap, gap * number / CLIENTS, &end)
            })
        };
        Self { clients: (0..CLIENTS).map(client).collect(), end, begun }
    }

    /// Stops the clients and returns their combined results.
    pub fn stop(self) -> Outcome {
        self.end.store(true, Ordering::Relaxed);
        let mut all = Outcome::default();
        for client in self.clients {
            match client.join() {
                Ok(one) => {
                    all.requests += one.requests;
                    all.repeated += one.repeated;
                    all.failed.extend(one.failed);
                    all.slowest = all.slowest.max(one.slowest);
                }
                Err(_) => all.failed.push(FailedRequest::of_client("a client panicked".to_owned())),
            }
        }
        all.failed.sort_by_key(|request| request.sent);
        all.per_second = all.requests as f64 / self.begun.elapsed().as_secs_f64();
        all
    }
}

/// Moves the calling thread into a process's network namespace.
///
/// # Errors
/// Fails if the process has exited, or the caller is not root.
pub fn enter_network(pid: i32) -> crate::Result<()> {
    let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
    let network = File::open(&path).map_err(crate::Error::file("open", &path))?;
    let entered = setns(network, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
    entered.map_err(crate::Error::file("enter", &path))
}

struct Client {
    load: Load,
    begun: Instant,
    /// A connection to each server.
    kept: Vec<Option<Stream>>,
}

impl Client {
    fn run(&mut self, gap: Duration, after: Duration, end: &AtomicBool) -> Outcome {
        let mut all = Outcome::default();
        if let Some(why) = self.load.inside.and_then(|pid| enter_network(pid).err()) {
            all.failed.push(FailedRequest::of_client(why.to_string()));
            return all;
        }
        let mut due = Instant::now() + after;
        for server in (0..self.load.servers.len()).cycle() {
            // A client that is late sends at once until it has caught up.
            sleep(due.saturating_duration_since(Instant::now()));
            if end.load(Ordering::Relaxed) {
                break;
            }
            due += gap;
            let begun = Instant::now();
            let result = self.request(server, &mut all.repeated);
            all.requests += 1;
            all.slowest = all.slowest.max(begun.elapsed());
            if let Err(Lost { connected, why }) = result {
                let why = format!("{}: {why}", self.load.servers[server]);
                all.failed.push(FailedRequest { sent: begun, after: begun - self.begun, connected, why });
            }
        }
        all
    }

    fn request(&mut self, server: usize, repeated: &mut u64) -> Result<(), Lost> {
        if let Some(mut stream) = self.kept[server].take() {
            match get(&mut stream, Connections::Kept) {
                Ok(()) => {
                    self.kept[server] = Some(stream);
                    return Ok(());
                }
                Err(Failure::Closed) => *repeated += 1,
                Err(Failure::Other(why)) => return Err(Lost { connected: true, why }),
            }
        }
        let mut stream = connect(self.load.servers[server]).map_err(|why| Lost { connected: false, why })?;
        get(&mut stream, self.load.connections).map_err(|failure| match failure {
            Failure::Closed => Lost { connected: true, why: io::Error::other("closed without a response") },
            Failure::Other(why) => Lost { connected: true, why },
        })?;
        if self.load.connections == Connections::Kept {
            self.kept[server] = Some(stream);
        }
        Ok(())
    }
}

/// A failed request.
struct Lost {
    connected: bool,
    why: io::Error,
}

type Stream = BufReader<TcpStream>;

enum Failure {
    /// The server has closed the connection before it sent any of the response.
    Closed,
    Other(io::Error),
}

impl From<io::Error> for Failure {
    fn from(why: io::Error) -> Self {
        Self::Other(why)
    }
}

fn connect(server: SocketAddr) -> io::Result<Stream> {
    let stream = TcpStream::connect_timeout(&server, PATIENCE)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(BufReader::new(stream))
}

/// Sends one request and reads the whole response.
fn get(stream: &mut Stream, connections: Connections) -> Result<(), Failure> {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
    let mut status = String::new();
    let mut length = 0;
    let request: &[u8] = match connections {
        Connections::New => b"GET / HTTP/1.1\r\nHost: task\r\nConnection: close\r\n\r\n",
        Connections::Kept => b"GET / HTTP/1.1\r\nHost: task\r\n\r\n",
    };
    let sent = stream.get_mut().write_all(request);
    match sent.and_then(|()| stream.read_line(&mut status)) {
        Ok(0) => return Err(Failure::Closed),
        Err(why) if matches!(why.kind(), BrokenPipe | ConnectionAborted | ConnectionReset) => {
            return Err(Failure::Closed);
        }
        read => read?,
    };
    loop {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
        if line.trim().is_empty() {
            break;
        }
    }
    if io::copy(&mut stream.by_ref().take(length), &mut io::sink())? < length {
        return Err(Failure::Other(io::Error::other("the response was truncated")));
    }
    if connections == Connections::New {
        io::copy(stream, &mut io::sink())?;
    }
    match status.starts_with("HTTP/1.1 200 ") && length > 0 {
        true => Ok(()),
        false => Err(Failure::Other(io::Error::other(format!("unexpected status {status:?}")))),
    }
}
