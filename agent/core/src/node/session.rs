//! The session with the placer (PROTOCOL agent-promise, ordered-session, final-stop, idempotent-orders,
//! keep-before-start): one ordered stream, a full report, then deltas.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use model::{
    error::Refusal,
    ids::{Generation, TaskKey},
    task::{Cause, State},
};
use wire::{AgentReport, Delta, FromAgent, Hello, OfferRefusal, SessionId, Welcome};

use super::{
    NodeCore,
    task::{Goal, Stored},
};
use crate::{
    event::{Action, StoreChange, Ticket},
    record::CopyId,
};

/// The maximum number of tombstones kept for tasks that have left the node.
const MAX_TOMBSTONES: usize = 1_024;

/// The current session, and what the node remembers only as long as it lasts.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    /// Number of the next message; 0 was the full report.
    number: u64,
    /// The highest generation seen for each key and the response to it, including refusals and stops
    /// (PROTOCOL idempotent-orders).
    pub(crate) seen: BTreeMap<TaskKey, (Generation, Answer)>,
    /// The highest generation among the tombstones that were pruned. For a key that is not in `seen`, offers up to this
    /// generation are refused. Offers arrive in the order of their generations, so this refuses no new one; if it did, the
    /// placer would offer a newer generation (PROTOCOL generations).
    pub(crate) pruned_up_to: Generation,
    /// Tasks that may start or restart: accepted or kept in this session (PROTOCOL keep-before-start).
    pub(crate) kept: BTreeSet<CopyId>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Answer {
    /// The offer was not refused. Its record is being written or is already on disk.
    None,
    Refused(OfferRefusal),
    /// The copy was stopped or has left the node.
    Over,
}

impl Session {
    /// Drops the older half of the tombstones if there are too many. A tombstone is an entry whose key is not
    /// `here`.
    pub(crate) fn prune_tombstones(&mut self, here: impl Fn(&TaskKey) -> bool) {
        let mut gone: Vec<_> = self.seen.iter().filter(|(key, _)| !here(key)).collect();
        if gone.len() <= MAX_TOMBSTONES {
            return;
        }
        gone.sort_unstable_by_key(|(_, (generation, _))| Reverse(*generation));
        let floor = gone[MAX_TOMBSTONES / 2].1.0;
        self.pruned_up_to = self.pruned_up_to.max(floor);
        self.seen.retain(|key, (generation, _)| *generation > floor || here(key));
    }

    /// Remembers that this generation of the key, and older ones, may not start any more.
    pub(crate) fn end_generation(&mut self, copy: CopyId) {
        let CopyId { key, generation } = copy;
        let seen = self.seen.entry(key).or_insert((generation, Answer::Over));
        if seen.0 <= generation {
            *seen = (generation, Answer::Over);
        }
        self.kept.remove(&copy);
    }
}

/// A session that opens once its promise is on disk.
#[derive(Debug)]
pub(crate) struct Opening {
    hello: Hello,
    nonce: u64,
    pub(crate) ticket: Ticket,
    /// Monotonic time of the retry after a failed write.
    pub(crate) retry_at: Option<u64>,
    pub(crate) write_error: Option<String>,
}

impl NodeCore {
    pub(crate) fn on_hello(&mut self, hello: Hello, nonce: u64) {
        if hello.activation < self.promise {
            return self.out.push(Action::Welcome(Welcome::Promised(self.promise)));
        }
        // A newer hello replaces the session, and one that is still opening.
        self.session = None;
        self.placer_heard_ms = self.now.mono_ms;
        self.end_leases_before(hello.activation.cell);
        let newer = hello.activation > self.promise || self.opening.is_some();
        self.promise = hello.activation;
        let ticket = if newer { self.store(vec![StoreChange::Promise(self.promise)]) } else { Ticket::MAX };
        self.opening = Some(Opening { hello, nonce, ticket, retry_at: None, write_error: None });
        if !newer {
            self.open_session();
        }
    }

    pub(crate) fn on_promise_stored(&mut self, result: Result<(), Refusal>) {
        let Err(why) = result else { return self.open_session() };
        let Some(opening) = self.opening.as_mut() else { return };
        opening.retry_at = Some(self.now.mono_ms + self.write_backoff.failed(self.now.mono_ms));
        let text = format!("cannot answer the placer: cannot write the promise: {why}; retrying");
        if opening.write_error.replace(text.clone()).is_none() {
            self.record_node_event("store_failed", text);
        }
    }

    pub(crate) fn write_promise_again(&mut self) {
        let now = self.now.mono_ms;
        if self.opening.as_ref().is_none_or(|o| o.retry_at.is_none_or(|at| now < at)) {
            return;
        }
        let ticket = self.store(vec![StoreChange::Promise(self.promise)]);
        if let Some(opening) = self.opening.as_mut() {
            opening.ticket = ticket;
            opening.retry_at = None;
        }
    }

    /// The promise is on disk: sends the welcome and the full report.
    fn open_session(&mut self) {
        self.update_task_list();
        self.send_all_profiles();
        let Some(Opening { hello, nonce, .. }) = self.opening.take() else { return };
        debug_assert_eq!(hello.activation, self.promise, "a session opens only with the promised placer");
        let id = SessionId { placer: hello.nonce, agent: nonce };
        self.out.push(Action::Welcome(Welcome::Open { session: id, epoch: self.config.epoch }));
        self.session = Some(Session {
            id,
            number: 0,
            seen: BTreeMap::new(),
            kept: BTreeSet::new(),
            pruned_up_to: Generation::default(),
        });
        // This report also answers the open offers of the previous session.
        self.tasks.values_mut().for_each(|t| (t.accepting, t.lease.ask_at) = (None, 0));
        self.defer_victims();
        let tasks = self.reports();
        self.dirty.clear();
        self.gone.clear();
        self.node_changed = false;
        let news = AgentReport::Full {
            node: self.config.node.clone(),
            allocations: self.allocations(),
            usage: self.usage(),
            tasks,
            services: self.feed.open_session(&self.services, hello.placer == self.config.node.id),
        };
        self.send(news);
        let text = format!("the placer {} opened a session", hello.placer);
        self.record_node_event("session", text);
    }

    pub(crate) fn on_closed(&mut self, id: SessionId) {
        self.session.take_if(|session| session.id == id);
    }

    pub(crate) fn send(&mut self, news: AgentReport) {
        let Some(session) = self.session.as_mut() else { return };
        let profiles = std::mem::take(&mut self.estimation.profiles_to_send);
        let message = FromAgent { session: session.id, number: session.number, report: news, profiles };
        session.number += 1;
        self.out.push(Action::Send(Box::new(message)));
    }

    /// What has changed since the last report of the session.
    pub(crate) fn delta(&mut self) -> Delta {
        self.update_task_list();
        self.estimation.forecast_changed = false;
        let mut tasks = Vec::with_capacity(self.dirty.len());
        // A task whose offer is not yet answered is left out, unless a newer session's full report contained it.
        for key in std::mem::take(&mut self.dirty) {
            if !self.is_answered(key) {
                continue;
            }
            tasks.extend(self.report(key));
            self.copies_mut(key).for_each(|task| task.reported_usage = task.usage.clone());
        }
        let node = std::mem::take(&mut self.node_changed).then(|| self.config.node.clone());
        let gone = std::mem::take(&mut self.gone).into_iter().collect();
        Delta { node, allocations: self.allocations(), usage: self.usage(), tasks, gone }
    }

    /// Sends one delta with all changes of an event.
    pub(crate) fn flush(&mut self) {
        self.update_task_list();
        if let Some(session) =
            self.session.as_mut().filter(|s| s.seen.len() > self.tasks.len() + MAX_TOMBSTONES)
        {
            let here: BTreeSet<TaskKey> = self.tasks.keys().map(|copy| copy.key).collect();
            session.prune_tombstones(|key| here.contains(key));
        }
        if self.session.is_none() {
            // The next session starts with a full report.
            self.dirty.clear();
            self.gone.clear();
            return;
        }
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.retain(|key| self.is_answered(*key));
        self.dirty = dirty;
        self.collect_profiles();
        let news = self.node_changed || self.estimation.has_news();
        if news || !self.gone.is_empty() || !self.dirty.is_empty() {
            let delta = self.delta();
            self.send(AgentReport::Delta(delta));
        }
    }

    /// Returns whether the task's visible copy has no pending offer. If it has one, the response to that
    /// offer will report the task.
    fn is_answered(&self, key: TaskKey) -> bool {
        self.seen(key).is_some_and(|task| task.accepting.is_none())
    }

    pub(crate) fn on_stop(&mut self, key: TaskKey, generation: Generation, reason: String) {
        if let Some(session) = self.session.as_mut() {
            session.end_generation(CopyId { key, generation });
        }
        // Stop the newest copy first, so that a successor that is also being stopped does not take over.
        let copies: Vec<CopyId> = self.copies(key).rev().map(|task| task.record.copy_id()).collect();
        if copies.is_empty() {
            self.gone.insert(key);
        }
        for copy in &copies {
            let succeeded = self.tasks.get(copy).is_some_and(|t| t.record.outcome == Some(State::Succeeded));
            if succeeded {
                // A stop never erases a success (PROTOCOL forget-after-commit): it is reported again.
                self.dirty.insert(key);
            } else if copy.generation <= generation {
                self.stop_or_preempt(*copy, reason.clone());
            }
        }
        copies.into_iter().for_each(|copy| self.check_trial(copy));
    }

    pub(crate) fn on_keep(&mut self, copy: CopyId) {
        let Some(session) = self.session.as_mut() else { return };
        if self.tasks.get(&copy).is_some_and(|task| task.goal != Goal::Remove) {
            session.kept.insert(copy);
            self.reconcile(copy);
        }
    }

    pub(crate) fn on_forget(&mut self, key: TaskKey) {
        let Some(copy) = self.seen(key).map(|task| task.record.copy_id()) else {
            self.gone.insert(key);
            return;
        };
        if let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.record.outcome.is_some()) {
            task.goal = Goal::Remove;
            self.reconcile(copy);
        }
    }

    pub(crate) fn on_restart(&mut self, copy: CopyId, at: u64) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let record = &mut task.record;
        if record.restart_at >= at || record.outcome.is_some() {
            return;
        }
        record.restart_at = at;
        record.disk_stop = None;
        task.failures = 0;
        task.reset_failures();
        task.unsaved = true;
        self.dirty.insert(copy.key);
        self.clear_failure(copy.key);
        self.record_event(copy, "restarting", "restart requested".to_string());
        self.end_and_restart(copy, Cause::Stopped, "restart requested");
    }

    pub(crate) fn on_accept_stored(&mut self, copy: CopyId, result: Result<(), Refusal>) {
        let Some(task) = self.tasks.get_mut(&copy) else { return };
        let asked = task.accepting.take();
        let answers = self.session.as_ref().is_some_and(|s| Some(s.id) == asked);
        if let Err(why) = result {
            self.record_event(copy, "refused", format!("cannot write the task's record: {why}"));
            // Report the removal, because a full report may already have included the copy.
            self.remove_copy(copy);
            if self.seen(copy.key).is_some() {
                // Rewrite the record, because a later write for the older copy may have included the refused
                // one.
                self.save(copy.key);
            }
            if answers {
                self.refuse(copy, OfferRefusal::Store { why: why.message });
            }
            return;
        }
        task.stored = if task.record.outcome.is_some() { Stored::Outcome } else { Stored::NextRun };
        let text = match task.is_on_trial() {
            true => "accepted by this node, beside the older copy until it is ready",
            false => "accepted by this node",
        };
        self.clear_stale_successor_failures(copy);
        self.dirty.insert(copy.key);
        // Accepted even if it was stopped meanwhile: its record is on disk, and would be found after a crash. Its removal is
        // reported once the record is deleted.
        self.record_event(copy, "accepted", text.to_string());
        self.reconcile(copy);
        // Do this before responding, so that the response shows which victims are stopping.
        self.advance_preemptions();
        if answers {
            self.accept(copy);
        }
    }
}
