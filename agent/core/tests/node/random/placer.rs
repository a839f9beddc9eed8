//! A random placer. It obeys only the rules on which an agent must be able to rely; otherwise it sends random commands.

use std::collections::{BTreeMap, BTreeSet};

use api::PROTOCOL;
use model::{
    ids::{Activation, Generation, NodeId, TaskKey, Uid, Version},
    job::{Health, Kind, Probe, container::Network},
    resources::CPU,
    task::{Report, State, TaskSpec},
};
use wire::{AgentReport, FromAgent, Hello, Offer, PlacerCommand, SessionId, ToAgent};

use super::dice::Dice;
use crate::node::spec::spec;

pub(crate) struct Placer {
    pub(crate) activation: u64,
    seq: u64,
    nonce: u64,
    pub(crate) session: Option<SessionId>,
    /// Set once the session has sent its full report.
    pub(crate) view: BTreeMap<TaskKey, Report>,
    pub(crate) reported: bool,
    /// The commands sent in this session, kept so that they can be repeated.
    sent: Vec<PlacerCommand>,
    /// The newest uid of each job name.
    uids: [u64; JOBS.len()],
    next_index: u64,
    /// The copies that were stopped. A stop is irrevocable (PROTOCOL final-stop).
    pub(crate) stopped: BTreeMap<TaskKey, Generation>,
    /// Tasks that were forgotten or whose record was lost. They are never offered again.
    pub(crate) over: BTreeSet<TaskKey>,
}

const JOBS: [&str; 3] = ["web", "api", "etl"];

fn task_spec(job: usize) -> TaskSpec {
    let mut spec = spec(JOBS[job], if job == 2 { Kind::Batch } else { Kind::Service });
    spec.request.set(CPU, 300);
    spec.grace_ms = 20;
    spec.settle_ms = 30;
    spec.watch_ms = 50;
    if job == 1 {
        spec.ports = vec!["http".into(), "admin".into()];
        spec.health = Some(Health {
            probe: Probe::Http { http: "/".into(), port: "http".into(), host: None },
            interval_ms: 1,
            timeout_ms: 1,
            failures: 2,
            start_ms: 5,
            start_interval_ms: None,
        });
    } else {
        spec.container.network = Network::Private;
    }
    spec
}

impl Placer {
    pub(crate) fn new() -> Placer {
        Placer {
            activation: 3,
            seq: 0,
            nonce: 0,
            session: None,
            view: BTreeMap::new(),
            reported: false,
            sent: Vec::new(),
            uids: [10, 11, 12],
            next_index: 20,
            stopped: BTreeMap::new(),
            over: BTreeSet::new(),
        }
    }

    pub(crate) fn hello(&mut self, activation: u64) -> Hello {
        self.nonce += 1;
        self.session = None;
        self.reported = false;
        self.view.clear();
        self.sent.clear();
        let activation = Activation { cell: 1, index: activation };
        Hello { protocol: PROTOCOL.into(), placer: NodeId(7), activation, nonce: self.nonce }
    }

    pub(crate) fn hear(&mut self, message: FromAgent) {
        if Some(message.session) != self.session {
            return;
        }
        let delta = match message.report {
            AgentReport::Full { tasks, .. } => {
                self.reported = true;
                self.view = tasks.into_iter().map(|t| (t.key, t)).collect();
                return;
            }
            AgentReport::AskLease(_) => return,
            AgentReport::Delta(delta)
            | AgentReport::Accepted { delta, .. }
            | AgentReport::Refused { delta, .. }
            | AgentReport::StillReady { delta, .. }
            | AgentReport::UpdateRefused { delta, .. } => delta,
        };
        for key in delta.gone {
            self.view.remove(&key);
        }
        self.view.extend(delta.tasks.into_iter().map(|t| (t.key, t)));
    }

    fn generation(&mut self) -> Generation {
        self.seq += 1;
        Generation { cell: 1, activation: self.activation, seq: self.seq }
    }

    pub(crate) fn order(&mut self, dice: &mut Dice) -> Option<ToAgent> {
        let session = self.session.filter(|_| self.reported)?;
        let here: Vec<(TaskKey, Generation, State)> =
            self.view.values().map(|t| (t.key, t.generation, t.state)).collect();
        let order = match dice.below(100) {
            0..25 => {
                let job = dice.below(JOBS.len());
                let uid = Uid { cell: 1, index: self.uids[job], part: 0 };
                let key = TaskKey { uid, index: dice.below(2) as u32 };
                if self.over.contains(&key) || (self.view.contains_key(&key) && !dice.chance(10)) {
                    return None;
                }
                let generation = self.generation();
                let mut spec = task_spec(job);
                spec.retries = (generation.seq % 2) as u32;
                let version = Version { cell: 1, number: 1 };
                PlacerCommand::Offer(offer(key, generation, version, spec))
            }
            // Offer a successor, usually beside the existing copy.
            25..45 => {
                let any = dice.chance(10);
                let fits = |copy: &&Report| any || copy.kind == Kind::Service && copy.state == State::Running;
                let copy = dice.pick(&self.view.values().filter(fits).cloned().collect::<Vec<_>>())?;
                let job = JOBS.iter().position(|name| **name == copy.job.name)?;
                let generation = self.generation();
                let version = Version { cell: 1, number: copy.version.number + dice.below(2) as u64 };
                let mut next = offer(copy.key, generation, version, task_spec(job));
                next.beside = Some(if dice.chance(5) { generation } else { copy.generation });
                PlacerCommand::Offer(next)
            }
            45..50 => {
                let successors =
                    self.view.values().filter_map(|t| Some((t.key, t.successor.as_ref()?.generation)));
                let (key, generation) = dice.pick(&successors.collect::<Vec<_>>())?;
                PlacerCommand::CancelSuccessor { key, generation }
            }
            50..60 => {
                let (key, mut generation, _) = dice.pick(&here)?;
                if dice.chance(20) {
                    generation.seq = generation.seq.saturating_sub(1);
                }
                let stopped = self.stopped.entry(key).or_insert(generation);
                *stopped = generation.max(*stopped);
                PlacerCommand::Stop { key, generation, reason: "luck".into(), if_down: false }
            }
            60..72 => {
                let (key, generation, _) = dice.pick(&here)?;
                PlacerCommand::Keep { key, generation }
            }
            72..80 => {
                let ended: Vec<_> = here.into_iter().filter(|(_, _, state)| state.is_final()).collect();
                let (key, ..) = dice.pick(&ended)?;
                self.over.insert(key);
                PlacerCommand::Forget { key }
            }
            80..88 => {
                let (key, generation, _) = dice.pick(&here)?;
                self.next_index += 1;
                PlacerCommand::Restart { key, generation, at: self.next_index, if_down: false }
            }
            88..91 => self.update_in_place(dice)?,
            91..93 => {
                // Stopped and created again under the same name.
                self.next_index += 1;
                self.uids[dice.below(JOBS.len())] = self.next_index;
                return None;
            }
            _ => dice.pick(&self.sent)?,
        };
        self.sent.push(order.clone());
        Some(ToAgent::new(session, order))
    }

    /// Generates an update in place. It sometimes has the task's current version, or a change that needs a
    /// restart.
    fn update_in_place(&self, dice: &mut Dice) -> Option<PlacerCommand> {
        let copies: Vec<Report> = self.view.values().cloned().collect();
        let copy = dice.pick(&copies)?;
        let job = JOBS.iter().position(|name| **name == copy.job.name)?;
        let mut spec = task_spec(job);
        spec.retries = (copy.generation.seq % 2) as u32;
        spec.request.set(CPU, [200, 300, 400, 900][dice.below(4)]);
        if dice.chance(10) {
            spec.env.insert("A".into(), "b".into());
        }
        let version = Version { cell: 1, number: copy.version.number + dice.below(3) as u64 };
        let key = copy.key;
        let generation = copy.generation;
        Some(PlacerCommand::UpdateInPlace(offer(key, generation, version, spec)))
    }

    /// The commands that let all tasks settle: repeated stops, and keeps for the only copies.
    pub(crate) fn settling(&mut self) -> Vec<ToAgent> {
        let Some(session) = self.session.filter(|_| self.reported) else { return Vec::new() };
        let orders = self.view.values().filter_map(|t| match self.stopped.get(&t.key) {
            Some(stopped) if t.generation <= *stopped => {
                let order = PlacerCommand::Stop {
                    key: t.key,
                    generation: *stopped,
                    reason: "settling".into(),
                    if_down: false,
                };
                (t.state != State::Succeeded && t.state != State::Stopping).then_some(order)
            }
            _ if t.state == State::Starting => {
                Some(PlacerCommand::Keep { key: t.key, generation: t.generation })
            }
            _ => None,
        });
        orders.map(|order| ToAgent::new(session, order)).collect()
    }
}

fn offer(key: TaskKey, generation: Generation, version: Version, spec: TaskSpec) -> Box<Offer> {
    Box::new(Offer::new(key, generation, version, spec))
}
