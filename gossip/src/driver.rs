//! Runs a `Membership` over a `Transport`, on its own thread, so that a busy agent does not look dead. Decides nothing.

mod state_sync;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use placement::ids::NodeId;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    membership::{Input, InvalidMessage, MemberState, Membership, Output},
    peer::Peer,
    tls::Credentials,
    transport::{BindError, Event, Stream, StreamKind, Transport},
};

/// Incoming streams that wait for the agent. More are refused.
const MAX_INCOMING: usize = 256;
/// Events that wait for the agent. Invalid messages may fill half of it. If the agent falls behind further, events are
/// lost; `members` is always up to date.
const MAX_EVENTS: usize = 4096;
/// Time to send the last packets after leaving.
const LEAVE_DELAY: Duration = Duration::from_millis(100);

/// Settings of a driver.
#[derive(Debug)]
pub struct Settings {
    pub me: Credentials,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The address that other nodes use. None: the one it listens on.
    pub advertise: Option<SocketAddr>,
    /// Must be greater than in any earlier start of this node.
    pub epoch: u64,
    /// Seed of the random numbers.
    pub seed: u64,
    /// Addresses of members, or their last known ones.
    pub seeds: Vec<SocketAddr>,
}

/// Membership changes, in order.
#[derive(Debug)]
pub enum MembershipEvent {
    /// A member is alive, or has another address or epoch than before.
    Up(Peer),
    /// A member is dead or has left.
    Down(Peer),
    /// Another process uses this node's key, from a copy of its data directory. `first`: it started before this one. If
    /// not, it will be told about this one.
    DuplicateNode { addr: SocketAddr, first: bool },
    /// A member sent an invalid message.
    InvalidMessage(InvalidMessage),
}

/// The driver could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("cannot start the thread for membership: {0}")]
    Thread(io::Error),
}

/// A running membership. After it is dropped, the other nodes find out by themselves.
pub struct Driver {
    /// The transport, for all other messages between nodes.
    pub transport: Transport,
    /// Membership changes.
    pub events: mpsc::Receiver<MembershipEvent>,
    /// All other members that are alive.
    pub members: watch::Receiver<BTreeMap<NodeId, Peer>>,
    /// Those of them that are suspected.
    pub suspects: watch::Receiver<BTreeSet<NodeId>>,
    /// Streams that other nodes opened, except those of the membership, and refused connections.
    pub incoming: mpsc::Receiver<Event>,
    commands: mpsc::UnboundedSender<DriverCommand>,
    thread: Option<JoinHandle<()>>,
}

enum DriverCommand {
    Leave,
    Stop,
}

/// Opens the port and starts the thread.
pub fn start(settings: Settings) -> Result<Driver, StartError> {
    let (commands, command_receiver) = mpsc::unbounded_channel();
    let (changes, change_receiver) = mpsc::channel(MAX_EVENTS);
    let (members, members_receiver) = watch::channel(BTreeMap::new());
    let (suspects, suspects_receiver) = watch::channel(BTreeSet::new());
    let (incoming, incoming_receiver) = mpsc::channel(MAX_INCOMING);
    let (ready, is_ready) = std::sync::mpsc::channel();
    let body = move || {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(ready.send(Err(StartError::Thread(error)))),
        };
        runtime.block_on(async move {
            let (transport, events) = match Transport::bind(settings.listen, &settings.me) {
                Ok(bound) => bound,
                Err(error) => return drop(ready.send(Err(error.into()))),
            };
            let addr = settings.advertise.or(transport.local_addr().ok()).unwrap_or(settings.listen);
            let me = Peer::new(settings.me.subject.node, addr, settings.epoch);
            let begun = Instant::now();
            let membership = Membership::new(me, settings.seed, Duration::ZERO);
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

    /// Leaves the cell: tells the other members, and waits until they have been told.
    pub fn leave(self) {
        let _ = self.commands.send(DriverCommand::Leave);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.commands.send(DriverCommand::Stop);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The state of the membership thread.
struct MembershipLoop {
    membership: Membership,
    transport: Transport,
    begun: Instant,
    changes: mpsc::Sender<MembershipEvent>,
    members: watch::Sender<BTreeMap<NodeId, Peer>>,
    suspects: watch::Sender<BTreeSet<NodeId>>,
    incoming: mpsc::Sender<Event>,
    /// Results of state syncs.
    seen: state_sync::Seen,
    /// Results of the search for a duplicate of this node: its address, and whether it is there and started first.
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
                    Some(DriverCommand::Leave) => {
                        self.handle(Input::Leave);
                        sleep(LEAVE_DELAY).await;
                        return self.transport.close().await;
                    }
                    Some(DriverCommand::Stop) | None => return,
                },
                event = events.recv() => match event {
                    Some(event) => self.event(event),
                    // No connection is accepted any more, so this node is of no use to others.
                    None => return,
                },
                Some((from, seen)) = heard.recv() => match self.transport.shows_worker(from) {
                    true => self.handle(Input::WorkerState(seen)),
                    false => self.handle(Input::State(seen)),
                },
                Some(Ok((later, there))) = self.sought.join_next() => self.found(later, there),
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
            // If the agent is too slow, streams are lost. The node still counts as alive.
            other => drop(self.incoming.try_send(other)),
        }
    }

    /// If no duplicate was found, or one that started later, this node takes a greater epoch. A duplicate then learns
    /// of this node and that it started first.
    fn found(&mut self, later: Peer, there: Option<bool>) {
        if let Some(first) = there {
            let _ = self.changes.try_send(MembershipEvent::DuplicateNode { addr: later.addr, first });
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
        let mut changed = false;
        for output in outputs {
            changed |= matches!(output, Output::Up(_) | Output::Down(_));
            self.output(output);
        }
        if changed {
            self.members.send_replace(self.membership.members().map(|peer| (peer.id, *peer)).collect());
        }
        if !self.suspects.borrow().iter().eq(self.membership.suspects()) {
            self.suspects.send_replace(self.membership.suspects().copied().collect());
        }
    }

    fn output(&mut self, output: Output) {
        let changes = match output {
            Output::Datagram { to, bytes } => return self.transport.datagram(to, Bytes::from(bytes)),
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
                    let age = if later.addr == own { None } else { transport.duplicate_at(later.addr).await };
                    (later, age.map(|age| age >= transport.uptime()))
                }));
            }
            Output::InvalidMessage(why) => MembershipEvent::InvalidMessage(why),
        };
        let nonsense = matches!(changes, MembershipEvent::InvalidMessage(_));
        if !nonsense || self.changes.capacity() > MAX_EVENTS / 2 {
            let _ = self.changes.try_send(changes);
        }
    }
}
