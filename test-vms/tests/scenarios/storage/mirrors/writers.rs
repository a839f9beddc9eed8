//! Clients that insert numbered rows and record each acknowledgement.
//!
//! Each node has its own clients, which no partition separates from it. They write to any server that runs there, so
//! they would find a deposed primary that still commits.

use std::{
    collections::BTreeMap,
    io,
    net::{Shutdown, SocketAddr, TcpStream},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, sleep},
    time::{Duration, Instant},
};

use test_vms::steady_load::enter_network;

use super::connection::Connection;

const CLIENTS_PER_NODE: usize = 2;
/// A client waits this many times longer before it reconnects than between two commits.
const RECONNECT_FACTOR: u32 = 5;

/// One run of PostgreSQL.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Server {
    pub(super) node: &'static str,
    started: String,
}

/// An acknowledged row.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    pub(super) row: u64,
    pub(super) server: Arc<Server>,
    pub(super) sent: Instant,
    pub(super) acknowledged: Instant,
}

#[derive(Default)]
pub(super) struct History {
    /// Ordered by the time of the acknowledgement.
    pub(super) commits: Vec<Commit>,
    /// Why inserts have failed.
    pub(super) errors: Vec<String>,
}

impl History {
    /// Asserts that no server committed a row that was sent after its successor's first commit.
    pub(super) fn assert_one_writer(&self) {
        let mut first_commits: Vec<&Commit> = Vec::new();
        for commit in &self.commits {
            match first_commits.iter().rposition(|first| first.server == commit.server) {
                None => first_commits.push(commit),
                Some(position) => {
                    let overlap =
                        first_commits.get(position + 1).filter(|next| next.acknowledged < commit.sent);
                    assert!(overlap.is_none(), "two writers: {commit:?} came after {overlap:?}");
                }
            }
        }
    }

    /// The longest time between two commits that ended after `since`.
    pub(super) fn longest_pause(&self, since: Instant) -> Duration {
        let pairs = self.commits.windows(2).filter(|pair| pair[1].acknowledged > since);
        pairs.map(|pair| pair[1].acknowledged - pair[0].acknowledged).max().unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Client {
    node: &'static str,
    address: SocketAddr,
    number: usize,
}

#[derive(Default)]
struct Shared {
    history: Mutex<History>,
    streams: Mutex<BTreeMap<Client, TcpStream>>,
    next_row: AtomicU64,
    is_over: AtomicBool,
}

impl Shared {
    /// A failed assertion about the history must not make every client panic too.
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Inserts rows until the connection fails.
    fn write(&self, client: Client, interval: Duration) -> io::Result<()> {
        let stream = Connection::connect(client.address)?;
        self.streams.lock().unwrap().insert(client, stream.try_clone()?);
        let mut connection = Connection::log_in(stream)?;
        let started = connection.query("select pg_postmaster_start_time()")?.concat();
        let server = Arc::new(Server { node: client.node, started });
        while !self.is_over.load(Ordering::Relaxed) {
            let row = self.next_row.fetch_add(1, Ordering::Relaxed);
            let sent = Instant::now();
            let inserted = connection.query(&format!("insert into rows values ({row})"));
            let mut history = self.history();
            inserted.inspect_err(|why| history.errors.push(why.to_string()))?;
            history.commits.push(Commit { row, server: server.clone(), sent, acknowledged: Instant::now() });
            drop(history);
            sleep(interval);
        }
        Ok(())
    }
}

/// The clients, which stop when this is dropped.
#[derive(Default)]
pub(super) struct Writers(Arc<Shared>);

impl Writers {
    /// Starts the clients of a node, in the network namespace of the process `inside`.
    pub(super) fn start(&self, node: &'static str, address: SocketAddr, inside: i32, interval: Duration) {
        for number in 0..CLIENTS_PER_NODE {
            let shared = self.0.clone();
            thread::spawn(move || {
                enter_network(inside).unwrap();
                while !shared.is_over.load(Ordering::Relaxed) {
                    // Most attempts fail, because only one node has a server.
                    let _ = shared.write(Client { node, address, number }, interval);
                    sleep(interval * RECONNECT_FACTOR);
                }
            });
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.0.history()
    }

    /// Closes the connections to a node that has lost power, and therefore cannot close them itself.
    pub(super) fn disconnect(&self, node: &str) {
        for (_, stream) in self.0.streams.lock().unwrap().iter().filter(|(client, _)| client.node == node) {
            // The connection may have ended earlier.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

#[test]
#[should_panic(expected = "two writers")]
fn a_commit_by_a_replaced_server_is_noticed() {
    let begun = Instant::now();
    let commit = |row, node| {
        let sent = begun + Duration::from_secs(row);
        Commit { row, server: Arc::new(Server { node, started: String::new() }), sent, acknowledged: sent }
    };
    let commits = vec![commit(0, "h1"), commit(1, "h2"), commit(2, "h1")];
    History { commits, errors: Vec::new() }.assert_one_writer();
}
