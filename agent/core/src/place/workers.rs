//! The placer's handling of workers.
//!
//! - An offer waits until the ledger entrusts its task to the worker (PROTOCOL entrusted-tasks).
//! - A worker's reports count only for entrusted tasks (PROTOCOL entrusted-tasks).
//! - Tasks that have ended are withdrawn (PROTOCOL withdrawal).
//!
//! In a cell without workers, this module has no state and sets no timers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ledger::{Command, Entrusted, EntrustedTask, Member, Worker, WorkerStep};
use model::{
    error::Refusal,
    ids::{Generation, NodeId, TaskKey, Version},
    image::ARCH,
    resources::CPU,
    task::Report,
    time::Now,
    util::shared_map::SharedMap,
};
use placement::{
    intent::Verdict,
    view::{NodeStatus, NodeView},
};
use wire::{AgentReport, Delta, FromAgent, OfferRefusal, PlacerCommand, ToAgent};

use super::{Active, PlacerAction};
use crate::{
    cell::worker_reports::Belief,
    place::{Effect, PlacerCore},
};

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

// Keeps the ledger's records of workers up to date: pins their capacity, and withdraws tasks that have ended
// (PROTOCOL withdrawal).

/// The extra time, beyond the grace period, that a worker has to stop a task.
const END_MARGIN_MS: u64 = 30_000;

/// Returns the reported capacity and architecture to pin in the ledger, or `None` if there is no plausible
/// report.
fn reported(node: &NodeView) -> Option<Worker> {
    let info = node.info.as_ref().filter(|info| info.capacity.get(CPU) > 0)?;
    Some(Worker { capacity: Some(info.capacity.clone()), arch: info.labels.get(ARCH).cloned() })
}

impl Active {
    /// Tracks role changes in the roster, and periodically reviews all entrusted tasks. `has_changed` means
    /// that the ledger or a report has changed. Returns true if a session was closed, which requires a new
    /// plan.
    pub(in crate::place) fn review_workers(&mut self, now: Now, has_changed: bool) -> bool {
        let mut outdated = if has_changed { self.read_roles() } else { Vec::new() };
        if has_changed && !self.workers.ids.is_empty() {
            self.workers.review_ms.get_or_insert(now.mono_ms + RETRY_INTERVAL_MS);
        }
        if self.workers.review_ms.take_if(|at| *at <= now.mono_ms).is_some() {
            let before = self.out.len();
            let ledger = self.ledger.clone();
            for id in self.workers.ids.clone() {
                let entrusted = ledger.entrusted_to(id);
                let Some(node) = self.view.nodes.get(&id) else { continue };
                if node.status == NodeStatus::Live
                    && node.tasks.keys().any(|key| !entrusted.tasks.contains_key(key))
                {
                    outdated.push(id);
                }
                let worker = ledger.roster.get(&id).and_then(|member| member.worker.as_ref());
                let is_pinned = worker.is_some_and(|worker| worker.capacity.is_some());
                let pin = reported(node).filter(|_| !is_pinned).map(WorkerStep::Pin);
                let over = entrusted.tasks.iter().filter(|(key, task)| self.is_over(id, **key, task, now));
                let over: Vec<_> = over.map(|(key, task)| (*key, task.generation)).collect();
                let steps = pin.into_iter().chain((!over.is_empty()).then_some(WorkerStep::Withdraw(over)));
                self.out.extend(steps.map(|step| PlacerAction::Propose(Command::Worker(id, step))));
            }
            self.workers.overdue.retain(|(id, key), _| ledger.entrusted_to(*id).tasks.contains_key(key));
            let is_open = self.out.len() > before || !self.workers.overdue.is_empty();
            self.workers.review_ms = is_open.then_some(now.mono_ms + RETRY_INTERVAL_MS);
        }
        // Force a new session, so that its full report is validated against the current ledger.
        let mut has_closed = false;
        for node in outdated {
            has_closed |= self.close_session(node, now) == Effect::Replan;
        }
        has_closed
    }

    /// Returns the nodes whose last reports were read with another role or capacity.
    fn read_roles(&mut self) -> Vec<NodeId> {
        let before = std::mem::replace(&mut self.workers.roster, self.ledger.roster.clone());
        let mut outdated = Vec::new();
        for (id, old, new) in self.ledger.roster.changes_since(&before) {
            let [was, is] = [old, new].map(|member| member.and_then(|member| member.worker.as_ref()));
            match is {
                Some(_) => self.workers.ids.insert(*id),
                None => self.workers.ids.remove(id),
            };
            let is_first_pin = was.is_some_and(|was| was.capacity.is_none())
                && self.view.nodes.get(id).and_then(reported).as_ref() == is;
            outdated.extend((old.is_some() && was != is && !is_first_pin).then_some(*id));
        }
        outdated
    }

    /// Whether a task has left the worker, or should have left it long ago.
    fn is_over(&mut self, id: NodeId, key: TaskKey, task: &EntrustedTask, now: Now) -> bool {
        let Some(node) = self.view.nodes.get(&id) else { return false };
        // Withdrawing a lease holder would remove its copy from the view, which would end the lease
        // immediately.
        let has_lease = task.lease_ms.is_some()
            && self.view.leases.values().any(|holder| (holder.node, holder.key) == (id, key));
        if has_lease || node.offers.contains_key(&key) {
            return false;
        }
        let copy = node.tasks.get(&key).filter(|_| node.status != NodeStatus::Gone);
        let (generation, should_end) = match (node.status, copy) {
            (NodeStatus::Live, None) => return true,
            (_, Some(copy)) => {
                let is_stopped = node.stops.get(&key).is_some_and(|stop| *stop >= copy.generation);
                (copy.generation, is_stopped || node.sent_forgets.contains(&key))
            }
            // A task that has not been replaced continues when its node returns.
            (NodeStatus::Gone, None) => (task.generation, self.is_needless(id, key, task.generation)),
            (NodeStatus::NotReported | NodeStatus::Disconnected, None) => return false,
        };
        // The mark stays whatever the worker reports later, unless that is a newer copy.
        let overdue = &mut self.workers.overdue;
        if overdue.get(&(id, key)).is_some_and(|(marked, _)| *marked < generation) {
            overdue.remove(&(id, key));
        }
        if should_end {
            overdue.entry((id, key)).or_insert((generation, now.mono_ms + task.grace_ms + END_MARGIN_MS));
        }
        overdue.get(&(id, key)).is_some_and(|(_, at_ms)| *at_ms <= now.mono_ms)
    }

    fn is_needless(&self, id: NodeId, key: TaskKey, generation: Generation) -> bool {
        matches!(self.intent.verdict(key), Verdict::Unwanted(_) | Verdict::Finished)
            || self
                .last
                .get(key, &self.view)
                .is_some_and(|(node, last)| node != id && last.generation > generation)
    }
}

impl PlacerCore {
    /// Builds the entry that demotes a full node to a worker, entrusting it with its current tasks and
    /// volumes. Returns `None` if this node is not the placer, or has no report from `id` in an open session.
    ///
    /// # Errors
    /// Returns `conflict` if the node runs a task that requires a full node. Tasks of system jobs are stopped
    /// instead.
    pub fn demotion(&self, id: NodeId) -> Option<Result<WorkerStep, Refusal>> {
        let active = self.active.as_ref()?;
        let node = active.view.nodes.get(&id).filter(|node| node.status == NodeStatus::Live)?;
        let mut entrusted = Entrusted::default();
        for (job, indexes) in &node.info.as_ref()?.volumes {
            entrusted
                .volumes
                .insert(job.clone(), indexes.iter().map(|(index, held)| (*index, held.generation)).collect());
        }
        let copies = node.tasks.values().map(|copy| {
            let next = copy.successor.as_ref().map(|next| (next.generation, next.version));
            let newest = next.unwrap_or_default().max((copy.generation, copy.version));
            (copy.key, newest, copy.state.holds_resources())
        });
        let offers = node.offers.iter().map(|(key, offer)| (*key, (offer.generation, offer.version), true));
        for (key, (generation, version), runs) in copies.chain(offers) {
            let Some(wanted) = active.intent.by_uid(key.uid) else { continue };
            let (Ok(job), Ok(spec)) = (wanted.job_of(key.index), wanted.spec(key.index)) else { continue };
            if job.allows_workers() {
                let version = version.max(wanted.version(key.index));
                entrusted.add(key, &EntrustedTask::of(key.index, generation, version, &spec));
            } else if runs && !wanted.record.is_system() {
                let name = &node.name;
                let task = format!("{}/{}", wanted.key, key.index);
                let hint = format!("move it first: covey node drain {name} --wait");
                let message = format!("{name} runs {task}, which needs a full node");
                return Some(Err(Refusal::conflict(message, &hint)));
            }
        }
        Some(Ok(WorkerStep::Demote { worker: reported(node).unwrap_or_default(), entrusted }))
    }
}
