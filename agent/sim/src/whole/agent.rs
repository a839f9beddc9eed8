//! A simulated agent: it passes events to the node's core and carries out its actions.
//!
//! Shared with the real agent: the node's core (`agent_core::node::Core`), and so all its decisions. The code
//! around it is written again here, without tokio, disk and containers: this loop for
//! `agent/node/src/event_loop.rs`, `runner` for `agent/node/src/runner`, `store` for `agent/member/src/dir/store.rs`, and
//! `membership` for the loop of `gossip::driver`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use agent_core::{
    cell::placer_sources::Acting,
    event::{Action, Event, RunEvent},
    network::addresses::AddressBook,
    node::{NodeConfig, NodeCore},
};
use model::{
    ids::{Activation, NodeId},
    node::NodeInfo,
    task::Report,
};
use openraft::Raft;
use raft::{LedgerView, ResponseTracker};
use wire::{AgentReport, PlacerCommand, SessionId, ToAgent, Welcome, standby::Greeting};

use super::{
    features::standby::Standby,
    machine::NEWER,
    membership::Swim,
    placer::Placer,
    rules::Rule,
    stream::{Direction, Frame, StreamId},
    world::{World, now_ms},
};
use crate::{
    net::SimTypeConfig,
    runtime::{Group, chance, random_in, sleep, spawn_in},
};

/// Time between two checks for new entries of the ledger and for changes of SWIM.
const TICK_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Agent {
    pub(super) group: Group,
    pub(super) epoch: u64,
    pub(super) core: NodeCore,
    /// The sequence number of the latest `SetTimer` action. Older timers are ignored.
    wake: u64,
    /// The stream for the response to the latest hello. It later carries the session's reports.
    pub(super) hello_stream: Option<StreamId>,
    pub(super) session: Option<(SessionId, StreamId)>,
    /// The node that opened the session.
    pub(super) known_placer: Option<NodeId>,
    /// The newest placer that has sent a hello.
    pub(super) newest_placer: Option<Acting>,
    pub(super) swim: Swim,
    pub(super) placer: Placer,
    pub(super) standby: Standby,
}

impl World {
    pub(super) fn start_agent(
        &mut self,
        id: NodeId,
        group: Group,
        raft: Raft<SimTypeConfig>,
        view: Arc<LedgerView>,
        heard: ResponseTracker,
    ) {
        self.start_storage(id, group, view.clone());
        let machine = self.machines.get_mut(&id).unwrap();
        // A restart may bring a newer version of covey.
        if machine.epoch > 0 && chance(400) {
            machine.info.ledger_level = NEWER;
        }
        machine.epoch += 1;
        let epoch = machine.epoch;
        machine.clocks.start_agent(machine.now().mono_ms);
        let now = machine.now();
        let after_boot = std::mem::replace(&mut machine.after_boot, false);
        let config = NodeConfig {
            node: NodeInfo { failures: machine.store.bad.clone(), ..machine.info.clone() },
            cell: "sim".into(),
            epoch,
            promise: machine.store.promise.max(Activation { cell: 1, index: machine.admitted }),
            ports: 20_000..=20_100,
            first_port: 20_000,
            restored_from_backup: false,
            devices: Vec::new(),
            after_boot: after_boot && self.disabled_rule != Some(Rule::KeepAfterLoss),
            estimator: None,
            services: Default::default(),
            // The saved book is always lost, so the records alone must keep the addresses apart.
            addresses: AddressBook::new(vec![format!("10.64.{}.0/24", id.0).parse().unwrap()]),
        };
        let records = machine.store.records.values().cloned().collect();
        let found = if self.disabled_rule == Some(Rule::Scan) { BTreeMap::new() } else { machine.scan() };
        let (core, actions) = NodeCore::restore(config, records, found, now);
        let agent = Agent {
            group,
            epoch,
            core,
            wake: 0,
            hello_stream: None,
            session: None,
            known_placer: None,
            newest_placer: None,
            swim: Swim::new(id, epoch),
            placer: Placer::new(id, raft, view, heard),
            standby: Standby::default(),
        };
        self.agents.insert(id, agent);
        self.log(|_| format!("n{} agent starts (epoch {epoch})", id.0));
        self.perform(id, actions);
        self.join_membership(id);
        self.break_streams_of_earlier_agent(id);
        let world = self.weak();
        spawn_in(group, async move {
            while let Some(world) = world.upgrade() {
                world.lock().unwrap().keep_time(id);
                world.lock().unwrap().tick(id);
                drop(world);
                sleep(TICK_INTERVAL).await;
            }
        });
    }

    /// The agent has died; its pending actions are dropped.
    pub(super) fn agent_died(&mut self, id: NodeId) {
        if self.agents.remove(&id).is_some() {
            self.log(|_| format!("n{} its agent dies", id.0));
            self.machines.get_mut(&id).unwrap().agent_dies();
        }
    }

    pub(super) fn handle_node_event(&mut self, id: NodeId, event: Event) {
        let now = self.machines[&id].now();
        if !self.agents.contains_key(&id) {
            return;
        }
        self.log(|_| format!("n{} {event:?}", id.0));
        self.record_commands(id, &event);
        let ended = match &event {
            Event::Run { run, event: RunEvent::Exited(_) } => Some(*run),
            _ => None,
        };
        let agent = self.agents.get_mut(&id).unwrap();
        let actions = agent.core.handle(event, now);
        // If the task has two copies, the report describes the newer one.
        let report = ended
            .and_then(|run| agent.core.report(run.key).filter(|report| report.generation == run.generation));
        if let Some(report) = report {
            self.checks.evictions.ended(id, &report, agent.epoch, now_ms());
        }
        self.perform(id, actions);
    }

    fn perform(&mut self, id: NodeId, actions: Vec<Action>) {
        let mut answers = Vec::new();
        for action in actions {
            self.log(|_| format!("n{}     {action:?}", id.0));
            match action {
                Action::Store { ticket, changes } => {
                    // A disk with a fault stores nothing, so the next agent may find an older generation.
                    if self.machines[&id].disk_fault.is_none() {
                        self.checks.writes(id, &changes);
                    }
                    self.store(id, ticket, changes);
                }
                Action::Welcome(welcome) => self.welcome(id, welcome),
                Action::Send(report) => {
                    self.checks.reported(tasks_of(&report.report));
                    let session = self.agents.get(&id).and_then(|agent| agent.session);
                    if let Some((_, stream)) = session.filter(|(open, _)| *open == report.session) {
                        let frame = self.report_frame(id, stream, report);
                        self.send(stream, Direction::ToPlacer, frame);
                    }
                }
                Action::Start(start) if start.spec.gang.is_some() => self.hold(id, *start),
                Action::Release { run } => self.release_member(id, run),
                Action::Start(start) => self.start(id, *start),
                Action::Update(amend) => self.update_run(id, *amend),
                Action::CancelStart { run } => self.abandon(id, run),
                Action::Signal { run, signal } => self.signal(id, run, signal),
                Action::SetLease { run, kill_at_ms } => self.set_lease(id, run, kill_at_ms),
                Action::Remove { run, .. } => self.remove(id, run),
                Action::SetTimer { mono_ms } => self.wake_core(id, mono_ms),
                Action::RecordEvent(note) => {
                    self.count_event(&note.kind);
                    self.check_successor(id, &note);
                }
                Action::StartProbe { run, check, .. } => self.probe(id, run, check),
                Action::StopProbes { .. } => {}
                // The simulation observes no connections, so its tasks stay awake.
                Action::SetSleepers(_) => {}
                Action::AwaitPorts { run, .. } => answers.push((run, RunEvent::Listening)),
                Action::Withdraw { run, .. } => answers.push((run, RunEvent::Withdrawn)),
            }
        }
        for (run, event) in answers {
            self.handle_node_event(id, Event::Run { run, event });
        }
        self.check_machine(id);
    }

    /// Records the `Keep` commands, stop commands and evictions that the checks need to know about.
    fn record_commands(&mut self, id: NodeId, event: &Event) {
        if let Event::Command(ToAgent { command: PlacerCommand::Keep { key, generation }, .. }) = event {
            self.checks.failed_machines.kept(id, *key, *generation);
        }
        let runs = &mut self.machines.get_mut(&id).unwrap().runs;
        match event {
            Event::Command(ToAgent { command: PlacerCommand::Stop { key, generation, .. }, .. }) => runs
                .iter_mut()
                .filter(|(run, _)| run.key == *key && run.generation <= *generation)
                .for_each(|(_, container)| container.told_to_end = true),
            Event::Evict(eviction) => {
                runs.get_mut(&eviction.run).into_iter().for_each(|container| container.told_to_end = true);
            }
            _ => {}
        }
    }

    fn check_successor(&mut self, id: NodeId, note: &api::EventRecord) {
        let Some(generation) = note.generation.filter(|_| note.kind == "took_over") else { return };
        let machine = &self.machines[&id];
        let next = machine.living().map(|(run, _)| run);
        let next = next.filter(|run| run.generation == generation).max();
        if let Some(next) = next {
            self.checks.took_over(id, machine, next, now_ms());
        }
    }

    fn welcome(&mut self, id: NodeId, welcome: Welcome) {
        let agent = self.agents.get_mut(&id).unwrap();
        let Some(stream) = agent.hello_stream.take() else { return };
        let over = match welcome {
            Welcome::Open { session, .. } => {
                agent.session.replace((session, stream)).map(|(_, before)| before)
            }
            Welcome::Promised(_) => Some(stream),
        };
        if let Welcome::Open { .. } = welcome {
            self.checks.opens_session(id);
            self.fake_keep_commands(id);
        }
        self.send(stream, Direction::ToPlacer, Frame::Welcome(welcome));
        if let Some(over) = over {
            self.send(over, Direction::ToPlacer, Frame::End);
        }
    }

    fn wake_core(&mut self, id: NodeId, mono_ms: u64) {
        let number = self.next_number();
        let after = Duration::from_millis(self.machines[&id].delay_until(mono_ms));
        let agent = self.agents.get_mut(&id).unwrap();
        agent.wake = number;
        let group = agent.group;
        self.schedule(group, after, move |w| {
            if w.agents.get(&id).is_some_and(|agent| agent.wake == number) {
                w.handle_node_event(id, Event::TimerFired);
            }
        });
    }

    /// A frame arrives at the agent's end of a stream.
    pub(super) fn agent_receives(&mut self, id: NodeId, stream: StreamId, frame: Frame) {
        match frame {
            Frame::Hello(Greeting { mut hello, standby }) => {
                self.agents.get_mut(&id).unwrap().standby.named = standby.map(|digest| (stream, digest));
                self.checks.promises.hello(id, hello.activation);
                self.mislead_node(id, &mut hello);
                let nonce = random_in(0..u64::MAX);
                let agent = self.agents.get_mut(&id).unwrap();
                let before = agent.hello_stream.replace(stream);
                agent.known_placer = Some(hello.placer);
                if agent.newest_placer.is_none_or(|known| known.activation < hello.activation) {
                    agent.newest_placer = Some(Acting { node: hello.placer, activation: hello.activation });
                }
                if let Some(before) = before {
                    self.send(before, Direction::ToPlacer, Frame::End);
                }
                self.handle_node_event(id, Event::Hello { hello, nonce });
            }
            Frame::Command(order)
                if self.disabled_rule == Some(Rule::CancelOnTrial)
                    && matches!(order.command, PlacerCommand::CancelSuccessor { .. }) =>
            {
                self.cancel_late(id, *order);
            }
            Frame::Command(order) => self.handle_node_event(id, Event::Command(*order)),
            Frame::End => {
                let agent = self.agents.get_mut(&id).unwrap();
                agent.hello_stream.take_if(|out| *out == stream);
                let session = agent.session.take_if(|(_, over)| *over == stream);
                if let Some((session, _)) = session {
                    self.handle_node_event(id, Event::SessionClosed(session));
                }
                self.send(stream, Direction::ToPlacer, Frame::End);
            }
            Frame::Welcome(_) | Frame::Report(_) | Frame::FirstReport { .. } => {
                unreachable!("only agents send these frames")
            }
        }
    }

    /// Runs the checks of the node's machine.
    pub(super) fn check_machine(&mut self, id: NodeId) {
        self.checks.machine(id, &self.machines[&id]);
    }

    pub(super) fn set_capacity(&mut self, id: NodeId, small: bool) {
        let capacity = self.machines[&id].capacity(small);
        self.handle_node_event(id, Event::CapacityChanged(capacity));
    }
}

/// How often each kind of event happened, to prove that the runs test them.
pub(super) type EventCounts = BTreeMap<String, u32>;

impl World {
    pub(super) fn count_event(&mut self, what: &str) {
        *self.event_counts.entry(what.to_owned()).or_default() += 1;
    }

    /// Counts an injected fault, such as `power cut`. `make sim` prints these counts.
    pub(super) fn count_fault(&mut self, kind: &str) {
        *self.fault_counts.entry(kind.to_owned()).or_default() += 1;
    }
}

fn tasks_of(report: &AgentReport) -> &[Report] {
    match report {
        AgentReport::Full { tasks, .. } => tasks,
        AgentReport::AskLease(_) => &[],
        AgentReport::Delta(delta)
        | AgentReport::Accepted { delta, .. }
        | AgentReport::Refused { delta, .. }
        | AgentReport::StillReady { delta, .. }
        | AgentReport::UpdateRefused { delta, .. } => &delta.tasks,
    }
}
