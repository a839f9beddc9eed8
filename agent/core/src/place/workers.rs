//! The placer's handling of workers.
//!
//! - An offer waits until the ledger entrusts its task to the worker (PROTOCOL entrusted-tasks).
//! - A worker's reports count only for entrusted tasks (PROTOCOL entrusted-tasks).
//! - Tasks that have ended are withdrawn (PROTOCOL withdrawal).
//!
//! In a cell without workers, this module has no state and sets no timers.

mod review;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ledger::{Command, Entrusted, EntrustedTask, Member, WorkerStep};
use model::{
    ids::{Generation, NodeId, TaskKey, Version},
    task::Report,
    time::Now,
    util::shared_map::SharedMap,
};
use wire::{AgentReport, Delta, FromAgent, OfferRefusal, PlacerCommand, ToAgent};

use super::{Active, PlacerAction};
use crate::cell::worker_reports::Belief;

/// An entry that is not applied within this time is proposed again. This is also the minimum interval between
/// withdrawals.
const RETRY_INTERVAL_MS: u64 = 1_000;
/// The maximum number of tasks in one ledger entry.
const MAX_TASKS_PER_ENTRY: usize = 200;
/// The maximum number of stray copies that are stopped in response to one report.
const MAX_STRAYS: usize = 2_000;

#[derive(Debug, Default)]
pub(super) struct Workers {
    /// The roster from which `ids` was read.
    roster: SharedMap<NodeId, Member>,
    ids: BTreeSet<NodeId>,
    waiting: BTreeMap<NodeId, Waiting>,
    /// Copies that should have ended, each with its generation and the monotonic time at which it is
    /// withdrawn regardless.
    overdue: BTreeMap<(NodeId, TaskKey), (Generation, u64)>,
    /// The monotonic time of the next review of all entrusted tasks.
    review_ms: Option<u64>,
}

/// The queued messages for one worker. The first one is waiting for a ledger entry.
#[derive(Debug, Default)]
struct Waiting {
    messages: VecDeque<ToAgent>,
    proposed: BTreeSet<(TaskKey, Generation, Version)>,
    again_ms: u64,
}

impl Workers {
    /// Monotonic time of the next step without an event.
    pub(super) fn due(&self) -> Option<u64> {
        self.waiting.values().map(|waiting| waiting.again_ms).chain(self.review_ms).min()
    }
}

/// Returns the task that the ledger must entrust to the worker before this message can be sent.
fn missing_entrustment(message: &ToAgent, entrusted: &Entrusted) -> Option<(TaskKey, EntrustedTask)> {
    let (PlacerCommand::Offer(offer) | PlacerCommand::UpdateInPlace(offer)) = &message.command else {
        return None;
    };
    let needed = EntrustedTask::of(offer.key.index, offer.generation, offer.version, &offer.spec);
    entrusted.tasks.get(&offer.key).is_none_or(|known| !known.covers(&needed)).then_some((offer.key, needed))
}

impl Active {
    /// Holds back outgoing messages to workers until the ledger has entrusted their tasks, preserving their
    /// order.
    pub(super) fn entrust(&mut self, now: Now) {
        let Workers { ids, waiting, .. } = &mut self.workers;
        if ids.is_empty() && waiting.is_empty() {
            return;
        }
        let is_held = |action: &mut PlacerAction| matches!(action, PlacerAction::Send { node, .. } if ids.contains(node));
        for action in self.out.extract_if(.., is_held) {
            if let PlacerAction::Send { node, message } = action {
                // Full nodes keep a success until their ledger has the completion
                // (PROTOCOL forget-after-commit). A worker need not wait, because recovery never reads its
                // part.
                waiting.entry(node).or_default().messages.push_back(ToAgent { needs_entry: 0, ..message });
            }
        }
        for (node, mut waiting) in std::mem::take(waiting) {
            let session = self.links.get(&node).and_then(|link| link.session);
            let entrusted = self.ledger.entrusted_to(node);
            waiting.messages.retain(|message| Some(message.session) == session);
            let is_free = |message: &ToAgent| {
                !self.ledger.is_worker(node) || missing_entrustment(message, &entrusted).is_none()
            };
            let free = waiting.messages.iter().take_while(|message| is_free(message)).count();
            self.out
                .extend(waiting.messages.drain(..free).map(|message| PlacerAction::Send { node, message }));
            if !waiting.messages.is_empty() {
                self.propose_waiting(node, &entrusted, &mut waiting, now);
                self.workers.waiting.insert(node, waiting);
            }
        }
    }

    fn propose_waiting(&mut self, node: NodeId, entrusted: &Entrusted, waiting: &mut Waiting, now: Now) {
        if waiting.again_ms <= now.mono_ms {
            waiting.proposed.clear();
            waiting.again_ms = now.mono_ms + RETRY_INTERVAL_MS;
        }
        let mut seen = BTreeSet::new();
        let mut new = Vec::new();
        for message in &waiting.messages {
            let (PlacerCommand::Offer(offer) | PlacerCommand::UpdateInPlace(offer)) = &message.command else {
                continue;
            };
            // A later offer for the same task is handled only after the first has been sent.
            if seen.insert(offer.key) && waiting.proposed.insert((offer.key, offer.generation, offer.version))
            {
                new.extend(
                    missing_entrustment(message, entrusted)
                        .map(|(key, task)| (key, self.with_earlier(key, task, entrusted))),
                );
            }
        }
        for tasks in new.chunks(MAX_TASKS_PER_ENTRY) {
            let step = WorkerStep::Entrust(tasks.iter().cloned().collect());
            self.out.push(PlacerAction::Propose(Command::Worker(node, step)));
        }
    }

    /// Extends `task` with what the worker's existing copy may still need.
    fn with_earlier(&self, key: TaskKey, mut task: EntrustedTask, entrusted: &Entrusted) -> EntrustedTask {
        let Some(earlier) = entrusted.tasks.get(&key) else { return task };
        task.generation = task.generation.max(earlier.generation);
        task.version = task.version.max(earlier.version);
        task.lease_ms = task.lease_ms.max(earlier.lease_ms);
        if let Some(wanted) =
            self.intent.by_uid(key.uid).filter(|_| !task.secrets.is_superset(&earlier.secrets))
        {
            task.secrets.extend(
                wanted.record.needed_secrets().into_iter().filter(|name| earlier.secrets.contains(name)),
            );
        }
        task
    }

    /// Sanitizes a worker's report, and stops any copies that were not entrusted to the worker.
    /// Returns `None` if the report asks for a lease that the worker may not hold.
    pub(super) fn sanitize_worker_report(
        &mut self,
        id: NodeId,
        mut from: FromAgent,
        now: Now,
    ) -> Option<FromAgent> {
        let Some(node) = self.view.nodes.get(&id).filter(|_| self.ledger.is_worker(id)) else {
            return Some(from);
        };
        let belief = Belief::new(&self.ledger, id);
        // Ignore a worker's usage profiles, because they would affect reservations on other nodes.
        from.profiles.clear();
        let mut end_strays = |tasks: &[Report]| {
            for stray in tasks.iter().filter(|report| !belief.has(report)).take(MAX_STRAYS) {
                let key = stray.key;
                let generation = stray.generation;
                let reason = "it is not entrusted to this worker".into();
                let command = match stray.state.is_final() {
                    true => PlacerCommand::Forget { key },
                    false => PlacerCommand::Stop { key, generation, reason, if_down: false },
                };
                self.out.push(PlacerAction::Send { node: id, message: ToAgent::new(from.session, command) });
            }
        };
        if let AgentReport::Refused { refused: OfferRefusal::Stale { seen }, .. } = &mut from.report {
            seen.seq = seen.seq.min(self.sent.next_seq);
        }
        match &mut from.report {
            AgentReport::Full { node: info, allocations, tasks, .. } => {
                end_strays(tasks);
                belief.info(info, now.wall_ms);
                belief.tasks(tasks);
                belief.allocations(allocations, tasks.iter());
                self.workers.review_ms = Some(now.mono_ms);
            }
            AgentReport::Delta(delta)
            | AgentReport::Accepted { delta, .. }
            | AgentReport::Refused { delta, .. }
            | AgentReport::StillReady { delta, .. }
            | AgentReport::UpdateRefused { delta, .. } => {
                end_strays(&delta.tasks);
                let Delta { node: info, allocations, tasks, gone, .. } = delta;
                info.iter_mut().for_each(|info| belief.info(info, now.wall_ms));
                belief.tasks(tasks);
                let changed: BTreeSet<&TaskKey> =
                    tasks.iter().map(|report| &report.key).chain(gone.iter()).collect();
                let others = node.tasks.values().filter(|report| !changed.contains(&report.key));
                belief.allocations(allocations, others.chain(tasks.iter()));
            }
            AgentReport::AskLease(request) => {
                let longest_ms = self.ledger.entrusted_to(id).tasks.get(&request.key)?.lease_ms?;
                request.lease_ms = request.lease_ms.min(longest_ms);
            }
        }
        Some(from)
    }
}
