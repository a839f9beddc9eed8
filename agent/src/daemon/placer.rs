//! The placer's loop: a single task that owns the placer's core. While this node is the active placer
//! (`agent_core::place::lease`), it opens a session to the agent of each member, its own included, passes
//! their messages to the core and executes the core's actions.

use std::{collections::BTreeMap, future::Future, time::Duration};

use agent_core::place::{
    PlacerAction, PlacerConfig, PlacerCore, PlacerEvent,
    lease::{LeaderObservation, LeaseStep, PlacerLease},
    node_liveness::NodeLiveness,
};
use gossip::transport::StreamKind;
use host::clock;
use ledger::Role;
use placement::{
    ids::{Activation, NodeId},
    ledger::{Answer, Command, Entry},
};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        watch,
    },
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use wire::{Hello, PROTOCOL, SessionId, ToAgent};

use super::{session_stream::SessionStream, silent_machine};
use crate::placer_handle::{PlacerHandle, PlacerMsg};
use crate::{
    cell::{Acting, Cell},
    journal::Journal,
    node_handle::NodeHandle,
    session::{self, PlacerEnd},
};

pub struct PlacerLoop {
    core: PlacerCore,
    lease: PlacerLease,
    liveness: NodeLiveness,
    cell: Cell,
    /// This node's agent. Its session uses a stream, like that of any other agent.
    own: NodeHandle,
    journal: Journal,
    inbox: UnboundedReceiver<PlacerMsg>,
    tell: UnboundedSender<PlacerMsg>,
    changed: watch::Sender<u64>,
    sessions: BTreeMap<NodeId, Link>,
    /// Number of streams opened so far. It identifies messages from old streams.
    attempts: u64,
    wake: Option<Instant>,
    /// No new activation attempt before this time.
    patience: Option<Instant>,
}

/// The stream to an agent, being opened or open.
struct Link {
    attempt: u64,
    task: AbortHandle,
    open: Option<(SessionId, UnboundedSender<ToAgent>)>,
}

/// Pause before the next attempt to connect to a live agent, or to activate.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The same for a node that is not alive.
const DEAD_NODE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which an active placer checks that a majority still answers. It also checks before each event.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval of this check while no majority answers.
const NO_QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout when no timer is set. Its length does not matter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The most messages that are taken from the inbox at once.
const MAX_MESSAGES_PER_PLAN: usize = 4096;
/// Buffer size of the stream to this node's own agent, in bytes.
const PIPE_BYTES: usize = 64 << 10;

impl PlacerLoop {
    pub fn new(cell: Cell, own: NodeHandle, journal: Journal) -> (PlacerLoop, PlacerHandle) {
        let (tell, inbox) = unbounded_channel();
        let (changed, seen) = watch::channel(0);
        let handle = PlacerHandle { inbox: tell.clone(), changed: seen };
        let placer = PlacerLoop {
            core: PlacerCore::new(PlacerConfig::default()),
            lease: PlacerLease::new(cell.me()),
            liveness: NodeLiveness::default(),
            cell,
            own,
            journal,
            inbox,
            tell,
            changed,
            sessions: BTreeMap::new(),
            attempts: 0,
            wake: None,
            patience: None,
        };
        (placer, handle)
    }

    /// Runs until the ledger is shut down.
    pub async fn run(mut self) {
        let mut role = self.cell.ledger.role();
        let mut applied = self.cell.ledger.applied_index();
        let mut members = self.cell.peers.watch();
        self.update_liveness().await;
        loop {
            self.update_lease().await;
            if let Some(activation) = self.lease.activation() {
                self.reach(activation);
            }
            let now = Instant::now();
            let next = match self.lease.activation() {
                Some(_) => self.wake.unwrap_or(now + IDLE_TIMEOUT).min(now + QUORUM_CHECK_INTERVAL),
                None => self.patience.unwrap_or(now + IDLE_TIMEOUT),
            };
            let mut messages = Vec::new();
            tokio::select! {
                biased;
                change = role.changed() => if change.is_err() { return },
                change = applied.changed() => match change {
                    Ok(()) => {
                        self.event(PlacerEvent::Ledger(self.cell.state())).await;
                        self.update_liveness().await;
                        // Neither a stream of entries nor one of reports may keep the other waiting.
                        messages.extend(std::iter::from_fn(|| self.inbox.try_recv().ok()).take(MAX_MESSAGES_PER_PLAN));
                        self.messages(messages).await;
                    }
                    Err(_) => return,
                },
                // The transport is closed, so the agent is ending.
                change = members.changed() => match change {
                    Ok(()) => self.update_liveness().await,
                    Err(_) => return,
                },
                count = self.inbox.recv_many(&mut messages, MAX_MESSAGES_PER_PLAN) => match count {
                    0 => return,
                    _ => self.messages(messages).await,
                },
                () = sleep_until(next) => {
                    self.patience = None;
                    if self.wake.take_if(|at| *at <= Instant::now()).is_some() {
                        self.event(PlacerEvent::TimerFired).await;
                    }
                }
            }
        }
    }

    /// Reports that arrive together get one plan. Reads see its result.
    async fn messages(&mut self, messages: Vec<PlacerMsg>) {
        let (mut events, mut reads) = (Vec::new(), Vec::new());
        for message in messages {
            match message {
                PlacerMsg::Read(read) => reads.push(read),
                PlacerMsg::Session(end) => events.extend(self.session(end)),
                PlacerMsg::MachineSilent(node) => events.push(PlacerEvent::MachineSilent(node)),
                PlacerMsg::Over { node, attempt } => {
                    if self.sessions.get(&node).is_some_and(|link| link.attempt == attempt) {
                        self.sessions.remove(&node);
                    }
                }
                PlacerMsg::Proposed { done } => {
                    match self.lease.on_proposal_result(done, &self.observe_leader()) {
                        Some(step) => {
                            // They belong to the sessions of an earlier activation.
                            events.clear();
                            self.step(step).await;
                        }
                        None => self.patience = Some(Instant::now() + RETRY_INTERVAL),
                    }
                }
            }
        }
        self.events(events).await;
        reads.into_iter().for_each(|read| read(&self.core));
    }

    /// This node's present view of the ledger's leadership (PROTOCOL 3, 5, 6).
    fn observe_leader(&self) -> LeaderObservation {
        let ledger = &self.cell.ledger;
        let leads = match *ledger.role().borrow() {
            Role::Leader { term, start } => Some((term, start)),
            Role::Follower { .. } | Role::Broken => None,
        };
        let state = ledger.state();
        let (activation, placer) = (state.activation, state.placer);
        LeaderObservation {
            leading_term: leads,
            quorum_age_ms: ledger.millis_since_quorum_ack(),
            activation,
            placer,
        }
    }

    async fn update_lease(&mut self) {
        if self.patience.is_none_or(|until| until <= Instant::now())
            && let Some(step) = self.lease.update(&self.observe_leader())
        {
            self.step(step).await;
        }
    }

    async fn step(&mut self, step: LeaseStep) {
        match step {
            LeaseStep::Propose => self.activate(),
            LeaseStep::Activate(activation) => {
                self.cell.heard(Acting { node: self.cell.me(), activation });
                self.journal.node("placer", "acts as the placer from now on".to_string());
                let ledger = self.cell.state();
                self.event(PlacerEvent::Activated { activation, ledger }).await;
                if let Some(known) = self.own.read(|core| core.local_services()).await {
                    self.event(PlacerEvent::EarlierServices((*known.list).clone())).await;
                }
                self.events(self.liveness.member_events()).await;
            }
            LeaseStep::Deactivate => {
                // Commands that are still in the streams are dropped with them.
                for link in std::mem::take(&mut self.sessions).into_values() {
                    link.task.abort();
                }
                self.wake = None;
                self.journal.node("placer", "acts as the placer no more".to_string());
                self.handle(vec![PlacerEvent::Deposed]);
            }
        }
    }

    /// Commits this node's activation. When `propose` returns, the index of the activation is in the ledger's
    /// state.
    fn activate(&self) {
        let me = self.cell.me();
        let entry = Entry::new(None, clock::now().wall_ms, Command::Activate { node: me });
        let (ledger, journal, tell) = (self.cell.ledger.clone(), self.journal.clone(), self.tell.clone());
        tokio::spawn(async move {
            let done = match ledger.propose(&entry).await {
                Ok(Answer::Done { .. }) => true,
                Ok(Answer::Refused(refusal)) => {
                    journal.node("placer_failed", format!("cannot act as placer: {refusal}"));
                    false
                }
                Err(error) => {
                    tracing::warn!("cannot act as placer yet: {error}");
                    false
                }
            };
            let _ = tell.send(PlacerMsg::Proposed { done });
        });
    }

    /// Updates the liveness of the roster's nodes, and passes changes to the core.
    async fn update_liveness(&mut self) {
        let (ledger, alive) = (self.cell.state(), self.cell.peers.alive());
        let events = self.liveness.update(ledger.roster.keys().copied(), &alive, clock::now().mono_ms);
        drop(ledger);
        for event in &events {
            if let PlacerEvent::MemberAlive(node) = *event {
                // A node that is alive again is contacted at once, not after the last attempt has timed out.
                if let Some(link) = self.sessions.get(&node).filter(|link| link.open.is_none()) {
                    link.task.abort();
                    self.sessions.remove(&node);
                }
            }
        }
        self.events(events).await;
    }

    async fn event(&mut self, event: PlacerEvent) {
        self.events(vec![event]).await;
    }

    /// Passes events to the core. While this node is the active placer, they wait until a majority
    /// has answered recently: without a majority, the core must not send commands.
    async fn events(&mut self, events: Vec<PlacerEvent>) {
        if events.is_empty() {
            return;
        }
        while self.lease.activation().is_some() && !self.lease.is_active(&self.observe_leader()) {
            if let Some(LeaseStep::Deactivate) = self.lease.update(&self.observe_leader()) {
                Box::pin(self.step(LeaseStep::Deactivate)).await;
                return;
            }
            tokio::time::sleep(NO_QUORUM_CHECK_INTERVAL).await;
        }
        self.handle(events);
    }

    /// Opens a stream to each member that has none.
    fn reach(&mut self, activation: Activation) {
        let state = self.cell.state();
        let missing: Vec<NodeId> =
            state.roster.keys().filter(|node| !self.sessions.contains_key(node)).copied().collect();
        drop(state);
        for node in missing {
            self.attempts += 1;
            let attempt = self.attempts;
            let task = tokio::spawn(self.serve(node, activation, attempt));
            self.sessions.insert(node, Link { attempt, task: task.abort_handle(), open: None });
        }
    }

    /// Serves a session with a node, from the opening of its stream to its end.
    fn serve(&self, node: NodeId, activation: Activation, attempt: u64) -> impl Future<Output = ()> + use<> {
        let (cell, own, tell) = (self.cell.clone(), self.own.clone(), self.tell.clone());
        let me = cell.me();
        let hello = Hello { protocol: PROTOCOL.to_string(), placer: me, activation, nonce: session::fresh() };
        async move {
            let forward = |end| {
                let _ = tell.send(PlacerMsg::Session(end));
            };
            let ended = if node == me {
                let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
                tokio::spawn(async move {
                    if let Err(error) = session::agent_end(theirs, |end| own.session(end)).await {
                        tracing::debug!("the session of this node's own placer ended: {error}");
                    }
                });
                session::placer_end(ours, node, hello, forward).await.map_err(|e| e.to_string())
            } else {
                match cell.peers.open(node, StreamKind::Session).await {
                    Ok(stream) => {
                        let stream = SessionStream::new(stream);
                        session::placer_end(stream, node, hello, forward).await.map_err(|e| e.to_string())
                    }
                    Err(error) => Err(error.to_string()),
                }
            };
            if let Err(error) = ended {
                tracing::debug!("the session with {}: {error}", cell.name(node));
            }
            tokio::time::sleep(if cell.peers.is_alive(node) {
                RETRY_INTERVAL
            } else {
                DEAD_NODE_RETRY_INTERVAL
            })
            .await;
            let _ = tell.send(PlacerMsg::Over { node, attempt });
        }
    }

    fn session(&mut self, end: PlacerEnd) -> Option<PlacerEvent> {
        match end {
            PlacerEnd::Opened { node, session, orders, .. } => {
                self.sessions.get_mut(&node)?.open = Some((session, orders));
                Some(PlacerEvent::SessionOpened { node, session })
            }
            PlacerEnd::Report { node, report } => Some(PlacerEvent::Report { node, message: report }),
            PlacerEnd::Closed { node, session } => {
                let link = self.sessions.get_mut(&node)?;
                link.open.take_if(|(open, _)| *open == session);
                Some(PlacerEvent::SessionClosed { node, session })
            }
        }
    }

    fn handle(&mut self, events: Vec<PlacerEvent>) {
        if self.lease.activation().is_some() {
            silent_machine::probe_dead(&events, &self.cell.peers, &self.tell);
        }
        for action in self.core.handle_all(clock::now(), events) {
            match action {
                PlacerAction::Send { node, message: order } => {
                    if let Some(Link { open: Some((session, orders)), .. }) = self.sessions.get(&node)
                        && *session == order.session
                    {
                        let _ = orders.send(order);
                    }
                }
                PlacerAction::CloseSession { node, session } => {
                    if let Some(link) = self.sessions.get_mut(&node)
                        && link.open.take_if(|(open, _)| *open == session).is_some()
                    {
                        link.task.abort();
                        self.sessions.remove(&node);
                    }
                }
                PlacerAction::Propose(command) => self.propose(command),
                PlacerAction::ViewChanged => self.changed.send_modify(|n| *n += 1),
                PlacerAction::SetTimer { mono_ms } => {
                    let wait = mono_ms.saturating_sub(clock::now().mono_ms);
                    self.wake = Some(Instant::now() + Duration::from_millis(wait));
                }
            }
        }
    }

    /// Proposes an entry. If that fails, the core proposes it again.
    fn propose(&self, command: Command) {
        let entry = Entry::new(None, clock::now().wall_ms, command);
        let ledger = self.cell.ledger.clone();
        tokio::spawn(async move {
            if let Err(error) = ledger.propose(&entry).await {
                tracing::warn!("the ledger did not take an entry of the placer yet: {error}");
            }
        });
    }
}
