//! A node without containers: it accepts each offer, reports its usage, and pulls the ledger as an agent does.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use agent_core::{
    cell::{
        copy_sources::{CopySources, pull_delay},
        standby::{MIN_LARGE_CELL_MEMBERS, standby_report},
    },
    network::services::{LocalServices, feed::Sources},
};
use agent_member::cell::{
    peers::Peers,
    service_feed,
    session::{self, AgentEnd, ToPlacer},
    standby::OwnReport,
};
use gossip::{
    peer::Peer,
    tls::Credentials,
    transport::{Event, StreamKind, Transport},
};
use ledger::level::LEVEL;
use model::{ids::NodeId, task::State};
use tokio::{
    runtime::{Builder, Handle},
    sync::{
        mpsc::{Receiver, UnboundedSender},
        watch,
    },
    time::{sleep, timeout},
};
use wire::{
    AgentReport, FromAgent, PlacerCommand, SessionId, Welcome,
    peer_request::{PeerRequest, PeerResponse},
};

use crate::{Members, NODE_CORES, models::NodeModel};

/// The interval between usage reports, which is also the maximum wait of a pull.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
const LOWEST_PRIORITY: i32 = 19;

/// Counters summed over all nodes.
pub(crate) struct Counts {
    /// How often a voter has become the leader.
    pub(crate) elections: AtomicUsize,
    pub(crate) sessions: AtomicUsize,
    pub(crate) offers: AtomicUsize,
    pub(crate) reports: AtomicUsize,
}

pub(crate) static COUNTS: Counts = Counts {
    elections: AtomicUsize::new(0),
    sessions: AtomicUsize::new(0),
    offers: AtomicUsize::new(0),
    reports: AtomicUsize::new(0),
};
static PULLS: OnceLock<(u64, usize)> = OnceLock::new();
static IS_PAUSED: AtomicBool = AtomicBool::new(false);
static RESUMED_AFTER: AtomicU64 = AtomicU64::new(0);

/// Pauses the usage reports and ledger pulls of all nodes.
pub(crate) fn pause() {
    IS_PAUSED.store(true, Relaxed);
}

/// Ends the pause. The nodes skip the entries up to `applied`, so that catching up does not disturb the next measurement.
pub(crate) fn resume(applied: u64) {
    RESUMED_AFTER.store(applied, Relaxed);
    IS_PAUSED.store(false, Relaxed);
}

/// From now on the nodes pull the entries after `applied`. The entries that have filled the cell would take this machine too long.
pub(crate) fn begin_pulls(applied: u64, members: usize) {
    PULLS.set((applied, members)).unwrap();
}

/// Starts a thread for nodes. They stand for other machines, so they yield to any voters in this process.
pub(crate) fn thread() -> Handle {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let handle = runtime.handle().clone();
    let run = move || {
        // SAFETY: takes no pointers. On Linux, it affects only the calling thread.
        assert_eq!(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, LOWEST_PRIORITY) }, 0);
        runtime.block_on(std::future::pending::<()>())
    };
    std::thread::Builder::new().name("nodes".into()).spawn(run).unwrap();
    handle
}

/// A node that runs on loopback.
pub(crate) struct Started {
    pub(crate) peer: Peer,
    pub(crate) node: Node,
    peers: Peers,
    thread: Handle,
}

impl Started {
    /// From now on the node pulls the service list, if its cell is large.
    pub(crate) fn follow_services(&self, members: usize) {
        let peers = self.peers.clone();
        let voters = move || peers.members().keys().copied().collect();
        self.thread.spawn(self.node.clone().follow_services(self.peers.clone(), voters, move || members));
    }

    /// Closes the node's connections, and accepts no new ones.
    pub(crate) fn switch_off(&self) {
        let transport = self.peers.transport().clone();
        self.thread.spawn(async move { transport.close().await });
    }
}

/// Starts a node, and waits until it is connected to all voters.
pub(crate) async fn start(me: Credentials, number: u32, voters: watch::Receiver<Members>) -> Started {
    let id = me.subject.node;
    let ip = Ipv4Addr::from_bits(0x7f01_0001 + number);
    let (transport, events) = Transport::bind((ip, 0).into(), &me).unwrap();
    transport.stop_inviting();
    let peer = Peer::new(id, transport.local_addr().unwrap(), 1);
    let node = Node::new(id, NODE_CORES);
    let peers = Peers::new(id, transport, voters);
    connect(node.clone(), peers.clone(), events).await;
    Started { peer, node, peers, thread: Handle::current() }
}

/// Connects to the voters, which are the members of `peers`, and starts the node's loops.
pub(crate) async fn connect(node: Node, peers: Peers, mut events: Receiver<Event>) {
    let id = peers.me();
    let ids: BTreeSet<NodeId> = peers.members().keys().copied().collect();
    for voter in &ids {
        while peers.open(*voter, StreamKind::PeerRequest).await.is_err() {}
    }
    let (known, sources) = watch::channel(CopySources::default());
    known.send_modify(|sources| sources.pulled(id, ids, true));
    let phase = Duration::from_millis(id.0 % INTERVAL.as_millis() as u64);
    let reporter = node.clone();
    let own = OwnReport::default();
    tokio::spawn(keep_connected(peers.clone(), sources, node.clone(), own.clone()));
    tokio::spawn(disconnect_dead(peers.clone()));
    tokio::spawn(pull(peers, known, node.clone(), phase));
    tokio::spawn(async move {
        sleep(phase).await;
        loop {
            reporter.0.lock().unwrap().report_usage();
            sleep(INTERVAL).await;
        }
    });
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            if let Event::Stream { kind: StreamKind::Session, stream, .. } = event {
                let node = node.clone();
                let stream = tokio::io::join(stream.incoming, stream.outgoing);
                let own = own.clone();
                tokio::spawn(async move { session::agent_end(stream, &own, |end| node.handle(end)).await });
            }
        }
    });
}

/// Disconnects from dead members, as the membership thread does.
async fn disconnect_dead(peers: Peers) {
    let mut members = peers.watch();
    let before = peers.members();
    while members.changed().await.is_ok() {
        before.keys().filter(|id| !peers.is_alive(**id)).for_each(|id| peers.transport().disconnect(*id));
    }
}

/// As `ledger_copy::keep`. The nodes learn that the cell is large when their pulls begin.
async fn keep_connected(peers: Peers, sources: watch::Receiver<CopySources>, node: Node, own: OwnReport) {
    let is_large = || PULLS.get().is_some_and(|(_, members)| *members >= MIN_LARGE_CELL_MEMBERS);
    let leave_report = |mut voters: BTreeSet<NodeId>| {
        let placer = node.0.lock().unwrap().placer;
        voters.retain(|voter| is_large() && Some(*voter) != placer);
        own.refresh(&peers, voters, async {
            let model = &node.0.lock().unwrap().model;
            Some(standby_report(model.info.clone(), model.tasks.values().cloned().collect()))
        })
    };
    // Real agents do not check at the same time.
    sleep(Duration::from_millis(peers.me().0.rotate_left(32) % INTERVAL.as_millis() as u64)).await;
    peers.keep_connected(|| sources.borrow().voters().clone(), is_large, leave_report).await
}

async fn pull(peers: Peers, sources: watch::Sender<CopySources>, node: Node, phase: Duration) {
    sleep(phase).await;
    let (mut after, members) = loop {
        match PULLS.get() {
            Some(begin) => break *begin,
            None => sleep(INTERVAL).await,
        }
    };
    loop {
        while IS_PAUSED.load(Relaxed) {
            sleep(INTERVAL).await;
        }
        after = after.max(RESUMED_AFTER.load(Relaxed));
        let placer = node.0.lock().unwrap().placer;
        let from = sources.borrow().next(peers.me(), placer, |id| peers.is_alive(id));
        if let Some(from) = from.or(placer) {
            let question = PeerRequest::PullLedger {
                after,
                wait_ms: INTERVAL.as_millis() as u64,
                level: LEVEL,
                generation: Default::default(),
                changed_ms: None,
            };
            let answer = timeout(2 * INTERVAL, async {
                peers.begin(from, &question).await?.after_whole_request().next().await
            });
            let (count, voters) = match answer.await {
                Ok(Ok(PeerResponse::Entries { entries, voters, .. })) => (entries.len(), voters),
                _ => Default::default(),
            };
            after += count as u64;
            sources.send_modify(|sources| sources.pulled(from, voters, count > 0));
        }
        sleep(pull_delay(members)).await;
    }
}

/// A stand-in for the core of a node.
#[derive(Clone)]
pub(crate) struct Node(Arc<Mutex<NodeState>>);

struct NodeState {
    model: NodeModel,
    services: watch::Sender<LocalServices>,
    placer: Option<NodeId>,
    /// The current session, with the number of the next report.
    session: Option<(SessionId, UnboundedSender<ToPlacer>, u64)>,
}

impl Node {
    /// A node without cores is a voter's own, and is not counted.
    pub(crate) fn new(id: NodeId, cores: u64) -> Node {
        let mut model = NodeModel::new(id, &id.to_string(), cores, 4 * cores);
        model.info.ledger_level = LEVEL;
        let services = watch::Sender::new(LocalServices::default());
        Node(Arc::new(Mutex::new(NodeState { model, services, placer: None, session: None })))
    }

    pub(crate) fn with_model<T>(&self, act: impl FnOnce(&mut NodeModel) -> T) -> T {
        act(&mut self.0.lock().unwrap().model)
    }

    pub(crate) fn task_count(&self) -> usize {
        self.with_model(|model| model.tasks.len())
    }

    pub(crate) fn services(&self) -> watch::Receiver<LocalServices> {
        self.0.lock().unwrap().services.subscribe()
    }

    /// The number of ready tasks in the node's service list.
    pub(crate) fn endpoint_count(&self) -> usize {
        self.services().borrow().list.iter().map(|service| service.endpoints.len()).sum()
    }

    /// Pulls the service list whenever the placer does not send it. `voters` returns the live voters.
    pub(crate) async fn follow_services(
        self,
        peers: Peers,
        voters: impl Fn() -> BTreeSet<NodeId>,
        members: impl Fn() -> usize,
    ) {
        let services = self.0.lock().unwrap().services.clone();
        let sources =
            || Sources { placer: self.0.lock().unwrap().placer, voters: voters(), members: members() };
        let apply = |pulled| {
            services.send_modify(|local| local.feed.apply_pulled(Arc::make_mut(&mut local.list), pulled));
        };
        service_feed::follow(&peers, services.subscribe(), sources, apply).await;
    }

    pub(crate) fn report_no_change(&self) {
        let node = &mut *self.0.lock().unwrap();
        node.report(AgentReport::Delta(node.model.delta(&[])));
    }

    pub(crate) fn handle(&self, end: AgentEnd) {
        let node = &mut *self.0.lock().unwrap();
        match end {
            AgentEnd::Hello { hello, nonce, out } => {
                let session = SessionId { placer: hello.nonce, agent: nonce };
                let _ = out.send(ToPlacer::Welcome(Welcome::Open { session, epoch: 1 }));
                node.placer = Some(hello.placer);
                node.session = Some((session, out, 0));
                node.report_all();
                COUNTS
                    .sessions
                    .fetch_add(usize::from(node.model.info.capacity.get("cpu_milli") > 0), Relaxed);
            }
            AgentEnd::Order(order) if node.session.as_ref().is_some_and(|(id, ..)| *id == order.session) => {
                if !order.services.is_empty() {
                    node.services.send_modify(|local| {
                        local.feed.apply_sent(Arc::make_mut(&mut local.list), order.services);
                    });
                }
                node.obey(order.command)
            }
            AgentEnd::Closed(session) => drop(node.session.take_if(|(id, ..)| *id == session)),
            AgentEnd::Order(_) => {}
        }
    }
}

impl NodeState {
    fn obey(&mut self, command: PlacerCommand) {
        let key = match command {
            PlacerCommand::Offer(offer) => {
                COUNTS.offers.fetch_add(1, Relaxed);
                let key = offer.key;
                self.model.offers.insert(key, *offer);
                let accepted = self.model.accepted(key).unwrap();
                self.report(accepted);
                self.model
                    .tasks
                    .entry(key)
                    .and_modify(|task| (task.state, task.ready) = (State::Running, true));
                key
            }
            PlacerCommand::Stop { key, .. } => {
                self.model.tasks.remove(&key);
                key
            }
            _ => return,
        };
        self.report(AgentReport::Delta(self.model.delta(&[key])));
    }

    fn report_all(&mut self) {
        let is_placer = self.placer == Some(self.model.info.id);
        let mut report = self.model.full();
        if let AgentReport::Full { services, .. } = &mut report {
            self.services.send_modify(|local| *services = local.feed.open_session(&local.list, is_placer));
        }
        self.report(report);
    }

    fn report_usage(&mut self) {
        if self.session.is_none() || IS_PAUSED.load(Relaxed) {
            return;
        }
        self.model.tasks.values_mut().for_each(|task| task.usage = task.request.clone());
        let all: Vec<_> = self.model.tasks.keys().copied().collect();
        self.report(AgentReport::Delta(self.model.delta(&all)));
    }

    fn report(&mut self, report: AgentReport) {
        let Some((session, out, number)) = &mut self.session else { return };
        let report = FromAgent { session: *session, number: *number, report, profiles: Vec::new() };
        let _ = out.send(ToPlacer::Report(Box::new(report)));
        *number += 1;
        COUNTS.reports.fetch_add(1, Relaxed);
    }
}
