//! A node of the cell: the real core on a model of its machine and disk.

use std::collections::{BTreeMap, VecDeque};

use agent_core::{
    event::{
        Action, ContainerExit, Event, Fault, FoundRun, RunEvent, RunId, Signal, StoreChange, Ticket,
        UpdateRun,
    },
    network::addresses::AddressBook,
    node::{NodeConfig, NodeCore},
    record::TaskRecord,
};
use api::PROTOCOL;
use model::{
    error::Refusal,
    ids::{Activation, JobKey, NodeId, TaskKey},
    job::Kind,
    node::NodeInfo,
    resources::Resources,
    time::Now,
};
use wire::{FromAgent, Hello, PlacerCommand, SessionId, ToAgent, Welcome};

use crate::node::random::dice::Dice;

pub(crate) struct Node {
    pub(crate) core: NodeCore,
    pub(crate) config: NodeConfig,
    disk: BTreeMap<TaskKey, TaskRecord>,
    stores: VecDeque<(Ticket, Vec<StoreChange>)>,
    pub(crate) runs: BTreeMap<RunId, Run>,
    /// Run events that have not reached the agent yet.
    news: VecDeque<Event>,
    wake: Option<u64>,
    pub(crate) orders: VecDeque<ToAgent>,
    pub(crate) reports: VecDeque<FromAgent>,
    pub(crate) session: Option<SessionId>,
    /// A hello that is waiting for its response.
    pub(crate) greeting: Option<u64>,
    /// No connection can be made.
    pub(crate) cut: bool,
    /// No service fails by itself any more.
    pub(crate) benign: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) job: JobKey,
    pub(crate) batch: bool,
    pub(crate) limit: Resources,
    stage: Stage,
    told: bool,
    removing: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Stage {
    Starting,
    Running { since_ms: u64 },
    Ended(ContainerExit),
}

/// The results of an event, besides messages.
#[derive(Default)]
pub(crate) struct Told {
    pub(crate) started: Vec<RunId>,
    pub(crate) opened: Option<SessionId>,
    pub(crate) notes: Vec<String>,
}

/// A node that is new in its cell, and estimates nothing.
pub(crate) fn config(id: NodeId, capacity: Resources) -> NodeConfig {
    let node = NodeInfo {
        id,
        name: format!("n{}", id.0),
        addr: String::new(),
        version: "0".into(),
        ledger_level: ledger::level::LEVEL,
        labels: BTreeMap::new(),
        capacity,
        images: Default::default(),
        volumes: Default::default(),
        mirrors: Vec::new(),
        mirror_obstacle: None,
        failures: Vec::new(),
        findings: Vec::new(),
        shutting_down: false,
        disk_failed: false,
        network: Default::default(),
    };
    NodeConfig {
        node,
        cell: "c".into(),
        epoch: 1,
        promise: Activation { cell: 1, index: 1 + id.0 },
        ports: 20000..=20005,
        first_port: 20000,
        restored_from_backup: false,
        after_boot: false,
        devices: Vec::new(),
        estimator: None,
        services: Default::default(),
        addresses: AddressBook::new(vec![format!("10.64.{}.0/24", id.0).parse().unwrap()]),
    }
}

impl Node {
    pub(crate) fn new(id: NodeId) -> Node {
        Node::with(config(id, Resources::new(1_600, 4 << 30)))
    }

    pub(crate) fn with(config: NodeConfig) -> Node {
        Node {
            core: NodeCore::new(config.clone()),
            config,
            disk: BTreeMap::new(),
            stores: VecDeque::new(),
            runs: BTreeMap::new(),
            news: VecDeque::new(),
            wake: None,
            orders: VecDeque::new(),
            reports: VecDeque::new(),
            session: None,
            greeting: None,
            cut: false,
            benign: false,
        }
    }

    pub(crate) fn hello(&self, activation: Activation, nonce: u64) -> Event {
        let hello = Hello { protocol: PROTOCOL.into(), placer: NodeId(1), activation, nonce };
        Event::Hello { hello, nonce }
    }

    pub(crate) fn handle(&mut self, event: Event, now: Now) -> Told {
        let actions = self.core.handle(event, now);
        self.carry_out(actions)
    }

    fn carry_out(&mut self, actions: Vec<Action>) -> Told {
        let mut told = Told::default();
        for action in actions {
            match action {
                Action::Store { ticket, changes } => self.stores.push_back((ticket, changes)),
                Action::Welcome(Welcome::Open { session, .. }) => {
                    self.reports.clear();
                    told.opened = Some(session);
                }
                Action::Welcome(Welcome::Promised(_)) => {}
                Action::Send(from) => self.reports.push_back(*from),
                Action::Release { .. } => panic!("no task here belongs to a gang"),
                Action::Start(start) => {
                    let record = &self.disk[&start.run.key];
                    let run = Run {
                        job: record.spec.job.clone(),
                        batch: record.spec.kind == Kind::Batch,
                        limit: start.spec.request.clone(),
                        stage: Stage::Starting,
                        told: false,
                        removing: false,
                    };
                    self.runs.insert(start.run, run);
                    told.started.push(start.run);
                }
                Action::Update(amend) => {
                    let UpdateRun { run: id, version, to, .. } = *amend;
                    // Some containers cannot be updated. The task's index decides which.
                    let result = if id.key.index > 0 { Err(Refusal::failed("luck")) } else { Ok(()) };
                    if let Some(run) = self.runs.get_mut(&id).filter(|_| result.is_ok()) {
                        run.limit = to.request;
                    }
                    self.news.push_back(Event::Run { run: id, event: RunEvent::Updated { version, result } });
                }
                Action::Signal { run, signal } => {
                    if let Some(run) = self.runs.get_mut(&run) {
                        run.told |= matches!(signal, Signal::Term | Signal::Kill);
                    }
                }
                Action::Remove { run: id, .. } => match self.runs.get_mut(&id) {
                    Some(run) => run.removing = true,
                    None => self.news.push_back(Event::Run { run: id, event: RunEvent::Removed }),
                },
                Action::StartProbe { .. } | Action::StopProbes { .. } | Action::CancelStart { .. } => {}
                Action::AwaitPorts { run, .. } => {
                    self.news.push_back(Event::Run { run, event: RunEvent::Listening });
                }
                Action::Withdraw { run, .. } => {
                    self.news.push_back(Event::Run { run, event: RunEvent::Withdrawn });
                }
                Action::SetSleepers(_) => panic!("no job here scales to zero"),
                Action::SetLease { .. } => panic!("no task here is a strict singleton"),
                Action::SetTimer { mono_ms } => self.wake = Some(mono_ms),
                Action::RecordEvent(note) => told.notes.push(note.kind),
            }
        }
        told
    }

    /// Shrinks the machine's capacity, or restores it.
    pub(crate) fn resize(&self, small: bool) -> Event {
        let mut capacity = self.config.node.capacity.clone();
        if small {
            capacity.set(model::resources::CPU, 800);
        }
        Event::CapacityChanged(capacity)
    }

    pub(crate) fn wakes(&mut self, now: Now) -> Option<Event> {
        self.wake.take_if(|at| *at <= now.mono_ms).map(|_| Event::TimerFired)
    }

    pub(crate) fn stored(&mut self) -> Option<Event> {
        let (ticket, changes) = self.stores.pop_front()?;
        self.write(changes);
        Some(Event::Stored { ticket, result: Ok(()) })
    }

    fn write(&mut self, changes: Vec<StoreChange>) {
        for change in changes {
            match change {
                StoreChange::PutTask(record) => drop(self.disk.insert(record.key, *record)),
                StoreChange::DropTask(key) => drop(self.disk.remove(&key)),
                StoreChange::Promise(promise) => self.config.promise = promise,
                StoreChange::Failures(bad) => self.config.node.failures = bad,
            }
        }
    }

    /// An event of a run arrives, or a new one happens.
    pub(crate) fn moves(&mut self, dice: &mut Dice) -> Option<Event> {
        if self.news.is_empty() || dice.chance(30) {
            let ids: Vec<RunId> = self.runs.keys().copied().collect();
            if let Some(id) = dice.pick(&ids) {
                self.run_moves(id, dice);
            }
        }
        self.news.pop_front()
    }

    fn run_moves(&mut self, id: RunId, dice: &mut Dice) {
        let benign = self.benign;
        let Some(run) = self.runs.get_mut(&id) else { return };
        let end = |code| ContainerExit {
            code: Some(code),
            signal: None,
            log_bytes_lost: 0,
            oom: None,
            shim_lost: false,
            before_boot: false,
            lease_ended: false,
            reason: None,
            at_ms: 0,
        };
        if run.removing {
            self.runs.remove(&id);
            return self.news.push_back(Event::Run { run: id, event: RunEvent::Removed });
        }
        let what = match run.stage {
            Stage::Starting if !benign && dice.chance(10) => {
                RunEvent::StartFailed { reason: "luck".into(), fault: Fault::External, symptom: None }
            }
            Stage::Starting => {
                run.stage = Stage::Running { since_ms: 0 };
                RunEvent::Started { pid: 100 }
            }
            Stage::Running { .. } => {
                let by_itself = if run.batch { dice.chance(40) } else { !benign && dice.chance(10) };
                if !run.told && !by_itself {
                    return;
                }
                let failing = if run.batch { 70 } else { 40 };
                let ended = end(i32::from((run.batch || !benign) && dice.chance(failing)));
                run.stage = Stage::Ended(ended.clone());
                RunEvent::Exited(ended)
            }
            Stage::Ended(_) => return,
        };
        if matches!(what, RunEvent::StartFailed { .. }) {
            self.runs.remove(&id);
        }
        self.news.push_back(Event::Run { run: id, event: what });
    }

    /// The agent is killed and started again; without power its containers end too.
    pub(crate) fn restart(&mut self, power: bool, dice: &mut Dice, now: Now) -> Told {
        let written = dice.below(self.stores.len() + 1);
        for (_, changes) in std::mem::take(&mut self.stores).into_iter().take(written) {
            self.write(changes);
        }
        self.news.clear();
        self.orders.clear();
        self.reports.clear();
        self.wake = None;
        self.session = None;
        self.greeting = None;
        self.config.epoch += 1;
        if power {
            for run in self.runs.values_mut().filter(|r| !matches!(r.stage, Stage::Ended(_))) {
                run.stage = Stage::Ended(ContainerExit::without_record(0));
            }
        }
        let found = self.runs.iter_mut().map(|(id, run)| {
            run.removing = false;
            let found = match &run.stage {
                Stage::Starting => FoundRun::Starting,
                Stage::Running { since_ms } => {
                    let ran_ms = now.wall_ms.saturating_sub(*since_ms);
                    FoundRun::Running { pid: 100, started_at_ms: *since_ms, ran_ms, hooks_succeeded: false }
                }
                Stage::Ended(ended) => FoundRun::Ended(ended.clone()),
            };
            (*id, found)
        });
        let found = found.collect();
        let records = self.disk.values().cloned().collect();
        let (core, actions) = NodeCore::restore(self.config.clone(), records, found, now);
        self.core = core;
        self.carry_out(actions)
    }

    /// Returns the runs that still have processes, with their jobs.
    pub(crate) fn living(&self) -> impl Iterator<Item = (RunId, &JobKey)> {
        let living =
            self.runs.iter().filter(|(_, run)| !matches!(run.stage, Stage::Ended(_)) && !run.removing);
        living.map(|(id, run)| (*id, &run.job))
    }

    /// Whether anything is still to happen by itself.
    pub(crate) fn busy(&self) -> bool {
        let moving = |run: &Run| {
            run.removing
                || match run.stage {
                    Stage::Starting => true,
                    Stage::Running { .. } => run.told || run.batch,
                    Stage::Ended(_) => false,
                }
        };
        let queues = self.orders.is_empty() && self.reports.is_empty() && self.news.is_empty();
        !queues || !self.stores.is_empty() || self.session.is_none() || self.runs.values().any(moving)
    }
}

pub(crate) fn word(order: &PlacerCommand) -> &'static str {
    match order {
        PlacerCommand::Offer(_) => "offer",
        PlacerCommand::Stop { .. } => "stop",
        PlacerCommand::Keep { .. } => "keep",
        PlacerCommand::Forget { .. } => "forget",
        PlacerCommand::Restart { .. } => "restart",
        PlacerCommand::UpdateInPlace(_) => "amend",
        PlacerCommand::CancelSuccessor { .. } => "cancel",
        PlacerCommand::SetQuotaShare { .. } => "quota share",
        PlacerCommand::Release { .. } => "release",
        PlacerCommand::EndGate { .. } => "end gate",
        PlacerCommand::Lease { .. } => "lease",
        PlacerCommand::Heartbeat => "beat",
    }
}
