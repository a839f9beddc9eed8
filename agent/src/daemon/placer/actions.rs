//! Runs the placer's core and executes its actions, without delaying Raft's messages (PROTOCOL paced-orders).

use std::{collections::BTreeMap, time::Duration};

use agent_core::place::{PlacerAction, PlacerEvent, lease::LeaseStep};
use agent_member::{cell::standby::is_large, silent_machine};
use host::{blocking::without_stalling, clock, ticks::instant_at};
use model::ids::NodeId;
use wire::ToAgent;

use super::{Link, PlacerLoop};

/// The quorum check interval while no quorum responds.
const NO_QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The number of nodes that get their orders before the placer waits for the transport to catch up.
const NODES_PER_BURST: usize = 64;

/// Each node's orders, in the sequence in which the core issued them.
type Orders = BTreeMap<NodeId, Vec<ToAgent>>;

impl PlacerLoop {
    pub(super) async fn event(&mut self, event: PlacerEvent) {
        self.events(vec![event]).await;
    }

    /// Passes events to the core, and sends its orders.
    pub(super) async fn events(&mut self, events: Vec<PlacerEvent>) {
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

    pub(super) fn deactivate(&mut self) {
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
