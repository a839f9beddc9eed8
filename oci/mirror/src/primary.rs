//! The primary's threads, which share the protocol's state behind one lock.
//!
//! A commit is never handed from one thread to another. The FUSE thread that gets the flush sends it together with
//! the queued writes, and then syncs the local disk. Meanwhile the connection's thread waits for the secondary.
//! Whichever finishes last responds to the kernel. No thread waits for the network while it holds the lock.

mod served;

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    net::{Shutdown, TcpStream},
    os::fd::AsFd as _,
    sync::{Arc, OnceLock},
    thread,
    time::{Duration, Instant},
};

use fuser::{Errno, Notifier, ReplyEmpty};
use mirror_core::{
    Action, FlushId, LinkId, PairRequest, Primary, Request, SILENCE_MS, TICK_MS, VerificationMode,
    VerificationState,
};
use model::{ids::NodeId, mirror::PairChange};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Condvar, Mutex, MutexGuard};
use surprise::Surprise;
use sys::syslog;

use crate::{
    control::{Controlled, Published},
    disk::{Disk, Storage},
    exit,
    frames::{Inbox, Outbox},
    handshake,
    orders::{End, Endpoint, Orders, Role, Status, Verification},
};

pub(crate) use self::served::mount;

/// How long a flush waits for the ledger while no agent calls. The agent itself may be stuck behind that flush.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// The kernel releases a loop device a moment after the unmount.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// A disk counts as hanging once a single operation has taken this long.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Shell {
    state: Mutex<State>,
    /// Wakes a write that waits for room, and a stop.
    progress: Condvar,
    /// The socket has not taken all that is due.
    backlog: Condvar,
    /// There is another endpoint or pair.
    new_orders: Condvar,
    disk: Arc<Disk>,
    notifier: OnceLock<Notifier>,
    published: Published,
}

struct State {
    core: Primary<Storage>,
    role: Role,
    endpoint: Option<(NodeId, Endpoint)>,
    connection: Option<Connection>,
    flushes: BTreeMap<FlushId, ReplyEmpty>,
    last_flush: FlushId,
    needs_sync: bool,
    /// How often the served file is open.
    users: usize,
    published_request: Option<PairRequest>,
    connect_problem: Option<String>,
    grow_problem: Option<String>,
}

/// Serves the FUSE `device` that [`mount`] has returned.
pub(crate) fn start(
    core: Primary<Storage>,
    disk: Arc<Disk>,
    device: File,
) -> io::Result<Arc<dyn Controlled>> {
    let state = State {
        role: Role::Primary { pair: core.pair() },
        core,
        endpoint: None,
        connection: None,
        flushes: BTreeMap::new(),
        last_flush: FlushId(0),
        needs_sync: false,
        users: 0,
        published_request: None,
        connect_problem: None,
        grow_problem: None,
    };
    let shell = Arc::new(Shell {
        published: Published::new(state.status()),
        state: state.into(),
        progress: Condvar::new(),
        backlog: Condvar::new(),
        new_orders: Condvar::new(),
        disk,
        notifier: OnceLock::new(),
    });
    served::start(&shell, device)?;
    for work in [Shell::keep_time, Shell::keep_connected, Shell::send_backlog, Shell::watch_disk] {
        let shell = shell.clone();
        exit::spawn_essential(move || work(&shell))?;
    }
    Ok(shell)
}

impl State {
    fn status(&self) -> Status {
        let stored = self.core.stored();
        let problem = self.grow_problem.as_ref().or(self.connect_problem.as_ref()).cloned();
        Status {
            role: self.role,
            epoch: stored.epoch,
            consistent: stored.consistent,
            stalled: false,
            bytes: self.core.bytes(),
            request: self.core.request(),
            endpoint: None,
            connected: self.core.link().is_some(),
            awaits_primary: false,
            resync_percent: self.core.resync_percent(),
            verification: self.core.verification().map(summary),
            problem: problem.or_else(|| self.core.problem().map(|problem| problem.to_string())),
        }
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Send(link, request) => {
                if let Some(connection) = self.connection.as_mut().filter(|connection| connection.id == link)
                {
                    connection.queue(request);
                }
            }
            Action::Close(link) => drop(self.connection.take_if(|connection| connection.id == link)),
            Action::Sync => self.needs_sync = true,
            Action::FlushDone(id) => {
                if let Some(reply) = self.flushes.remove(&id) {
                    reply.ok();
                }
            }
            Action::FlushFailed(id) => {
                if let Some(reply) = self.flushes.remove(&id) {
                    reply.error(Errno::EIO);
                }
            }
        }
    }

    fn flush_waits_for_ledger(&self) -> bool {
        self.core.has_waiting_flush()
            && self.core.request().is_some_and(|request| request.change == PairChange::MarkOutOfSync)
    }
}

fn summary(verification: mirror_core::Verification) -> Verification {
    let percent = (verification.compared_chunks * 100 / verification.total_chunks.max(1)) as u8;
    match verification.state {
        VerificationState::Running => Verification::Running { percent },
        VerificationState::Finished => Verification::Done { differing_blocks: verification.differing_chunks },
        VerificationState::Interrupted => Verification::Interrupted,
    }
}

impl Shell {
    /// Does what the protocol has decided. This follows each call of the core, before the lock is released.
    fn settle(&self, state: &mut State) {
        match state.core.end() {
            Some(mirror_core::End::Deposed) => exit::now(&End::Deposed),
            Some(mirror_core::End::Disk(error)) => exit::now(&End::DiskError(error.to_string())),
            Some(mirror_core::End::Stopped) | None => {}
        }
        while let Some(action) = state.core.next_action() {
            state.carry_out(action);
        }
        if let Some(connection) = &mut state.connection {
            connection.send();
            if connection.has_backlog() {
                self.backlog.notify_one();
            }
        }
        // Flushes may wait for the request. The rest of the status can wait for the next tick.
        if state.core.request() != state.published_request {
            self.publish(state);
        }
        self.progress.notify_all();
    }

    fn publish(&self, state: &mut State) {
        state.published_request = state.core.request();
        self.published.set(state.status());
    }

    /// Avoids the lock, which a hanging write holds. The process continues, because its copy may be the only one.
    fn watch_disk(&self) -> ! {
        loop {
            thread::sleep(STALL_CHECK_INTERVAL);
            self.published.set_stalled(self.disk.operations.any_older_than(STALLED_AFTER));
        }
    }

    fn keep_time(&self) -> ! {
        let started = Instant::now();
        let mut waiting_since = started;
        loop {
            thread::sleep(Duration::from_millis(TICK_MS));
            let gives_way = sys::pace::is_giving_way();
            let mut state = self.state.lock();
            state.core.give_way(gives_way);
            state.core.tick(started.elapsed().as_millis() as u64);
            self.settle(&mut state);
            self.publish(&mut state);
            if !state.flush_waits_for_ledger() {
                waiting_since = Instant::now();
            } else if waiting_since.max(self.published.last_call()).elapsed() >= ABANDONED_AFTER {
                exit::now(&End::Abandoned);
            }
        }
    }
}

impl Controlled for Shell {
    fn published(&self) -> &Published {
        &self.published
    }

    fn update(&self, orders: &Orders) {
        let mut state = self.state.lock();
        let target = state.target();
        let bytes = state.core.bytes();
        state.core.observe(orders.pair);
        state.endpoint = orders.endpoint.or(state.endpoint);
        state.grow_problem = state.core.grow(orders.bytes).err().map(|error| error.to_string());
        if state.core.bytes() != bytes {
            self.announce_size();
        }
        if state.target() != target {
            state.connect_problem = None;
            self.new_orders.notify_one();
        }
        self.settle(&mut state);
        self.publish(&mut state);
    }

    fn verify(&self, mode: VerificationMode) -> io::Result<()> {
        let mut state = self.state.lock();
        let has_started = state.core.verify(mode);
        self.settle(&mut state);
        self.publish(&mut state);
        has_started.then_some(()).ok_or_else(|| io::Error::other("the secondary is not in sync"))
    }

    fn stop(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        self.progress.wait_while_for(&mut state, |state| state.users > 0, RELEASE_TIMEOUT);
        if state.users > 0 {
            return Err(io::Error::other("the disk image is still in use"));
        }
        state.core.stop();
        self.settle(&mut state);
        // Without the secondary's response, the next primary merely has to compare the copies.
        let timeout = Duration::from_millis(SILENCE_MS);
        self.progress.wait_while_for(&mut state, |state| state.core.end().is_none(), timeout);
        Ok(())
    }
}

// The connection to the secondary. One thread connects and reads the responses. Another sends what the socket
// could not take at once.

const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// An authenticated connection, which ends when this is dropped.
struct Connection {
    id: LinkId,
    stream: Arc<TcpStream>,
    outbox: Outbox,
}

impl Connection {
    fn queue(&mut self, request: Request) {
        if self.outbox.push(request).is_err() {
            self.close();
        }
    }

    fn send(&mut self) {
        if self.outbox.send(&self.stream).is_err() {
            self.close();
        }
    }

    fn has_backlog(&self) -> bool {
        self.outbox.is_due()
    }

    /// Wakes both threads. The reading one then tells the core.
    fn close(&mut self) {
        // This fails only if the connection has ended already.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.outbox = Outbox::default();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    /// The endpoint, unless it is that of a former secondary.
    fn target(&self) -> Option<(NodeId, Endpoint)> {
        self.endpoint.filter(|(node, _)| Some(*node) == self.core.pair().secondary)
    }
}

impl Shell {
    fn keep_connected(&self) -> ! {
        let mut link = LinkId(0);
        let mut state = self.state.lock();
        loop {
            let Some((node, endpoint)) = state.target() else {
                self.new_orders.wait(&mut state);
                continue;
            };
            link.0 += 1;
            let result = MutexGuard::unlocked(&mut state, || {
                handshake::connect(&endpoint).map(|stream| self.converse(link, node, &Arc::new(stream)))
            });
            if state.target() == Some((node, endpoint)) {
                let address = endpoint.address;
                state.connect_problem = result
                    .err()
                    .map(|error| format!("cannot connect to the secondary at {address}: {error}"));
                self.new_orders.wait_for(&mut state, RECONNECT_PAUSE);
            }
        }
    }

    /// Returns when the connection has ended.
    fn converse(&self, id: LinkId, node: NodeId, stream: &Arc<TcpStream>) {
        self.step(|state| {
            state.connect_problem = None;
            state.connection = Some(Connection { id, stream: stream.clone(), outbox: Outbox::default() });
            state.core.connected(id, node);
        });
        let mut inbox = Inbox::new(&**stream);
        let error = loop {
            match inbox.response() {
                Ok(response) => self.step(|state| state.core.receive(id, response)),
                Err(error) => break error,
            }
        };
        static ENDED: Surprise = Surprise::new(syslog::warn);
        ENDED.warn(format_args!("the connection to the secondary on node {node} has ended: {error}"));
        self.step(|state| state.core.disconnected(id));
    }

    fn step(&self, event: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        event(&mut state);
        self.settle(&mut state);
        // A resync would otherwise take the lock again before a waiting write has woken up.
        MutexGuard::unlock_fair(state);
    }

    fn send_backlog(&self) -> ! {
        let mut state = self.state.lock();
        loop {
            let Some(connection) = state.connection.as_ref().filter(|connection| connection.has_backlog())
            else {
                self.backlog.wait(&mut state);
                continue;
            };
            let stream = connection.stream.clone();
            let mut writable = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
            // An interrupted wait only leads to an early attempt.
            let _ = MutexGuard::unlocked(&mut state, || poll(&mut writable, PollTimeout::NONE));
            self.settle(&mut state);
        }
    }
}
