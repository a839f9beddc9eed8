//! The responder's single-threaded event loop.

mod forward;
mod sockets;
mod stream;

use std::{
    fs, io,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
    time::{Duration, Instant},
};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

pub(crate) use self::sockets::Sockets;
use self::{forward::Forward, sockets::Asker, stream::Stream};
use crate::{
    answer::{Fallback, Reply, Task, Wanted, reply},
    meaning::Domain,
    resolv_conf,
    zone::Header,
    zone_file::ZoneFile,
};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const MAX_RESOLV_CONF_BYTES: u64 = 1 << 16;
/// The maximum number of forwarded queries in flight, in total and per client. At the limit, the oldest is
/// abandoned.
const MAX_FORWARDS: usize = 256;
const MAX_CLIENT_FORWARDS: usize = 64;
/// The maximum number of client TCP connections. At the limit, the one that has been idle longest is closed.
const MAX_CONNECTIONS: usize = 32;
/// The maximum number of unanswered queries per connection. At the limit, no more are read.
const MAX_OPEN_QUESTIONS: usize = 8;
const MAX_QUESTION_BYTES: usize = 4096;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replaced responder may take to finish its pending queries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Server {
    sockets: Sockets,
    zone: ZoneFile,
    connections: Vec<Connection>,
    /// The forwarded queries in flight, oldest first.
    forwards: Vec<Forwarded>,
    random: sockets::Random,
    buffer: Vec<u8>,
    /// The deadline for draining. Once it is set, no new datagrams or connections are accepted.
    ends: Option<Instant>,
}

struct Connection {
    stream: Stream,
    from: Asker,
    /// The number of unanswered queries. Ignored messages stay counted, so a client that keeps sending them
    /// has to reconnect.
    open_questions: usize,
    last_used: Instant,
    ready: bool,
}

struct Forwarded {
    forward: Forward,
    from: Asker,
    ready: bool,
}

/// What a descriptor in the list of `poll` belongs to.
enum Source {
    Event,
    Udp,
    Listener,
    Connection(usize),
    Forward(usize),
}

/// Why the loop returned.
pub(crate) enum Pause {
    Event,
    Timeout,
    /// Draining has finished or timed out.
    Drained,
}

impl Server {
    pub(crate) fn new(sockets: Sockets, zone: ZoneFile) -> Server {
        Server {
            sockets,
            zone,
            connections: Vec::new(),
            forwards: Vec::new(),
            random: sockets::Random::default(),
            buffer: vec![0; u16::MAX.into()],
            ends: None,
        }
    }

    /// Stops accepting new queries, because another process has taken over.
    pub(crate) fn drain(&mut self) {
        self.ends = Some(Instant::now() + DRAIN_TIMEOUT);
    }

    /// Serves queries until `event` is readable, `until` has passed, or draining has finished.
    pub(crate) fn run(&mut self, event: BorrowedFd<'_>, until: Instant) -> io::Result<Pause> {
        loop {
            if self.ends.is_some_and(|ends| !self.is_busy() || Instant::now() >= ends) {
                return Ok(Pause::Drained);
            }
            let ready = self.wait(event, until)?;
            let now = Instant::now();
            for source in &ready {
                match *source {
                    Source::Connection(index) => self.connections[index].ready = true,
                    Source::Forward(index) => self.forwards[index].ready = true,
                    _ => {}
                }
            }
            self.collect_answers(now);
            self.serve_connections(now);
            for source in ready {
                match source {
                    Source::Event => return Ok(Pause::Event),
                    Source::Udp => self.serve_datagrams(now),
                    Source::Listener => self.accept(now),
                    Source::Connection(_) | Source::Forward(_) => {}
                }
            }
            if now >= until {
                return Ok(Pause::Timeout);
            }
        }
    }

    /// Returns whether any client is still waiting for a response.
    fn is_busy(&self) -> bool {
        let waits = |connection: &Connection| connection.open_questions > 0 || !connection.stream.is_idle();
        !self.forwards.is_empty() || self.connections.iter().any(waits)
    }

    /// Wait for a socket or the next deadline.
    fn wait(&self, event: BorrowedFd<'_>, until: Instant) -> io::Result<Vec<Source>> {
        let mut sources = Vec::new();
        let mut polled = Vec::new();
        let mut add = |source, socket, flags| {
            sources.push(source);
            polled.push(PollFd::new(socket, flags));
        };
        add(Source::Event, event, PollFlags::POLLIN);
        if self.ends.is_none() {
            add(Source::Udp, self.sockets.udp.as_fd(), PollFlags::POLLIN);
            add(Source::Listener, self.sockets.tcp.as_fd(), PollFlags::POLLIN);
        }
        for (index, connection) in self.connections.iter().enumerate() {
            add(Source::Connection(index), connection.stream.as_fd(), connection.stream.interest());
        }
        for (index, Forwarded { forward, .. }) in self.forwards.iter().enumerate() {
            forward.sockets().for_each(|(socket, flags)| add(Source::Forward(index), socket, flags));
        }
        let deadlines = self.forwards.iter().map(|forwarded| forwarded.forward.deadline());
        let deadlines = deadlines.chain(self.connections.iter().map(|c| c.last_used + CONNECTION_TIMEOUT));
        let deadline = deadlines.chain(self.ends).fold(until, Instant::min);
        // Round up, or `poll` would repeatedly return just before the deadline.
        let left = deadline.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
        let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        match poll(&mut polled, timeout) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ready = polled.iter().map(|polled| polled.any().unwrap_or(true));
        Ok(sources.into_iter().zip(ready).filter(|(_, ready)| *ready).map(|(source, _)| source).collect())
    }

    fn serve_datagrams(&mut self, now: Instant) {
        // Limit the batch, so that the other sockets are not starved.
        for _ in 0..64 {
            let Ok((length, from)) = self.sockets.receive(&mut self.buffer) else { return };
            if length <= MAX_QUESTION_BYTES {
                self.answer(self.buffer[..length].to_vec(), from, now);
            }
        }
    }

    fn accept(&mut self, now: Instant) {
        loop {
            let (socket, client) = match self.sockets.tcp.accept() {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // There may be too many open files.
                Err(_) => return self.close_quietest_connection(),
            };
            let (Ok(SocketAddr::V4(asked)), SocketAddr::V4(client)) = (socket.local_addr(), client) else {
                continue;
            };
            let from = Asker { client, asked: *asked.ip(), connection: Some(self.random.number()) };
            if !is_allowed_client(&self.zone.current().header, from) {
                continue;
            }
            let Ok(stream) = Stream::new(socket, MAX_QUESTION_BYTES) else { continue };
            if self.connections.len() >= MAX_CONNECTIONS {
                self.close_quietest_connection();
            }
            self.connections.push(Connection {
                stream,
                from,
                open_questions: 0,
                last_used: now,
                ready: true,
            });
        }
    }

    fn close_quietest_connection(&mut self) {
        let quietest = self.connections.iter().enumerate().min_by_key(|(_, c)| c.last_used);
        if let Some((index, _)) = quietest {
            self.connections.swap_remove(index);
        }
    }

    /// Reads queries, sends responses, and closes finished or idle connections.
    fn serve_connections(&mut self, now: Instant) {
        let mut index = 0;
        while index < self.connections.len() {
            if self.serve_connection(index, now).is_ok() {
                index += 1;
            } else {
                self.connections.swap_remove(index);
            }
        }
    }

    fn serve_connection(&mut self, index: usize, now: Instant) -> io::Result<()> {
        loop {
            let connection = &mut self.connections[index];
            if std::mem::take(&mut connection.ready) {
                connection.last_used = now;
                connection.stream.progress()?;
            }
            if connection.open_questions >= MAX_OPEN_QUESTIONS || connection.stream.is_full() {
                break;
            }
            let Some(question) = connection.stream.receive()? else { break };
            connection.open_questions += 1;
            let from = connection.from;
            self.answer(question, from, now);
        }
        let connection = &self.connections[index];
        let done = connection.stream.ended && connection.open_questions == 0 && connection.stream.is_idle();
        let quiet = now >= connection.last_used + CONNECTION_TIMEOUT;
        if done || quiet { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    /// Responds to a query, or forwards it.
    fn answer(&mut self, question: Vec<u8>, from: Asker, now: Instant) {
        let zone = self.zone.current();
        let header = &zone.header;
        if !is_allowed_client(header, from) {
            return;
        }
        let known =
            [from.client.ip(), &from.asked].into_iter().find_map(|at| header.clients.get_key_value(at));
        let task = known.map(|(address, owner)| Task {
            owner,
            stack: header.stacks.iter().find(|stack| stack.clients.contains(address)),
        });
        let domain = Domain { cell: &header.cell, suffix: &header.suffix };
        let find = |wanted: Wanted<'_>| match wanted {
            Wanted::Name { owner, job } => zone.job(owner, job),
            Wanted::Address(address) => zone.job_at(address),
        };
        match reply(&question, from.transport(), task, domain, find) {
            Reply::Answer(answer) => self.send(from, &answer),
            Reply::Forward(fallback) => self.forward(question, fallback, from, now),
            Reply::Nothing => {}
        }
    }

    fn forward(&mut self, question: Vec<u8>, fallback: Fallback, from: Asker, now: Instant) {
        let is_of_client = |forwarded: &Forwarded| forwarded.from.client.ip() == from.client.ip();
        let oldest = if self.forwards.iter().filter(|it| is_of_client(it)).count() >= MAX_CLIENT_FORWARDS {
            self.forwards.iter().position(is_of_client)
        } else {
            (self.forwards.len() >= MAX_FORWARDS).then_some(0)
        };
        if let Some(oldest) = oldest {
            let mut given_up = self.forwards.remove(oldest);
            self.send(given_up.from, &given_up.forward.give_up());
        }
        let id = (self.random.number() as u16).to_ne_bytes();
        let servers = resolv_conf::servers(&read_resolv_conf());
        let mut forward = Forward::new(question, id, from.transport(), fallback, servers, now);
        match forward.progress(now, &mut self.buffer) {
            Some(answer) => self.send(from, &answer),
            None => self.forwards.push(Forwarded { forward, from, ready: false }),
        }
    }

    /// Delivers the responses from the host's resolver.
    fn collect_answers(&mut self, now: Instant) {
        let mut index = 0;
        while let Some(forwarded) = self.forwards.get_mut(index) {
            let due = std::mem::take(&mut forwarded.ready) || now >= forwarded.forward.deadline();
            match due.then(|| forwarded.forward.progress(now, &mut self.buffer)).flatten() {
                None => index += 1,
                Some(answer) => {
                    let from = self.forwards.remove(index).from;
                    self.send(from, &answer);
                }
            }
        }
    }

    fn send(&mut self, to: Asker, answer: &[u8]) {
        if to.connection.is_none() {
            return self.sockets.send(answer, to);
        }
        // The connection may have been closed in the meantime.
        if let Some(connection) = self.connections.iter_mut().find(|c| c.from.connection == to.connection) {
            connection.open_questions = connection.open_questions.saturating_sub(1);
            connection.stream.send(answer);
            connection.ready = true;
        }
    }
}

/// Returns whether a client is allowed. The socket listens on all addresses, but serves only local tasks and
/// programs, because an open resolver can be abused for amplification attacks.
fn is_allowed_client(header: &Header, Asker { asked, client, .. }: Asker) -> bool {
    // Check the source too: with `route_localnet`, packets to a loopback address can come from other hosts.
    (asked.is_loopback() && client.ip().is_loopback()) || header.clients.contains_key(client.ip())
}

/// Reads the host's `resolv.conf`. Returns an empty string if it is missing, too large, or not a regular
/// file.
fn read_resolv_conf() -> String {
    let usable = fs::metadata(RESOLV_CONF).is_ok_and(|it| it.is_file() && it.len() <= MAX_RESOLV_CONF_BYTES);
    if usable { fs::read_to_string(RESOLV_CONF).unwrap_or_default() } else { String::new() }
}
