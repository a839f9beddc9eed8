//! The placer's loop: a single task that owns the placer's core. While this node is the active placer
//! (`agent_core::place::lease`), it opens a session to the agent of each member, its own included, passes
//! their messages to the core and executes the core's actions.

mod stream;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::{
    network::services::LocalServices,
    place::{
        MAX_OPENING_SESSIONS, PlacerAction, PlacerConfig, PlacerCore, PlacerEvent, last_count_change,
        lease::{LeaderObservation, LeaseStep, PlacerLease},
        mirror_events,
        node_liveness::NodeLiveness,
        release_events,
    },
};
use agent_member::{
    cell::{Acting, Cell, session::PlacerEnd, standby::is_large},
    handles::{
        node_handle::NodeHandle,
        placer_handle::{PlacerHandle, PlacerMsg},
    },
    journal::{Journal, of_cell, of_job},
    retry::Retry,
    silent_machine,
};
use api::EventRecord;
use gossip::peer::Members;
use host::{
    blocking::without_stalling,
    clock,
    sync::locked,
    ticks::{instant_at, next_tick},
};
use ledger::{Answer, Command, Entry, GangEnd, Ledger, Member, UpdateStep};
use model::{
    ids::{Activation, NodeId},
    util::shared_map::SharedMap,
};
use raft::Role;
use tokio::{
    sync::{
        Semaphore,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        watch,
    },
    task::AbortHandle,
    time::{Instant, sleep_until, timeout_at},
};
use tracing::{Instrument, debug_span};
use wire::{SessionId, ToAgent};

/// The task that owns the placer's core, its lease, and its sessions with the agents.
pub struct PlacerLoop {
    core: PlacerCore,
    lease: PlacerLease,
    liveness: NodeLiveness,
    cell: Cell,
    /// This node's agent. Its session uses a stream, like that of any other agent.
    own: NodeHandle,
    /// This node's service list, from which a new placer starts.
    services: watch::Receiver<LocalServices>,
    journal: Journal,
    inbox: UnboundedReceiver<PlacerMsg>,
    tell: UnboundedSender<PlacerMsg>,
    changed: watch::Sender<u64>,
    sessions: BTreeMap<NodeId, Link>,
    /// The backoff of each node's session, which outlives a single stream.
    redials: BTreeMap<NodeId, Arc<Mutex<stream::Redial>>>,
    /// Tracks the failures of the activation and of the core's entries.
    commits: Arc<Mutex<Retry>>,
    /// The roster and the live members that `liveness` was last updated with.
    roster: SharedMap<NodeId, Member>,
    members: Members,
    /// The nodes that may need a new stream.
    unreached: BTreeSet<NodeId>,
    opening: Arc<Semaphore>,
    dead_dials: Arc<Semaphore>,
    /// The core receives no new ledger state before this time.
    next_ledger: Instant,
    /// The core receives no messages before this time.
    next_messages: Instant,
    /// The number of streams opened so far, used to recognise messages from old streams.
    attempts: u64,
    wake: Option<Instant>,
    /// The node attempts no new activation before this time.
    patience: Option<Instant>,
}

/// The stream to an agent, being opened or open.
struct Link {
    attempt: u64,
    task: AbortHandle,
    open: Option<(SessionId, UnboundedSender<Box<ToAgent>>)>,
}

/// The first pause before another attempt to connect to a live agent, or to activate.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often an active placer checks that it still has a quorum. It also checks before each event.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The quorum check interval in a single-node cell, where the node is a quorum by itself.
const SINGLE_NODE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The quorum check interval of a resting leader. It is shorter than the time after which a placer steps down.
const RESTING_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout when no timer is set. Its length does not matter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The maximum number of messages taken from the inbox at once.
const MAX_MESSAGES_PER_PLAN: usize = 4096;
/// After each plan, new entries or reports wait for three times the plan's duration, up to this limit.
///
/// This leaves most of the CPU to the ledger during a burst of submissions, and to the sessions while a large
/// cell sends its first reports.
const MAX_PLAN_PAUSE: Duration = Duration::from_millis(100);
/// In a large cell, messages are delayed by up to this much more while sessions are waiting to be opened,
/// because each plan then examines all jobs (PROTOCOL paced-failover).
const OPENING_PAUSE: Duration = Duration::from_millis(500);
/// The time that each member adds to the shortest pause between two batches of messages. The routine reports of a
/// large cell would otherwise run the core once each.
const REPORT_PAUSE_PER_MEMBER: Duration = Duration::from_micros(2);
/// Reports skip any pause shorter than this, because timers have only millisecond resolution.
const MIN_REPORT_PAUSE: Duration = Duration::from_millis(3);
/// The environment variable with which tests shorten the 15 minutes before a service scales down.
const TEST_SCALE_WINDOW: &str = "COVEY_TEST_SCALE_WINDOW_MS";

impl PlacerLoop {
    /// Creates the loop, and a handle through which other components reach it.
    pub fn new(
        cell: Cell,
        own: NodeHandle,
        services: watch::Receiver<LocalServices>,
        journal: Journal,
    ) -> (PlacerLoop, PlacerHandle) {
        let (tell, inbox) = unbounded_channel();
        let (changed, seen) = watch::channel(0);
        let handle = PlacerHandle { inbox: tell.clone(), changed: seen };
        let commits = Retry::urgent(&journal, "cannot commit the placer's entries", RETRY_INTERVAL);
        let placer = PlacerLoop {
            core: PlacerCore::new(placer_config()),
            lease: PlacerLease::new(cell.me()),
            liveness: NodeLiveness::default(),
            cell,
            own,
            services,
            journal,
            inbox,
            tell,
            changed,
            sessions: BTreeMap::new(),
            redials: BTreeMap::new(),
            commits: Arc::new(Mutex::new(commits)),
            roster: SharedMap::new(),
            members: Members::new(),
            unreached: BTreeSet::new(),
            opening: Arc::new(Semaphore::new(MAX_OPENING_SESSIONS)),
            dead_dials: Arc::new(Semaphore::new(stream::MAX_DEAD_DIALS)),
            next_ledger: Instant::now(),
            next_messages: Instant::now(),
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
                self.open_missing_sessions(activation);
            }
            let now = Instant::now();
            let interval = self.quorum_check_interval();
            let next = match self.lease.activation() {
                Some(_) => self.wake.unwrap_or(now + IDLE_TIMEOUT).min(next_tick(interval)),
                // No event announces that a leader has regained its quorum.
                None if role.borrow().is_leader() => self.patience.unwrap_or(now + RETRY_INTERVAL),
                None => self.patience.unwrap_or(now + IDLE_TIMEOUT),
            };
            let mut messages = Vec::new();
            let entries = async {
                if self.next_ledger > now {
                    sleep_until(self.next_ledger).await;
                }
                applied.changed().await
            };
            let is_opening_many = self.opening.available_permits() == 0 && is_large(&self.cell.state());
            let received = async {
                if self.next_messages > now + MIN_REPORT_PAUSE {
                    sleep_until(self.next_messages).await;
                }
                if is_opening_many {
                    // We get a permit once no session is waiting for one. Only the wait matters, not the
                    // permit.
                    let _ = timeout_at(self.next_messages + OPENING_PAUSE, self.opening.acquire()).await;
                }
                self.inbox.recv_many(&mut messages, MAX_MESSAGES_PER_PLAN).await
            };
            tokio::select! {
                biased;
                change = role.changed() => match change {
                    Ok(()) => locked(&self.commits).reset(),
                    Err(_) => return,
                },
                change = entries => match change {
                    Ok(()) => {
                        self.new_entries().await;
                        // Also drain the inbox, so that entries and reports cannot starve each other.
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
                count = received => match count {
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

    fn quorum_check_interval(&self) -> Duration {
        if self.cell.is_single_node() {
            SINGLE_NODE_CHECK_INTERVAL
        } else if self.cell.ledger.is_resting() && self.cell.has_quorum() {
            RESTING_CHECK_INTERVAL
        } else {
            QUORUM_CHECK_INTERVAL
        }
    }

    async fn new_entries(&mut self) {
        if self.lease.activation().is_some() {
            locked(&self.commits).reset();
        }
        let begun = Instant::now();
        let ledger = self.cell.state();
        let has_new_roster = !ledger.roster.changes_since(&self.roster).is_empty();
        if let Some(before) = self.core.ledger().filter(|before| ledger.volumes.differs_from(&before.volumes))
        {
            mirror_events(&before, &ledger).into_iter().for_each(|event| self.journal.add(event));
            self.update_round_trips();
        }
        if let Some(before) = self.core.ledger() {
            let events = release_events(&before, &ledger, clock::now().wall_ms);
            events.into_iter().for_each(|event| self.journal.add(event));
        }
        self.event(PlacerEvent::Ledger(ledger)).await;
        if has_new_roster {
            self.update_liveness().await;
        }
        self.next_ledger = Instant::now() + plan_pause(begun);
    }

    /// Tells the core how far away the nodes are, if it has secondaries to place.
    fn update_round_trips(&mut self) {
        let ledger = self.cell.state();
        if ledger.volumes.mirrors().next().is_some() {
            let measured = ledger
                .roster
                .keys()
                .filter_map(|node| Some((*node, self.cell.notable_round_trip_us(*node)?)));
            self.core.set_round_trips(measured.collect());
        }
    }

    /// Handles a batch of messages. All reports in the batch share one plan, and reads see its result.
    async fn messages(&mut self, messages: Vec<PlacerMsg>) {
        let mut events = Vec::new();
        let mut reads = Vec::new();
        for message in messages {
            match message {
                PlacerMsg::Read(read) => reads.push(read),
                PlacerMsg::Session(end) => events.extend(self.session(end)),
                PlacerMsg::ProxyGates(verdicts) => events.push(PlacerEvent::ProxyGates(verdicts)),
                PlacerMsg::Loads(loads) => events.push(PlacerEvent::Loads(loads)),
                PlacerMsg::MachineSilent(node) => events.push(PlacerEvent::MachineSilent(node)),
                PlacerMsg::Over { node, attempt } => {
                    if self.sessions.get(&node).is_some_and(|link| link.attempt == attempt) {
                        self.drop_link(node);
                    }
                }
                PlacerMsg::Proposed { done } => {
                    match self.lease.on_proposal_result(done, &self.observe_leader()) {
                        Some(step) => {
                            // The events collected so far belong to the sessions of an earlier activation.
                            events.clear();
                            self.step(step).await;
                        }
                        None => self.patience = Some(Instant::now() + RETRY_INTERVAL),
                    }
                }
            }
        }
        if events.iter().any(|event| matches!(event, PlacerEvent::SessionOpened { .. })) {
            self.cell.end_start_wait(|| self.cell.state().roster.keys().all(|node| self.obeys(node)));
        }
        let begun = Instant::now();
        if !events.is_empty() {
            self.events(events).await;
            let shortest = (REPORT_PAUSE_PER_MEMBER * self.roster.len() as u32).min(MAX_PLAN_PAUSE);
            self.next_messages = Instant::now() + plan_pause(begun).max(shortest);
        }
        reads.into_iter().for_each(|read| read(&self.core));
    }

    /// Returns this node's current view of the ledger's leadership, which decides whether it may act as the
    /// placer (PROTOCOL generations, activation, placer-lease).
    fn observe_leader(&self) -> LeaderObservation {
        let ledger = &self.cell.ledger;
        let leading_term = match *ledger.role().borrow() {
            Role::Leader { term, start } => ledger.newer_copy().is_none().then_some((term, start)),
            Role::Follower { .. } | Role::Broken => None,
        };
        let state = ledger.state();
        let quorum_age_ms = ledger.millis_since_quorum_ack();
        LeaderObservation { leading_term, quorum_age_ms, activation: state.activation, placer: state.placer }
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
                self.take_over(activation).instrument(debug_span!("failover", ?activation)).await;
            }
            LeaseStep::Deactivate => self.deactivate(),
        }
    }

    /// Begins to act as the placer.
    async fn take_over(&mut self, activation: Activation) {
        locked(&self.commits).reset();
        self.cell.record_placer(Acting { node: self.cell.me(), activation });
        self.journal.node("placer", "acts as the placer from now on".to_string());
        let ledger = self.cell.state();
        self.unreached.extend(ledger.roster.keys());
        self.core.set_gather_timeout(gather_timeout_ms(&self.cell));
        self.event(PlacerEvent::Activated { activation, ledger }).await;
        self.update_round_trips();
        let earlier = (*self.services.borrow().list).clone();
        self.event(PlacerEvent::EarlierServices(earlier)).await;
        self.events(self.liveness.member_events()).await;
    }

    /// Commits this node's activation. When `propose` returns, the index of the activation is in the ledger's
    /// state.
    fn activate(&self) {
        let cell = self.cell.clone();
        let journal = self.journal.clone();
        let tell = self.tell.clone();
        let commits = self.commits.clone();
        tokio::spawn(async move {
            let is_first = !locked(&commits).is_failing();
            let failure = match cell.propose(Command::Activate { node: cell.me() }).await {
                Ok(Answer::Done { .. }) => None,
                Ok(Answer::Refused(refusal)) => {
                    if is_first {
                        journal.node("placer_failed", format!("cannot act as placer: {refusal}"));
                    }
                    Some(refusal.to_string())
                }
                Err(error) => {
                    if is_first {
                        tracing::warn!("cannot act as placer yet: {error}");
                    }
                    Some(error.to_string())
                }
            };
            let done = failure.is_none();
            if let Some(why) = failure {
                let pause = locked(&commits).failed(why);
                // The loop waits for the rest of the pause.
                tokio::time::sleep(pause.saturating_sub(RETRY_INTERVAL)).await;
            }
            // The placer's loop only stops receiving when the agent shuts down.
            let _ = tell.send(PlacerMsg::Proposed { done });
        });
    }

    /// Updates the liveness of the roster's nodes, and passes changes to the core.
    async fn update_liveness(&mut self) {
        let events = self.liveness_changes();
        for event in &events {
            if let PlacerEvent::MemberAlive(node) = *event {
                // A node that is alive again is contacted at once, not after the last attempt has timed out.
                if self.sessions.get(&node).is_some_and(|link| link.open.is_none()) {
                    self.drop_link(node);
                }
            }
        }
        self.events(events).await;
    }

    /// Examines only the nodes that have changed in the roster or in the membership.
    fn liveness_changes(&mut self) -> Vec<PlacerEvent> {
        let roster = self.cell.state().roster.clone();
        let members = self.cell.peers.members();
        let mut changed: BTreeSet<NodeId> =
            roster.changes_since(&self.roster).into_iter().map(|(node, ..)| *node).collect();
        self.unreached.extend(&changed);
        changed.extend(members.changes_since(&self.members).into_iter().map(|(node, ..)| *node));
        let now_ms = clock::now().mono_ms;
        let mut events = Vec::new();
        for node in changed {
            if roster.contains_key(&node) {
                let is_alive = node == self.cell.me() || members.contains_key(&node);
                events.extend(self.liveness.set(node, is_alive, now_ms));
            } else {
                self.liveness.remove(node);
            }
        }
        self.roster = roster;
        self.members = members;
        events
    }

    /// Opens a stream to each member that has none.
    fn open_missing_sessions(&mut self, activation: Activation) {
        let state = self.cell.state();
        let mut missing = std::mem::take(&mut self.unreached);
        for node in missing.iter().filter(|node| !state.roster.contains_key(*node)) {
            self.redials.remove(node);
        }
        missing.retain(|node| state.roster.contains_key(node) && !self.sessions.contains_key(node));
        for node in missing {
            self.attempts += 1;
            let attempt = self.attempts;
            let task = tokio::spawn(self.serve(node, activation, attempt));
            self.sessions.insert(node, Link { attempt, task: task.abort_handle(), open: None });
        }
    }

    /// Closes the stream to a node. The next iteration of the loop opens a new one.
    fn drop_link(&mut self, node: NodeId) {
        self.sessions.remove(&node).into_iter().for_each(|link| link.task.abort());
        self.unreached.insert(node);
    }

    fn session(&mut self, end: PlacerEnd) -> Option<PlacerEvent> {
        match end {
            PlacerEnd::Opened { node, session, orders } => {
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
}

fn placer_config() -> PlacerConfig {
    let usual = PlacerConfig::default();
    let window_ms = std::env::var(TEST_SCALE_WINDOW).ok().and_then(|text| text.parse::<u64>().ok());
    PlacerConfig { scale_window_ms: window_ms.unwrap_or(usual.scale_window_ms), ..usual }
}

/// How long a new placer waits for first reports. Each takes a round trip, and a flush of the node's promise.
fn gather_timeout_ms(cell: &Cell) -> u64 {
    let allowance =
        agent_core::cell::allowance::for_write(cell.peers.longest_round_trip(), cell.ledger.flush_time());
    PlacerConfig::default().gather_timeout_ms + allowance.as_millis() as u64
}

/// The pause after a plan that began at this time and has just ended.
fn plan_pause(begun: Instant) -> Duration {
    (begun.elapsed() * 3).min(MAX_PLAN_PAUSE)
}

// The entries that the placer's core proposes.

impl PlacerLoop {
    /// Proposes an entry. If that fails, or is skipped to back off, the core proposes it again.
    fn propose(&self, command: Command) {
        if locked(&self.commits).should_skip(clock::now().mono_ms) {
            return;
        }
        if matches!(&command, Command::Leases(changes) if !changes.granted.is_empty())
            && self.may_be_outdated()
        {
            return;
        }
        if let Command::Mirror(step) = &command {
            tracing::debug!(volume = %step.key, change = ?step.change, "the placer proposes a step of a mirror");
        }
        let event = match command {
            Command::Thaw { .. } => Some(of_cell("thawed", "the freeze has expired".into())),
            _ => self.failed_update(&command).or_else(|| self.ended_attempt(&command)),
        };
        let entry = Entry::new(None, clock::now().wall_ms, command);
        let ledger = self.cell.ledger.clone();
        let journal = self.journal.clone();
        let commits = self.commits.clone();
        tokio::spawn(async move {
            match (ledger.propose(&entry).await, event) {
                (Ok(Answer::Done { changed: true, .. }), Some(event)) => journal.add(event),
                (Ok(Answer::Done { changed: true, .. }), None) => {
                    count_changes(&ledger.state(), &entry).into_iter().for_each(|event| journal.add(event));
                }
                (Ok(_), _) => {}
                (Err(error), _) => {
                    let mut commits = locked(&commits);
                    if !commits.is_failing() {
                        tracing::warn!("cannot commit the placer's entry yet: {error}");
                    }
                    // The core has its own timers, so the pause takes effect through `should_skip`.
                    let _ = commits.failed(error);
                }
            }
        });
    }

    /// Whether the cell may have been recovered without this node (PROTOCOL unheard-nodes). A member that has
    /// a session with this placer cannot have recovered it.
    fn may_be_outdated(&self) -> bool {
        self.roster.keys().any(|node| !self.obeys(node) && self.cell.may_have_recovered(*node))
    }

    fn obeys(&self, node: &NodeId) -> bool {
        self.sessions.get(node).is_some_and(|link| link.open.is_some())
    }

    /// Returns the event to record if the command stops a gang before it has succeeded.
    fn ended_attempt(&self, command: &Command) -> Option<EventRecord> {
        let Command::StepUpdate { uid, step: UpdateStep::EndAttempt { attempt, end, .. }, .. } = command
        else {
            return None;
        };
        if matches!(**end, GangEnd::Succeeded { .. }) {
            return None;
        }
        let job = self.core.view()?.0.by_uid(*uid)?;
        let text = format!("attempt {} of the gang ended because {end}", attempt.saturating_add(1));
        Some(of_job("gang_stopped", &job.key, text))
    }

    /// Returns the event to record if the command rolls back or halts an update.
    fn failed_update(&self, command: &Command) -> Option<EventRecord> {
        let Command::StepUpdate { uid, step, .. } = command else { return None };
        let (kind, what, reason) = match step {
            UpdateStep::GoBack { reason, .. } => ("rolled_back", "was rolled back", reason),
            UpdateStep::Halt { reason, .. } => ("update_halted", "is halted", reason),
            _ => return None,
        };
        let job = self.core.view()?.0.by_uid(*uid)?;
        let version = job.record.open_update()?.to.number;
        Some(of_job(kind, &job.key, format!("the update to version {version} {what}: {reason}")))
    }
}

/// Returns an event for each count that an applied entry has changed. The ledger may have granted less than was proposed.
fn count_changes(ledger: &Ledger, entry: &Entry) -> Vec<EventRecord> {
    let Command::Autoscale { jobs } = &entry.command else { return Vec::new() };
    let events = jobs.iter().filter_map(|proposal| {
        let (key, record) = ledger.job_by_uid(proposal.uid)?;
        let change = record.current_count?.change?;
        let text = last_count_change(record)?;
        (change.at_ms == entry.at_ms).then(|| of_job("autoscaled", key, text))
    });
    events.collect()
}

// Runs the placer's core and executes its actions, without delaying Raft's messages (PROTOCOL paced-orders).

/// The quorum check interval while no quorum responds.
const NO_QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The number of nodes that get their orders before the placer waits for the transport to catch up.
const NODES_PER_BURST: usize = 64;

/// Each node's orders, in the sequence in which the core issued them.
type Orders = BTreeMap<NodeId, Vec<ToAgent>>;

impl PlacerLoop {
    async fn event(&mut self, event: PlacerEvent) {
        self.events(vec![event]).await;
    }

    /// Passes events to the core, and sends its orders.
    async fn events(&mut self, events: Vec<PlacerEvent>) {
        if events.is_empty() || !self.await_quorum().await {
            return;
        }
        for (sent, (node, orders)) in self.handle(events).into_iter().enumerate() {
            if sent > 0 && sent.is_multiple_of(NODES_PER_BURST) {
                self.cell.peers.transport().catch_up().await;
            }
            // The lease may have expired during the plan or the last burst.
            if sent.is_multiple_of(NODES_PER_BURST) && !self.await_quorum().await {
                return;
            }
            self.send(node, orders);
        }
    }

    /// Makes an active placer wait until a quorum has responded recently, because it must not send orders without
    /// one. Returns `false` if the placer has stepped down instead.
    async fn await_quorum(&mut self) -> bool {
        while self.lease.activation().is_some() && !self.lease.is_active(&self.observe_leader()) {
            if let Some(LeaseStep::Deactivate) = self.lease.update(&self.observe_leader()) {
                self.deactivate();
                return false;
            }
            tokio::time::sleep(NO_QUORUM_CHECK_INTERVAL).await;
        }
        true
    }

    fn deactivate(&mut self) {
        // Commands that are still in the streams are dropped with them.
        for link in std::mem::take(&mut self.sessions).into_values() {
            link.task.abort();
        }
        self.redials.clear();
        self.wake = None;
        self.journal.node("placer", "no longer acts as the placer".to_string());
        self.handle(vec![PlacerEvent::Deposed]);
    }

    /// Runs the core, and executes all its actions but the orders.
    fn handle(&mut self, events: Vec<PlacerEvent>) -> Orders {
        if self.lease.activation().is_some() {
            silent_machine::probe_dead(&events, &self.cell, &self.tell);
        }
        let _span =
            tracing::debug_span!("plan", ledger = self.cell.state().applied, events = events.len()).entered();
        let mut orders = Orders::new();
        for action in self.run_core(events) {
            match action {
                PlacerAction::Send { node, message } => orders.entry(node).or_default().push(message),
                PlacerAction::CloseSession { node, session } => {
                    if let Some(link) = self.sessions.get_mut(&node)
                        && link.open.take_if(|(open, _)| *open == session).is_some()
                    {
                        self.drop_link(node);
                    }
                }
                PlacerAction::Propose(command) => self.propose(command),
                PlacerAction::ViewChanged => self.changed.send_modify(|n| *n += 1),
                PlacerAction::SetTimer { mono_ms } => self.wake = Some(instant_at(mono_ms)),
            }
        }
        for (node, messages) in &orders {
            tracing::debug!(%node, count = messages.len(), "the plan has orders");
        }
        orders
    }

    /// A plan for a large cell can outlast the lease. A worker that is busy for so long may hold up all timers of
    /// the runtime, and with them Raft's heartbeats, even if the other workers are idle.
    fn run_core(&mut self, events: Vec<PlacerEvent>) -> Vec<PlacerAction> {
        let may_take_long = self.lease.activation().is_some() && is_large(&self.cell.state());
        let run = || self.core.handle_all(clock::now(), events);
        if may_take_long { without_stalling(run) } else { run() }
    }

    fn send(&self, node: NodeId, orders: Vec<ToAgent>) {
        let Some(Link { open: Some((session, outbox)), .. }) = self.sessions.get(&node) else { return };
        for order in orders.into_iter().filter(|order| order.session == *session) {
            // If the session has ended, the core is about to learn that, and the next session starts with a full
            // report.
            let _ = outbox.send(Box::new(order));
        }
    }
}
