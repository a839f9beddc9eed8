//! The node's loop: a single task that owns the node's core, passes events to it in order and executes its
//! actions.

use std::{sync::Arc, time::Duration};

use agent_core::{
    event::{Action, Event},
    eviction::snapshot::Snapshot,
    network::services::LocalServices,
    node::NodeCore,
};
use agent_member::{
    cell::session::{AgentEnd, ToPlacer},
    dir::store::Store,
    handles::node_handle::NodeMsg,
    journal::Journal,
};
use host::{clock, sync::send_if_changed, ticks::instant_at};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender},
        watch,
    },
    time::{Instant, sleep_until},
};
use wire::{SessionId, Welcome};

use crate::{discovery::Withdrawal, runner::Runner};

/// Owns the node's core and the handles needed to execute its actions.
pub struct NodeLoop {
    pub core: NodeCore,
    pub store: Store,
    pub runner: Runner,
    pub journal: Journal,
    /// The channel for the response to the latest hello, and later for the session's reports.
    out: Option<UnboundedSender<ToPlacer>>,
    /// The open session. Reports are sent only to it.
    session: Option<(SessionId, UnboundedSender<ToPlacer>)>,
    wake: Option<Instant>,
    /// The newest snapshot, for the evictors.
    tasks: watch::Sender<Arc<Snapshot>>,
    /// The number of events handled since the last snapshot.
    unpublished: u32,
    /// Publishes the services to service discovery. `withdrawals` tells it which runs are about to be
    /// stopped.
    services: watch::Sender<LocalServices>,
    withdrawals: UnboundedSender<Withdrawal>,
}

/// The number of events after which even a busy loop publishes a snapshot.
const MAX_UNPUBLISHED: u32 = 64;

impl NodeLoop {
    /// Creates the loop. `services` and `withdrawals` connect it to service discovery.
    pub fn new(
        core: NodeCore,
        store: Store,
        runner: Runner,
        journal: Journal,
        services: watch::Sender<LocalServices>,
        withdrawals: UnboundedSender<Withdrawal>,
    ) -> NodeLoop {
        let tasks = watch::Sender::new(Arc::new(core.eviction_snapshot()));

        NodeLoop {
            core,
            store,
            runner,
            journal,
            out: None,
            session: None,
            wake: None,
            tasks,
            unpublished: 0,
            services,
            withdrawals,
        }
    }

    fn publish_services(&self) {
        send_if_changed(&self.services, self.core.local_services());
    }

    /// Subscribes to the latest snapshot of the node's tasks, which the evictors read.
    pub fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.tasks.subscribe()
    }

    fn publish(&mut self) {
        self.unpublished = 0;
        self.publish_services();
        send_if_changed(&self.tasks, Arc::new(self.core.eviction_snapshot()));
    }

    /// Executes the core's `first` actions, then runs until all handles are dropped.
    pub async fn run(mut self, first: Vec<Action>, mut inbox: UnboundedReceiver<NodeMsg>) {
        for action in &first {
            if let Action::Remove { run, .. } = action {
                self.runner.kill_orphan(*run);
            }
        }
        if !first.iter().any(|action| matches!(action, Action::SetSleepers(_))) {
            // Removes the traps that an earlier agent has left.
            self.runner.set_sleepers(Arc::default());
        }
        self.carry_out(first);
        loop {
            // Publish here rather than after each event, because the message that emptied the inbox may not
            // have been an event.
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
                NodeMsg::Session(AgentEnd::Hello { hello, nonce, out }) => {
                    self.out = Some(out);
                    Event::Hello { hello, nonce }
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
                        // If the session has ended, the next one starts with a full report.
                        let _ = out.send(ToPlacer::Report(report));
                    }
                }
                Action::SetTimer { mono_ms } => self.wake = Some(instant_at(mono_ms)),
                Action::RecordEvent(event) => self.journal.add(*event),
                Action::Start(start) => self.runner.start(*start),
                Action::Signal { run, signal } => self.runner.signal(run, signal),
                Action::SetLease { run, kill_at_ms } => self.runner.set_lease(run, kill_at_ms),
                Action::Release { run } => self.runner.release(run),
                Action::CancelStart { run } => self.runner.abandon(run),
                Action::Update(update) => self.runner.update(*update),
                Action::Remove { run, outcome, keeps_files } => self.runner.remove(run, outcome, keeps_files),
                Action::StartProbe { run, check, health, port, known_healthy: good } => {
                    self.runner.probe(run, check, health, port, good);
                }
                Action::StopProbes { run } => self.runner.unprobe(run),
                Action::AwaitPorts { run, ports, published, needed } => {
                    self.runner.await_ports(run, ports, published, needed)
                }
                Action::SetSleepers(sleepers) => self.runner.set_sleepers(Arc::new(sleepers)),
                Action::Withdraw { run, ports } => {
                    // The task must be gone from the published services before the withdrawal is confirmed.
                    self.publish_services();
                    // Service discovery only stops receiving when the agent shuts down.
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
        // If the stream is already closed, the placer sends a new hello.
        let _ = out.send(ToPlacer::Welcome(welcome));
    }
}

/// Timeout when no timer is set. Its length does not matter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3_600);
