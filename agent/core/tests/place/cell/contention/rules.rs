//! Disables rules to prove that the checks notice. The cores are unchanged; jobs and messages are altered in
//! transit instead.

use agent_core::event::Event;
use ledger::Ledger;
use model::{
    ids::{Generation, JobKey, TaskKey},
    job::Band,
    preemption::Victim,
    task::Report,
};
use placement::view::View;
use wire::{AgentReport, FromAgent, PlacerCommand, SessionId, ToAgent};

use super::{
    Contention, Node, Shape,
    checks::{Accident, PREEMPTED_BY},
};

/// A rule that can be disabled. Each variant gives the rule that it belongs to, and what happens without
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// PROTOCOL victims-in-offer: the victims are stopped, and nobody holds their room.
    OneOrder,
    /// PROTOCOL victims-in-offer: a new session knows of no task that waits for room.
    NodeKeepsPromise,
    /// PROTOCOL victims-in-offer: victims count against a budget only once they are reported as ending.
    OpenOffersCount,
    /// PROTOCOL victim-priority: equal priorities preempt each other.
    StrictlyLower,
    /// PROTOCOL victim-priority: production is a band like others.
    NeverProd,
    /// PROTOCOL victim-priority: only priorities that are 25 lower are preempted.
    AnyLower,
    /// PROTOCOL deferred-victims: `max_unavailable` never delays a preemption.
    Budget,
    /// PROTOCOL deferred-victims: unplaced tasks count against `max_unavailable`.
    UnplacedAreFree,
    /// PROTOCOL deferred-victims: victims that do not end with the offer never do.
    Stages,
    /// PROTOCOL wait-for-victims: a task starts while its victims end.
    WaitForVictims,
    /// PROTOCOL deferred-victims: all named victims end.
    Spare,
    /// PROTOCOL wait-for-victims: a waiting task does not receive its stop.
    StopWhileWaiting,
    /// PROTOCOL wait-for-victims: the capacity promised to a waiting task is not released when the task is
    /// stopped.
    PromiseEnds,
}

/// What goes wrong without each rule.
/// The number is a seed in which the accident happens.
pub(super) const ACCIDENTS: [(Rule, Accident, u64); 13] = [
    (Rule::OneOrder, Accident::InVain, 0),
    (Rule::NodeKeepsPromise, Accident::InVain, 17),
    (Rule::OpenOffersCount, Accident::Overspent, 2),
    (Rule::StrictlyLower, Accident::InTurn, 0),
    (Rule::NeverProd, Accident::WrongVictim, 4),
    (Rule::AnyLower, Accident::Starves, 41),
    (Rule::Budget, Accident::Overspent, 2),
    (Rule::UnplacedAreFree, Accident::Starves, 2),
    (Rule::Stages, Accident::Starves, 2),
    (Rule::WaitForVictims, Accident::OverCapacity, 0),
    (Rule::Spare, Accident::Needless, 0),
    (Rule::StopWhileWaiting, Accident::StartsThoughStopped, 4),
    (Rule::PromiseEnds, Accident::Starves, 2),
];

fn stop(session: SessionId, key: TaskKey, generation: Generation, reason: &str) -> ToAgent {
    ToAgent::new(session, PlacerCommand::Stop { key, generation, reason: reason.into(), if_down: false })
}

/// The reported tasks of the same job.
fn siblings(view: &View, key: TaskKey) -> impl Iterator<Item = &Report> {
    view.nodes.values().flat_map(|node| node.tasks.values()).filter(move |task| task.key.uid == key.uid)
}

impl Contention {
    /// The job as the cell gets it.
    pub(super) fn submitted(&self, job: &JobKey) -> Shape {
        let shape = self.checks.shape(job).clone();
        match self.without {
            Some(Rule::NeverProd) => Shape { priority: shape.priority / 2, ..shape },
            Some(Rule::Budget) => Shape { max_unavailable: None, ..shape },
            _ => shape,
        }
    }

    /// Intercepts a command as it leaves the placer. Returns `None` to drop it.
    pub(crate) fn sent(&mut self, mut order: ToAgent, view: &View, ledger: &Ledger) -> Option<ToAgent> {
        self.checks.sent(&order.command);
        let spent_by_unplaced = |key: TaskKey| {
            ledger.job_by_uid(key.uid).is_some_and(|(job, record)| {
                let unplaced = record.desired_indexes().count().saturating_sub(siblings(view, key).count());
                self.checks.shape(job).max_unavailable.is_some_and(|most| unplaced >= most)
            })
        };
        match (self.without, &mut order.command) {
            (Some(Rule::OpenOffersCount), PlacerCommand::Offer(offer)) => {
                if let [victim] = &mut offer.victims[..] {
                    victim.deferred &= siblings(view, victim.key).any(|task| !task.ready);
                }
            }
            // The node sees each task with a higher priority than all earlier tasks.
            (Some(Rule::StrictlyLower), PlacerCommand::Offer(offer)) => {
                offer.spec.priority = (offer.generation.activation * 10_000 + offer.generation.seq) as u32;
            }
            (Some(Rule::UnplacedAreFree), PlacerCommand::Offer(offer)) => {
                offer.victims.iter_mut().for_each(|victim| victim.deferred |= spent_by_unplaced(victim.key));
            }
            (Some(rule), PlacerCommand::Stop { key, reason, .. })
                if reason.starts_with(PREEMPTED_BY)
                    && (rule == Rule::Stages || rule == Rule::UnplacedAreFree && spent_by_unplaced(*key)) =>
            {
                return None;
            }
            _ => {}
        }
        Some(order)
    }

    /// Converts an arriving command into events for the node.
    pub(crate) fn delivered(&mut self, mut order: ToAgent, node: &Node) -> Vec<Event> {
        let mut before = Vec::new();
        let mut after = Vec::new();
        match (self.without, &mut order.command) {
            (
                Some(rule @ (Rule::OneOrder | Rule::WaitForVictims | Rule::Spare)),
                PlacerCommand::Offer(offer),
            ) if !offer.victims.is_empty() => {
                let reason = format!("{PREEMPTED_BY}{}/{}", offer.spec.job, offer.key.index);
                let end = |victim: &Victim| {
                    Event::Command(stop(order.session, victim.key, victim.generation, &reason))
                };
                after.extend(offer.victims.iter().filter(|victim| !victim.deferred).map(end));
                if rule == Rule::OneOrder {
                    offer.victims.clear();
                } else if rule == Rule::WaitForVictims {
                    let mut larger = node.config.node.capacity.clone();
                    larger.add(&offer.spec.request);
                    before.push(Event::CapacityChanged(larger));
                    after.push(node.resize(false));
                }
            }
            (rule, PlacerCommand::Stop { key, generation, if_down: false, .. }) => {
                self.checks.heard_stops.insert((*generation, node.config.epoch));
                match (rule, node.core.report(*key).filter(|task| !task.waits_for.is_empty())) {
                    (Some(Rule::StopWhileWaiting), Some(_)) => return Vec::new(),
                    (Some(Rule::PromiseEnds), Some(task)) => {
                        self.promised.entry(node.config.node.id).or_default().add(&task.request)
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        before.into_iter().chain([Event::Command(order)]).chain(after).collect()
    }

    /// A report arrives at the placer.
    pub(crate) fn reported(&self, from: &mut FromAgent, node: &mut Node) {
        let (allocations, tasks) = match &mut from.report {
            AgentReport::Full { allocations, tasks, .. } => (allocations, tasks),
            AgentReport::AskLease(_) => return,
            AgentReport::Delta(delta)
            | AgentReport::Accepted { delta, .. }
            | AgentReport::Refused { delta, .. }
            | AgentReport::StillReady { delta, .. }
            | AgentReport::UpdateRefused { delta, .. } => (&mut delta.allocations, &mut delta.tasks),
        };
        if let Some(promised) = self.promised.get(&node.config.node.id) {
            allocations.add(Band::Batch, promised, promised);
        }
        for task in tasks {
            match self.without {
                Some(Rule::StrictlyLower) => {
                    task.priority = self.checks.shape(&task.job).priority.saturating_sub(1)
                }
                Some(Rule::AnyLower) => task.priority += 24,
                Some(Rule::NodeKeepsPromise) if from.number == 0 && !task.waits_for.is_empty() => {
                    node.orders.push_back(stop(from.session, task.key, task.generation, "forgotten"));
                }
                _ => {}
            }
        }
    }
}
