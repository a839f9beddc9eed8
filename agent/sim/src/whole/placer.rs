//! The placer role of a simulated agent. `agent_core::place::lease` decides when the agent may act, and it
//! then keeps a session with every node in the roster.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use agent_core::place::{
    PlacerAction, PlacerConfig, PlacerCore, PlacerEvent,
    lease::{LeaderObservation, LeaseStep, MAX_QUORUM_AGE_MS, PlacerLease},
    node_liveness::NodeLiveness,
};
use ledger::{Answer, Command, Entry, Ledger};
use model::ids::{Activation, NodeId};
use openraft::{EmptyNode, Raft, RaftMetrics, ServerState};
use placement::view::NodeStatus;
use raft::{LedgerView, ResponseTracker};
use tokio::sync::watch;

use super::{
    features::updates::without_rule,
    rules::Rule,
    sessions::Session,
    stream::{Direction, Frame},
    world::{World, now_ms},
};
use crate::{
    cell::propose,
    net::SimTypeConfig,
    runtime::{sleep, spawn_in},
};

/// Time between two attempts to reach an agent, or to activate this node.
pub(super) const RETRY_INTERVAL_MS: u64 = 200;
/// Replaces the 15 minutes before a service scales down, which would take too long to simulate.
pub(super) const SCALE_WINDOW_MS: u64 = 16_000;

pub(super) struct Placer {
    pub(super) core: PlacerCore,
    pub(super) lease: PlacerLease,
    pub(super) liveness: NodeLiveness,
    pub(super) raft: Raft<SimTypeConfig>,
    pub(super) responses: ResponseTracker,
    pub(super) view: Arc<LedgerView>,
    metrics: watch::Receiver<RaftMetrics<NodeId, EmptyNode>>,
    /// The time at which the leader sent the latest message that a quorum has acknowledged, as estimated by
    /// `observe_metrics`.
    acked_ms: u64,
    observed_ms: u64,
    /// The index of the newest ledger that was queued for the core.
    applied: u64,
    pub(super) known: Arc<Ledger>,
    /// The node attempts no new activation before this time.
    retry_at_ms: u64,
    pub(super) changing_voters: bool,
    /// Events that are held back until a quorum responds.
    queued: VecDeque<PlacerEvent>,
    pub(super) sessions: BTreeMap<NodeId, Session>,
    /// Identifies the latest `SetTimer` action. Earlier timers are ignored.
    wake: u64,
}

impl Placer {
    pub(super) fn new(
        id: NodeId,
        raft: Raft<SimTypeConfig>,
        view: Arc<LedgerView>,
        heard: ResponseTracker,
    ) -> Placer {
        Placer {
            core: PlacerCore::new(PlacerConfig {
                checks_plans: true,
                scale_window_ms: SCALE_WINDOW_MS,
                ..PlacerConfig::default()
            }),
            lease: PlacerLease::new(id),
            liveness: NodeLiveness::default(),
            metrics: raft.metrics(),
            raft,
            responses: heard,
            view,
            acked_ms: 0,
            observed_ms: now_ms(),
            applied: 0,
            known: Arc::default(),
            retry_at_ms: 0,
            changing_voters: false,
            queued: VecDeque::new(),
            sessions: BTreeMap::new(),
            wake: 0,
        }
    }

    /// Reads the metrics if they have changed since the last check. The exact time of the change is not known.
    fn observe_metrics(&mut self) {
        if self.metrics.has_changed().unwrap_or(false) {
            let ago = self.metrics.borrow_and_update().millis_since_quorum_ack;
            let acked = ago.map_or(0, |ago| self.observed_ms.saturating_sub(ago));
            self.acked_ms = self.acked_ms.max(acked);
        }
        self.observed_ms = now_ms();
    }

    fn observation(&self, without: Option<Rule>) -> LeaderObservation {
        let metrics = self.metrics.borrow();
        let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
        let alone = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
        let ledger = self.view.ledger();
        let age = if alone || without == Some(Rule::QuorumCheck) {
            0
        } else {
            now_ms().saturating_sub(self.acked_ms)
        };
        LeaderObservation {
            leading_term: leads.then_some((metrics.current_term, 1)),
            quorum_age_ms: leads.then_some(age),
            activation: ledger.activation,
            placer: ledger.placer,
        }
    }

    /// The state of the Raft core, for error messages.
    pub(super) fn shown(&self) -> String {
        let metrics = self.metrics.borrow();
        format!("{:?}: {}", metrics.running_state, *metrics)
    }

    fn votes(&self) -> bool {
        let metrics = self.metrics.borrow();
        metrics.membership_config.membership().voter_ids().any(|id| id == metrics.id)
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.observation(None).quorum_age_ms.is_some_and(|age_ms| age_ms < MAX_QUORUM_AGE_MS)
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow().current_leader
    }
}

impl World {
    /// Runs every `TICK_INTERVAL`.
    pub(super) fn tick(&mut self, id: NodeId) {
        let Some(agent) = self.agents.get_mut(&id) else { return };
        agent.placer.observe_metrics();
        let alive = agent.swim.alive();
        let ledger = agent.placer.view.ledger();
        let events = agent.placer.liveness.update(ledger.roster.keys().copied(), &alive, now_ms());
        if ledger.applied != agent.placer.applied {
            agent.placer.applied = ledger.applied;
            self.read_entries(id);
            self.checks.acked_in(&ledger);
            let ledger = self.ledger(id);
            self.checks.ledger(&ledger);
            self.count_updates(&ledger);
            let known = self.machines[&id].info.ledger_level;
            let votes = self.agents[&id].placer.votes();
            if votes && ledger.level > known {
                let text =
                    format!("n{} votes on a ledger of level {}, and knows level {known}", id.0, ledger.level);
                self.checks.fail("levels", text);
            }
            self.queue_placer_event(id, PlacerEvent::Ledger(ledger.clone()));
        }
        for event in events {
            if let PlacerEvent::MemberAlive(node) = event {
                self.contact_again(id, node);
            }
            self.queue_placer_event(id, event);
        }
        self.handle_queued(id);
        self.open_sessions(id);
        self.leave_standby_report(id);
        // Every fifth tick, which is twice as often as in the real agent.
        if now_ms() % 100 < 20 {
            self.manage_voters(id);
        }
    }

    /// Updates the lease. Returns whether this node acts as the placer.
    fn update_lease(&mut self, id: NodeId) -> bool {
        let without = self.disabled_rule;
        let Some(placer) = self.agents.get_mut(&id).map(|agent| &mut agent.placer) else { return false };
        if placer.lease.activation().is_none() && now_ms() < placer.retry_at_ms {
            return false;
        }
        let observation = placer.observation(without);
        match placer.lease.update(&observation) {
            Some(LeaseStep::Propose) => self.activate(id),
            Some(step) => self.apply_lease_step(id, step),
            None => {}
        }
        self.agents[&id].placer.lease.activation().is_some()
    }

    fn activate(&mut self, id: NodeId) {
        let agent = &self.agents[&id];
        let raft = agent.placer.raft.clone();
        let epoch = agent.epoch;
        let world = self.weak();
        let at_ms = self.machines[&id].now().wall_ms;
        let entry = Entry::new(None, at_ms, Command::Activate { node: id });
        let skips =
            self.disabled_rule == Some(Rule::NewActivation) && agent.placer.view.ledger().placer == Some(id);
        spawn_in(agent.group, async move {
            let done = skips || matches!(propose(&raft, &entry).await, Some(Answer::Done { .. }));
            let Some(world) = world.upgrade() else { return };
            let mut world = world.lock().unwrap();
            let without = world.disabled_rule;
            let Some(agent) = world.agents.get_mut(&id).filter(|agent| agent.epoch == epoch) else { return };
            agent.placer.observe_metrics();
            let observation = agent.placer.observation(without);
            agent.placer.retry_at_ms = now_ms() + RETRY_INTERVAL_MS;
            if let Some(step) = agent.placer.lease.on_proposal_result(done, &observation) {
                world.apply_lease_step(id, step);
            }
        });
    }

    fn apply_lease_step(&mut self, id: NodeId, step: LeaseStep) {
        match step {
            LeaseStep::Propose => {}
            LeaseStep::Activate(activation) => self.begin_placing(id, activation),
            LeaseStep::Deactivate => {
                self.log(|_| format!("n{} is no longer the placer", id.0));
                let placer = &mut self.agents.get_mut(&id).unwrap().placer;
                placer.retry_at_ms = now_ms() + RETRY_INTERVAL_MS;
                placer.queued.clear();
                let links = std::mem::take(&mut placer.sessions);
                links.into_values().filter_map(|link| link.stream).for_each(|stream| self.reset(stream));
                self.handle_placer_event(id, PlacerEvent::Deposed);
            }
        }
    }

    fn begin_placing(&mut self, id: NodeId, activation: Activation) {
        self.log(|_| format!("n{} acts as the placer {activation:?}", id.0));
        self.count_event("activation");
        self.read_entries(id);
        let placer = &self.agents[&id].placer;
        self.checks.begins(id, activation, &placer.view.ledger());
        let ledger = self.ledger(id);
        let verdicts = placer.liveness.member_events();
        self.forget_volumes(id, &ledger);
        self.handle_placer_event(id, PlacerEvent::Activated { activation, ledger });
        let known = self.agents[&id].core.local_services().list;
        self.handle_placer_event(id, PlacerEvent::EarlierServices((*known).clone()));
        verdicts.into_iter().for_each(|event| self.handle_placer_event(id, event));
        if self.disabled_rule == Some(Rule::WaitForReports) {
            self.assume_empty_nodes(id);
        }
    }

    /// Queues an event for the placer's core, if this node acts as the placer.
    pub(super) fn queue_placer_event(&mut self, id: NodeId, event: PlacerEvent) {
        if self.update_lease(id) {
            self.agents.get_mut(&id).unwrap().placer.queued.push_back(event);
            self.handle_queued(id);
        }
    }

    fn handle_queued(&mut self, id: NodeId) {
        let without = self.disabled_rule;
        while self.update_lease(id) {
            let placer = &mut self.agents.get_mut(&id).unwrap().placer;
            if !placer.lease.is_active(&placer.observation(without)) {
                return;
            }
            let Some(event) = placer.queued.pop_front() else { return };
            self.handle_placer_event(id, event);
        }
    }

    pub(super) fn handle_placer_event(&mut self, id: NodeId, mut event: PlacerEvent) {
        let now = self.machines[&id].now();
        let without = self.disabled_rule;
        let placer = &mut self.agents.get_mut(&id).unwrap().placer;
        if let PlacerEvent::Activated { ledger, .. } | PlacerEvent::Ledger(ledger) = &mut event {
            placer.known = ledger.clone();
            *ledger = without_rule(ledger, without);
            self.log(|_| format!("n{} placer: the ledger at {}", id.0, ledger.applied));
        } else {
            self.log(|_| format!("n{} placer: {event:?}", id.0));
        }
        self.mislead_placer(id, &mut event);
        let core = &mut self.agents.get_mut(&id).unwrap().placer.core;
        let actions = core.handle(now, event);
        if let Some(Err(violation)) = self.freeze.as_mut().map(|freeze| freeze.check(core, &actions)) {
            self.checks.fail("freeze", violation.0);
        }
        for action in actions {
            self.log(|_| format!("n{}     {action:?}", id.0));
            match action {
                PlacerAction::Send { node, message } if self.is_left_out(node, &message.command) => {}
                PlacerAction::Send { node, message } => {
                    let placer = &self.agents[&id].placer;
                    let acts = placer.lease.activation();
                    let ledger = placer.known.clone();
                    self.checks.sends(id, acts, &message.command, &ledger);
                    self.check_disruption(id, node, &message.command);
                    let link = self.agents[&id].placer.sessions.get(&node);
                    if let Some(link) = link.filter(|link| link.open == Some(message.session)) {
                        self.send(
                            link.stream.unwrap(),
                            Direction::ToAgent,
                            Frame::Command(Box::new(message)),
                        );
                    }
                }
                PlacerAction::CloseSession { node, session } => {
                    let links = &mut self.agents.get_mut(&id).unwrap().placer.sessions;
                    let link = links.get_mut(&node).filter(|link| link.open == Some(session));
                    if let Some(stream) = link.and_then(|link| link.disconnect()) {
                        self.reset(stream);
                    }
                }
                PlacerAction::Propose(command) => self.propose(id, command),
                PlacerAction::ViewChanged => {}
                PlacerAction::SetTimer { mono_ms } => self.wake_placer(id, mono_ms),
            }
        }
        self.check_lost_nodes(id);
    }

    /// Checks which nodes this placer considers lost.
    fn check_lost_nodes(&mut self, id: NodeId) {
        let Some((_, view)) = self.agents[&id].placer.core.view() else { return };
        self.checks.offers(view);
        let gone = view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Gone);
        let gone: BTreeSet<NodeId> = gone.map(|(id, _)| *id).collect();
        let activation = self.agents[&id].placer.lease.activation();
        if self.checks.nodes_lost(activation, gone) {
            self.count_event("lost");
        }
    }

    pub(super) fn propose(&mut self, id: NodeId, command: Command) {
        let raft = self.agents[&id].placer.raft.clone();
        let mut entry = Entry::new(None, self.machines[&id].now().wall_ms, command);
        let after = self.act_before_entry(id, &entry);
        // A step that is only late rarely meets another update, but a late duplicate does.
        let is_duplicated = self.disabled_rule == Some(Rule::StepNumbers);
        let world = self.weak();
        spawn_in(self.agents[&id].group, async move {
            if !after.is_zero() {
                if is_duplicated {
                    // The duplicate follows whether or not this succeeds.
                    let _ = propose(&raft, &entry).await;
                }
                sleep(after).await;
                let Some(world) = world.upgrade() else { return };
                world.lock().unwrap().renumber_step(&mut entry.command);
            }
            // The core proposes it again if it fails.
            let _ = propose(&raft, &entry).await;
        });
    }

    fn wake_placer(&mut self, id: NodeId, mono_ms: u64) {
        let number = self.next_number();
        let after = Duration::from_millis(self.machines[&id].delay_until(mono_ms));
        let agent = self.agents.get_mut(&id).unwrap();
        agent.placer.wake = number;
        self.schedule(self.agents[&id].group, after, move |w| {
            if w.agents.get(&id).is_some_and(|agent| agent.placer.wake == number) {
                w.queue_placer_event(id, PlacerEvent::TimerFired);
            }
        });
    }
}
