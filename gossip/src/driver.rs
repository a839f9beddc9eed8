//! Runs a `Membership` over a `Transport`. It has its own thread, so that a busy agent does not look dead.
//! The driver only does I/O and makes no decisions.

mod state_sync;

use std::{
    collections::BTreeSet,
    io,
    net::{SocketAddr, UdpSocket},
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use model::ids::NodeId;
use surprise::Surprise;
use tokio::{
    sync::{
        mpsc::{self, error::TrySendError},
        watch,
    },
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    membership::{Distance, Input, InvalidMessage, MemberState, Membership, Output},
    peer::{Members, Peer},
    tls::Credentials,
    transport::{BindError, Event, Stream, StreamKind, Transport},
};

/// The maximum number of incoming streams queued for the agent. Further streams are dropped.
const MAX_INCOMING: usize = 256;
/// The capacity of the agent's event queue, of which invalid messages may fill half. If the queue is full,
/// events are dropped, but `members` always stays up to date.
const MAX_EVENTS: usize = 4096;
/// Time to send the last packets after leaving.
const LEAVE_DELAY: Duration = Duration::from_millis(100);

/// Settings of a driver.
#[derive(Debug)]
pub struct Settings {
    pub me: Credentials,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The address that other nodes should use. Defaults to the listen address.
    pub advertise: Option<SocketAddr>,
    /// The node's epoch, which must be greater than at any earlier start.
    pub epoch: u64,
    /// The seed for the random number generator.
    pub seed: u64,
    /// The current or last known addresses of members.
    pub seeds: Vec<SocketAddr>,
}

/// Membership changes, in order.
#[derive(Debug)]
pub enum MembershipEvent {
    /// A member is alive, or its address or epoch has changed.
    Up(Peer),
    /// A member is dead or has left.
    Down(Peer),
    /// Another process is using this node's key, from a copy of its data directory. `first` says whether that
    /// process started before this one. If it did not, it will be told about this one.
    DuplicateNode { addr: SocketAddr, first: bool },
    /// A member sent an invalid message.
    InvalidMessage(InvalidMessage),
}

/// The driver could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("cannot start the membership thread: {0}")]
    Thread(io::Error),
}

/// A handle to the running membership thread. Dropping it stops the thread without notifying the other nodes,
/// which then detect the failure.
pub struct Driver {
    /// The transport, for all other messages between nodes.
    pub transport: Transport,
    /// Membership changes.
    pub events: mpsc::Receiver<MembershipEvent>,
    /// All other members that are alive.
    pub members: watch::Receiver<Members>,
    /// The live members that are currently suspected.
    pub suspects: watch::Receiver<BTreeSet<NodeId>>,
    /// Rejected connections, and the streams that other nodes have opened, except membership streams.
    pub incoming: mpsc::Receiver<Event>,
    commands: mpsc::UnboundedSender<DriverCommand>,
    thread: Option<JoinHandle<()>>,
}

enum DriverCommand {
    AnnounceTo(SocketAddr),
    Leave,
    Stop,
}

/// Gives the membership thread the addresses of members that it has lost.
#[derive(Clone)]
pub struct Announcer(mpsc::UnboundedSender<DriverCommand>);

impl Announcer {
    /// Announces this node once at `addr`. Whoever listens there must prove with its certificate that it is a member.
    pub fn announce_to(&self, addr: SocketAddr) {
        // Sending fails only if the thread has already ended.
        let _ = self.0.send(DriverCommand::AnnounceTo(addr));
    }
}

/// Opens the port and starts the thread.
pub fn start(settings: Settings) -> Result<Driver, StartError> {
    let addr = settings.listen;
    let socket = UdpSocket::bind(addr).map_err(|source| BindError::Port { addr, source })?;
    start_with_socket(settings, socket)
}

/// Starts the thread with a socket that is already bound to `settings.listen`.
pub fn start_with_socket(settings: Settings, socket: UdpSocket) -> Result<Driver, StartError> {
    let (commands, command_receiver) = mpsc::unbounded_channel();
    let (changes, change_receiver) = mpsc::channel(MAX_EVENTS);
    let (members, members_receiver) = watch::channel(Members::new());
    let (suspects, suspects_receiver) = watch::channel(BTreeSet::new());
    let (incoming, incoming_receiver) = mpsc::channel(MAX_INCOMING);
    let (ready, is_ready) = std::sync::mpsc::channel();
    let body = move || {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(ready.send(Err(StartError::Thread(error)))),
        };
        runtime.block_on(async move {
            let (transport, events) = match Transport::with_socket(socket, settings.listen, &settings.me) {
                Ok(bound) => bound,
                Err(error) => return drop(ready.send(Err(error.into()))),
            };
            let addr = settings.advertise.or(transport.local_addr().ok()).unwrap_or(settings.listen);
            let me = Peer::new(settings.me.subject.node, addr, settings.epoch);
            let begun = Instant::now();
            let membership = Membership::new(me, settings.seed, Duration::ZERO);
            // This cannot fail, because `start` is blocked on the receiver.
            let _ = ready.send(Ok(transport.clone()));
            let (seen, heard) = mpsc::channel(16);
            let members_loop = MembershipLoop {
                membership,
                transport,
                begun,
                changes,
                members,
                suspects,
                incoming,
                seen,
                sought: JoinSet::new(),
            };
            members_loop.run(settings.seeds, events, heard, command_receiver).await;
        });
        // Remaining tasks are not needed any more.
        runtime.shutdown_background();
    };
    let thread = thread::Builder::new().name("members".into()).spawn(body).map_err(StartError::Thread)?;
    let gone = || StartError::Thread(io::Error::other("it ended before it was ready"));
    let transport = is_ready.recv().map_err(|_| gone())??;
    Ok(Driver {
        transport,
        events: change_receiver,
        members: members_receiver,
        suspects: suspects_receiver,
        incoming: incoming_receiver,
        commands,
        thread: Some(thread),
    })
}

impl Driver {
    /// Moves out both receivers. The fields deliver nothing from then on.
    pub fn take_receivers(&mut self) -> (mpsc::Receiver<MembershipEvent>, mpsc::Receiver<Event>) {
        let changes = std::mem::replace(&mut self.events, mpsc::channel(1).1);
        (changes, std::mem::replace(&mut self.incoming, mpsc::channel(1).1))
    }

    /// Returns a handle that passes addresses to the thread.
    pub fn announcer(&self) -> Announcer {
        Announcer(self.commands.clone())
    }

    /// Leaves the cell: tells the other members, and waits until they have been told.
    pub fn leave(self) {
        // Sending fails only if the thread has already ended.
        let _ = self.commands.send(DriverCommand::Leave);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // Sending fails only if the thread has already ended, as it does after `leave`.
        let _ = self.commands.send(DriverCommand::Stop);
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

/// Applies the changes among `outputs`, and returns whether there were any.
fn update_members(members: &mut Members, outputs: &[Output]) -> bool {
    let mut has_changed = false;
    for output in outputs {
        match output {
            Output::Up(peer) => members.insert(peer.id, *peer),
            Output::Down(peer) => members.remove(&peer.id),
            _ => continue,
        };
        has_changed = true;
    }
    has_changed
}

/// The state of the membership thread.
struct MembershipLoop {
    membership: Membership,
    transport: Transport,
    begun: Instant,
    changes: mpsc::Sender<MembershipEvent>,
    members: watch::Sender<Members>,
    suspects: watch::Sender<BTreeSet<NodeId>>,
    incoming: mpsc::Sender<Event>,
    /// Results of state syncs.
    seen: state_sync::Seen,
    /// Pending checks for a duplicate of this node. Each yields the suspected duplicate and, if it exists,
    /// whether it started first.
    sought: JoinSet<(Peer, Option<bool>)>,
}

impl MembershipLoop {
    async fn run(
        mut self,
        seeds: Vec<SocketAddr>,
        mut events: mpsc::Receiver<Event>,
        mut heard: mpsc::Receiver<(NodeId, Vec<MemberState>)>,
        mut commands: mpsc::UnboundedReceiver<DriverCommand>,
    ) {
        self.handle(Input::Announce(seeds));
        loop {
            let wake = self.membership.wake_at().map(|at| self.begun + at);
            let later = Instant::now() + Duration::from_secs(3600);
            tokio::select! {
                // Received messages are handled before timeouts, which could otherwise declare their senders dead.
                biased;
                command = commands.recv() => match command {
                    Some(DriverCommand::AnnounceTo(addr)) => self.handle(Input::AnnounceTo(addr)),
                    Some(DriverCommand::Leave) => {
                        self.handle(Input::Leave);
                        sleep(LEAVE_DELAY).await;
                        return self.transport.close().await;
                    }
                    Some(DriverCommand::Stop) | None => return,
                },
                event = events.recv() => match event {
                    Some(event) => self.event(event),
                    // The transport no longer accepts connections, so other nodes cannot use this one.
                    None => return,
                },
                Some((from, seen)) = heard.recv() => match self.transport.shows_worker(from) {
                    true => self.handle(Input::WorkerState(seen)),
                    false => self.handle(Input::State(seen)),
                },
                Some(Ok((later, there))) = self.sought.join_next() => self.handle_duplicate_check(later, there),
                () = sleep_until(wake.unwrap_or(later)) => self.handle(Input::Wake),
            }
        }
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Datagram { from, bytes } if self.transport.shows_worker(from) => {
                self.handle(Input::WorkerDatagram { from, bytes: bytes.into() })
            }
            Event::Datagram { from, bytes } => self.handle(Input::Datagram { from, bytes: bytes.into() }),
            Event::Stream { kind: StreamKind::StateSync, stream, from } => {
                tokio::spawn(state_sync::answer(from, stream, self.local_state(), self.seen.clone()));
            }
            // If the agent falls behind, drop the stream rather than block, so that the node still counts as
            // alive.
            other => {
                static DROPPED: Surprise = Surprise::new(|text| tracing::warn!("{text}"));
                if let Err(TrySendError::Full(_)) = self.incoming.try_send(other) {
                    DROPPED.warn("the agent is falling behind: requests from the network are dropped");
                }
            }
        }
    }

    /// Handles the result of a check for a duplicate. If there is none, or it started later, this node takes
    /// a higher epoch. Any duplicate then learns that this node exists and started first.
    fn handle_duplicate_check(&mut self, later: Peer, there: Option<bool>) {
        if let Some(first) = there {
            // This event is not repeated, so it waits for room in the queue. Sending fails only while the agent exits.
            let changes = self.changes.clone();
            let event = MembershipEvent::DuplicateNode { addr: later.addr, first };
            tokio::spawn(async move { changes.send(event).await });
        }
        if there != Some(true) {
            self.handle(Input::Supersede(later));
        }
    }

    fn local_state(&self) -> state_sync::LocalState {
        let digest = format!("{:016x}", self.membership.digest());
        state_sync::LocalState { digest, members: self.membership.state() }
    }

    fn handle(&mut self, input: Input) {
        let outputs = self.membership.handle(input, self.begun.elapsed());
        self.members.send_if_modified(|members| update_members(members, &outputs));
        for output in outputs {
            self.output(output);
        }
        if !self.suspects.borrow().iter().eq(self.membership.suspects()) {
            self.suspects.send_replace(self.membership.suspects().copied().collect());
        }
    }

    fn output(&mut self, output: Output) {
        let changes = match output {
            Output::Datagram { to, bytes } => {
                let round_trip = self.transport.round_trip(to.id);
                let may_reroute = self.transport.may_reroute(to);
                self.membership.set_distance(to.id, Distance { round_trip, may_reroute });
                return self.transport.datagram(to, Bytes::from(bytes));
            }
            Output::Preconnect(peer) => return self.transport.preconnect(peer),
            Output::SyncState { with } => {
                let sync =
                    state_sync::ask(self.transport.clone(), with, self.local_state(), self.seen.clone());
                return drop(tokio::spawn(sync));
            }
            Output::Up(peer) => MembershipEvent::Up(peer),
            Output::Down(peer) => {
                self.transport.disconnect(peer.id);
                MembershipEvent::Down(peer)
            }
            Output::DuplicateNode(later) => {
                let transport = self.transport.clone();
                let own = self.membership.me().addr;
                return drop(self.sought.spawn(async move {
                    // The address is this node's own, so there is no duplicate.
                    let is_older =
                        if later.addr == own { None } else { transport.is_duplicate_older(later.addr).await };
                    (later, is_older)
                }));
            }
            Output::InvalidMessage(why) => MembershipEvent::InvalidMessage(why),
        };
        let nonsense = matches!(changes, MembershipEvent::InvalidMessage(_));
        if !nonsense || self.changes.capacity() > MAX_EVENTS / 2 {
            // If the queue is full, the event is dropped rather than blocking failure detection. `members`
            // stays up to date.
            static DROPPED: Surprise = Surprise::new(|text| tracing::warn!("{text}"));
            if let Err(TrySendError::Full(_)) = self.changes.try_send(changes) {
                DROPPED.warn("the agent is falling behind: membership events are dropped");
            }
        }
    }
}
