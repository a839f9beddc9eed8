//! The node's loop: a single task that owns the node's core, passes events to it in order and executes its
//! actions.

use std::{sync::Arc, time::Duration};

use agent_core::{
    event::{Action, Event},
    eviction::snapshot::Snapshot,
    node::NodeCore,
    services::LocalServices,
};
use host::{clock, ticks::instant_at};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender},
        watch,
    },
    time::{Instant, sleep_until},
};
use wire::{SessionId, Welcome};

use crate::{
    discovery::Withdrawal,
    journal::Journal,
    node_handle::NodeMsg,
    runner::Runner,
    session::{AgentEnd, ToPlacer},
    store::Store,
    sync::send_if_changed,
};

pub struct NodeLoop {
    pub core: NodeCore,
    pub store: Store,
    pub runner: Runner,
    pub journal: Journal,
    /// Receives the answer to the last hello, and then the session's reports.
    out: Option<UnboundedSender<ToPlacer>>,
    /// The open session. Reports are sent only to it.
    session: Option<(SessionId, UnboundedSender<ToPlacer>)>,
    wake: Option<Instant>,
    /// The newest snapshot, for the evictors.
    tasks: watch::Sender<Arc<Snapshot>>,
    /// Events since the last snapshot.
    unpublished: u32,
    /// The services, and the runs that are about to be stopped, for service discovery.
    services: watch::Sender<LocalServices>,
    withdrawals: UnboundedSender<Withdrawal>,
}

/// Events that may pass before a busy loop publishes a snapshot.
const MAX_UNPUBLISHED: u32 = 64;

impl NodeLoop {
    /// `services` and `withdrawals`: for service discovery.
    pub fn new(
        core: NodeCore,
        store: Store,
        runner: Runner,
        journal: Journal,
        services: watch::Sender<LocalServices>,
        withdrawals: UnboundedSender<Withdrawal>,
    ) -> NodeLoop {
        let tasks = watch::Sender::new(Arc::new(core.eviction_snapshot()));
        let out = None;
        let session = None;
        let wake = None;
        let unpublished = 0;
        NodeLoop {
            core,
            store,
            runner,
            journal,
            out,
            session,
            wake,
            tasks,
            unpublished,
            services,
            withdrawals,
        }
    }

    fn publish_services(&self) {
        send_if_changed(&self.services, self.core.local_services());
    }

    /// The node's tasks for the evictors: always the newest snapshot.
    pub fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.tasks.subscribe()
    }

    fn publish(&mut self) {
        self.unpublished = 0;
        self.publish_services();
        send_if_changed(&self.tasks, Arc::new(self.core.eviction_snapshot()));
    }

    /// Runs until all handles are dropped. `first`: the first actions of the core.
    pub async fn run(mut self, first: Vec<Action>, mut inbox: UnboundedReceiver<NodeMsg>) {
        for action in &first {
            if let Action::Remove { run, .. } = action {
                self.runner.kill_orphan(*run);
            }
        }
        self.carry_out(first);
        loop {
            // Here, and not after an event: the message that emptied the inbox may have been none.
            if self.unpublished >= MAX_UNPUBLISHED || self.unpublished > 0 && inbox.is_empty() {
                self.publish();
            }
            let wake = self.wake.unwrap_or_else(|| Instant::now() + IDLE_TIMEOUT);
            let message = tokio::select! {
                biased;
                message = inbox.recv() => match message {
                    Some(message) => message,
                    None => return,
                },
                () = sleep_until(wake) => {
                    self.wake = None;
                    NodeMsg::Event(Event::TimerFired)
                }
            };
            let event = match message {
                NodeMsg::Event(event) => event,
                NodeMsg::Read(look) => {
                    look(&self.core);
                    continue;
                }
                NodeMsg::Session(AgentEnd::Hello { hello, fresh, out }) => {
                    self.out = Some(out);
                    Event::Hello { hello, nonce: fresh }
                }
                NodeMsg::Session(AgentEnd::Order(order)) => Event::Command(order),
                NodeMsg::Session(AgentEnd::Closed(session)) => {
                    self.session.take_if(|(open, _)| *open == session);
                    Event::SessionClosed(session)
                }
            };
            let actions = self.core.handle(event, clock::now());
            self.carry_out(actions);
            self.unpublished += 1;
        }
    }

    fn carry_out(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Store { ticket, changes } => self.store.write(ticket, changes),
                Action::Welcome(welcome) => self.welcome(welcome),
                Action::Send(report) => {
                    if let Some((session, out)) = &self.session
                        && *session == report.session
                    {
                        let _ = out.send(ToPlacer::Report(report));
                    }
                }
                Action::SetTimer { mono_ms } => self.wake = Some(instant_at(mono_ms)),
                Action::RecordEvent(event) => self.journal.add(*event),
                Action::Start(start) => self.runner.start(*start),
                Action::Signal { run, signal } => self.runner.signal(run, signal),
                Action::SetLease { run, kill_at_ms } => self.runner.set_lease(run, kill_at_ms),
                Action::CancelStart { run } => self.runner.abandon(run),
                Action::Update(update) => self.runner.update(*update),
                Action::Remove { run, outcome } => self.runner.remove(run, outcome),
                Action::StartProbe { run, check, health, port, known_healthy: good } => {
                    self.runner.probe(run, check, health, port, good);
                }
                Action::StopProbes { run } => self.runner.unprobe(run),
                Action::AwaitPorts { run, ports, needed } => self.runner.await_ports(run, ports, needed),
                Action::Withdraw { run, ports } => {
                    // The task must have left the services when the withdrawal is answered.
                    self.publish_services();
                    let _ = self.withdrawals.send((run, self.runner.accept_queue(run, ports)));
                }
            }
        }
    }

    fn welcome(&mut self, welcome: Welcome) {
        let Some(out) = self.out.take() else { return };
        if let Welcome::Open { session, .. } = welcome {
            self.session = Some((session, out.clone()));
        }
        let _ = out.send(ToPlacer::Welcome(welcome));
    }
}

/// Timeout when no timer is set. Its length does not matter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
