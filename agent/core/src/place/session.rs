//! The placer's side of sessions (PROTOCOL ordered-session): applies the nodes' reports in order, and handles
//! lost sessions.

use std::collections::BTreeMap;

use model::{
    ids::{Generation, NodeId, TaskKey, Uid, Version},
    job::Kind,
    task::{Cause, Report, State},
    time::Now,
};
use placement::{
    intent::Verdict,
    view::{NeedsRestart, NodeRefusal, NodeStatus, NodeView},
};
use wire::{AgentReport, Delta, FromAgent, OfferRefusal, SessionId, UpdateRefusal};

use super::{Active, Effect, MAX_OPENING_SESSIONS, PlacerAction, is_wanted_or_finished};
use crate::node::refusal::{offer_refusal, update_refusal};

/// The backoff after a refusal. It doubles from the minimum to the maximum.
const MIN_REFUSAL_PAUSE_MS: u64 = 1_000;
const MAX_REFUSAL_PAUSE_MS: u64 = 15_000;

impl Active {
    pub(super) fn on_session_opened(&mut self, id: NodeId, session: SessionId, now: Now) -> Effect {
        let has_queue = self.links.len() > MAX_OPENING_SESSIONS;
        let Some(link) = self.links.get_mut(&id) else {
            // The node is not in the roster, so it is not a member of this cell.
            self.out.push(PlacerAction::CloseSession { node: id, session });
            return Effect::Nothing;
        };
        if has_queue && link.heard_ms == self.takeover.since_ms {
            self.takeover.turn_ms = now.mono_ms;
        }
        let before = link.session.replace(session);
        link.next = 0;
        link.heard_ms = now.mono_ms;
        link.traffic_ms = now.mono_ms;
        self.services.unsubscribe(id);
        if let Some(before) = before.filter(|before| *before != session) {
            self.out.push(PlacerAction::CloseSession { node: id, session: before });
        }
        self.disconnect(id);
        Effect::Shown
    }

    pub(super) fn on_session_closed(&mut self, id: NodeId, session: SessionId, now: Now) -> Effect {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.session == Some(session)) else {
            return Effect::Nothing;
        };
        link.session = None;
        link.heard_ms = now.mono_ms;
        self.disconnect(id);
        Effect::Replan
    }

    /// Closes the session with a node. Returns `Effect::Nothing` if none is open.
    pub(super) fn close_session(&mut self, node: NodeId, now: Now) -> Effect {
        let Some(session) = self.links.get(&node).and_then(|link| link.session) else {
            return Effect::Nothing;
        };
        self.out.push(PlacerAction::CloseSession { node, session });
        self.on_session_closed(node, session, now)
    }

    /// Marks a node as disconnected. Its last report stays valid until it reports again or is gone.
    fn disconnect(&mut self, id: NodeId) {
        self.node_changed(id);
        if let Some(link) = self.links.get_mut(&id) {
            link.offered_ms = None;
        }
        if let Some(node) = self.view.nodes.get_mut(&id).filter(|n| n.status == NodeStatus::Live) {
            node.status = NodeStatus::Disconnected;
        }
    }

    pub(super) fn on_report(&mut self, id: NodeId, from: FromAgent, now: Now) -> Effect {
        self.watched.insert(id);
        let Some(link) = self.links.get_mut(&id).filter(|_| self.view.nodes.contains_key(&id)) else {
            return Effect::Nothing;
        };
        if link.session != Some(from.session) {
            // Ignore a report from a stale session, and close that session.
            self.out.push(PlacerAction::CloseSession { node: id, session: from.session });
            return Effect::Nothing;
        }
        if from.number < link.next {
            return Effect::Nothing;
        }
        let in_order =
            from.number == link.next && (from.number == 0) == matches!(from.report, AgentReport::Full { .. });
        if !in_order {
            return self.close_session(id, now);
        }
        link.next += 1;
        link.heard_ms = now.mono_ms;
        link.traffic_ms = now.mono_ms;

        let Some(from) = self.sanitize_worker_report(id, from, now) else { return Effect::Nothing };
        self.note_sizes(id, &from.report);
        let has_node_info = matches!(from.report, AgentReport::Full { .. })
            || delta_of(&from.report).is_some_and(|delta| delta.node.is_some());
        let effect = self.apply_report(id, from.session, from.report, now);
        if has_node_info {
            let info = self.view.nodes.get(&id).and_then(|node| node.info.as_ref());
            self.volumes.has_news |=
                !self.ledger.volumes.is_empty() || info.is_some_and(|info| !info.volumes.is_empty());
        }
        if effect == Effect::Replan {
            // Every node reports its usage all the time. If those reports counted, the next plan would read all nodes.
            self.node_changed(id);
            self.update_last_reports(id);
            self.update_moving(id);
        }
        from.profiles.into_iter().for_each(|profile| self.import_profile(profile, now));
        effect
    }

    fn apply_report(&mut self, id: NodeId, session: SessionId, report: AgentReport, now: Now) -> Effect {
        let (Some(link), Some(node)) = (self.links.get_mut(&id), self.view.nodes.get_mut(&id)) else {
            return Effect::Nothing;
        };
        self.last.save_before(id, node, &report);
        let effect = match report {
            AgentReport::Full { node: info, allocations, usage, tasks, services } => {
                self.services.subscribe(id, services);
                node.info = Some(info.sanitized(now.wall_ms));
                node.allocations = allocations;
                node.usage = usage;
                apply_full_report(node, tasks, now);
                let first = self.sent.stops.range((id, TaskKey { uid: Uid::default(), index: 0 })..);
                let told: Vec<_> = first.take_while(|(told, _)| *told == id).copied().collect();
                told.iter().for_each(|stop| _ = self.sent.stops.remove(stop));
                Effect::Replan
            }
            AgentReport::Delta(change) => apply_delta(node, change, now),
            AgentReport::Accepted { key, generation, delta: change } => {
                remove_if(&mut node.offers, key, |offer| offer.generation <= generation);
                // An accepted offer of this session has the effect of a `Keep`.
                node.sent_keeps.insert(key, generation);
                apply_delta(node, change, now);
                Effect::Replan
            }
            AgentReport::Refused { key, generation, refused, delta: change } => {
                if let OfferRefusal::Stale { seen } = &refused
                    && seen.placer() == self.activation
                {
                    self.sent.next_seq = self.sent.next_seq.max(seen.seq + 1);
                }
                if node.offers.get(&key).is_some_and(|offer| offer.generation == generation) {
                    self.one_offs.refused(key);
                }
                on_refused(node, key, generation, &refused, now);
                apply_delta(node, change, now);
                Effect::Replan
            }
            AgentReport::StillReady { key, delta: change } => {
                node.sent_stops_if_down.remove(&key);
                node.sent_restarts.remove(&key);
                apply_delta(node, change, now);
                Effect::Replan
            }
            AgentReport::AskLease(request) => {
                self.singletons.ask(id, node, session, request);
                Effect::Nothing
            }
            AgentReport::UpdateRefused { key, generation, version, why, delta: change } => {
                apply_delta(node, change, now);
                // The copy's own restart request may be older. The planner would then ignore the refusal.
                let restart_at = self.intent.by_uid(key.uid).map_or(0, |wanted| wanted.restart_at(key.index));
                on_update_refused(node, key, generation, version, restart_at, why, now);
                Effect::Replan
            }
        };
        if node.offers.is_empty() {
            link.offered_ms = None;
        }
        effect
    }

    /// Remembers the newest report of each task, for use after its copy is gone.
    fn update_last_reports(&mut self, id: NodeId) {
        let Some(node) = self.view.nodes.get(&id) else { return };
        for report in node.tasks.values() {
            if self.last.note(id, report) && !is_wanted_or_finished(&self.intent, report.key) {
                self.last_unwanted.insert(report.key);
            }
        }
    }

    /// Notes which tasks are being stopped so that a successor can start, also by an earlier placer, and which run again.
    fn update_moving(&mut self, id: NodeId) {
        let Some(node) = self.view.nodes.get(&id) else { return };
        let mut arrived = Vec::new();
        let mut leaving = Vec::new();
        for report in node.tasks.values().filter(|report| report.state.holds_resources()) {
            let key = report.key;
            if report.state != State::Stopping && !node.is_stopping(key, report.generation) {
                arrived.push(key);
            } else if self.intent.verdict(key) == Verdict::Wanted {
                leaving.push(key);
                self.view.preempted.extend(report.preempted_by.is_some().then_some(key));
            }
        }
        // A freeze holds tasks that are not moving, and those that an earlier placer has stopped may have ended by now.
        if self.intent.freeze.is_some() {
            let was_stopped = |report: &&Report| {
                let is_stopped = report.exit.as_ref().is_some_and(|exit| exit.cause == Cause::Stopped);
                let last = || self.last.get(report.key, &self.view);
                report.state.is_final()
                    && !report.is_finished_service()
                    && (node.is_being_emptied() || is_stopped)
                    && self.intent.verdict(report.key) == Verdict::Wanted
                    && last().is_some_and(|(_, last)| last.generation == report.generation)
            };
            leaving.extend(node.tasks.values().filter(was_stopped).map(|report| report.key));
        }
        arrived.into_iter().for_each(|key| self.view.end_move(key));
        leaving.into_iter().for_each(|key| self.view.begin_move(key, id));
    }
}

/// Returns the delta that a report carries, if any.
pub(super) fn delta_of(report: &AgentReport) -> Option<&Delta> {
    match report {
        AgentReport::Delta(delta)
        | AgentReport::Accepted { delta, .. }
        | AgentReport::Refused { delta, .. }
        | AgentReport::StillReady { delta, .. }
        | AgentReport::UpdateRefused { delta, .. } => Some(delta),
        AgentReport::Full { .. } | AgentReport::AskLease(_) => None,
    }
}

/// The first report of a session. It is complete, so it also answers every open offer (PROTOCOL open-offers).
fn apply_full_report(node: &mut NodeView, tasks: Vec<Report>, now: Now) {
    node.status = NodeStatus::Live;
    node.offers.clear();
    node.sent_keeps.clear();
    node.sent_forgets.clear();
    node.sent_restarts.clear();
    node.sent_cancels.clear();
    node.sent_stops_if_down.clear();
    node.sent_updates.clear();
    node.needs_restart.clear();
    node.tasks.clear();
    tasks.into_iter().for_each(|report| apply_task_report(node, report, now));
    let tasks = &node.tasks;
    node.unready.retain(|key, _| tasks.contains_key(key));
    node.ready.retain(|key, _| tasks.contains_key(key));
    node.stops.retain(|key, stop| tasks.get(key).is_some_and(|t| is_pending_stop(t, *stop)));
}

/// Applies changes. Returns whether they matter to placement.
fn apply_delta(node: &mut NodeView, delta: Delta, now: Now) -> Effect {
    let mut effect = Effect::Shown;
    if let Some(info) = delta.node {
        node.info = Some(info.sanitized(now.wall_ms));
        effect = Effect::Replan;
    }
    if node.allocations != delta.allocations {
        node.allocations = delta.allocations;
        effect = Effect::Replan;
    }
    node.usage = delta.usage;
    if !delta.gone.is_empty() {
        effect = Effect::Replan;
        // The removed tasks have released resources: refusals for lack of capacity expire.
        node.refusals.values_mut().filter(|r| r.for_capacity).for_each(|r| r.until_ms = 0);
    }
    for key in delta.gone {
        node.remove_task(key);
        // An open offer is newer than the removed task. If there is a stop for it, keep that.
        let offered = node.offers.get(&key).map(|o| o.generation);
        remove_if(&mut node.stops, key, |stop| offered.is_none_or(|offered| offered > *stop));
    }
    let open_before = open_items(node);
    for report in delta.tasks {
        if node.tasks.get_mut(&report.key).is_none_or(|before| differs_beyond_usage(before, &report)) {
            effect = Effect::Replan;
        }
        apply_task_report(node, report, now);
    }
    if open_items(node) == open_before { effect } else { Effect::Replan }
}

/// Counts the commands and refusals that even an unchanged report of a task can end.
fn open_items(node: &NodeView) -> usize {
    node.offers.len() + node.stops.len() + node.sent_updates.len() + node.refusals.len()
}

fn apply_task_report(node: &mut NodeView, report: Report, now: Now) {
    let key = report.key;
    remove_if(&mut node.offers, key, |offer| offer.generation <= report.generation);
    remove_if(&mut node.stops, key, |stop| {
        !is_pending_stop(&report, *stop) && !node.offers.contains_key(&key)
    });
    remove_if(&mut node.sent_updates, key, |update| {
        update.generation != report.generation || update.version == report.version || report.state.is_final()
    });
    if node.tasks.get(&key).is_some_and(|before| before.generation != report.generation) {
        node.needs_restart.remove(&key);
    }
    let before = node.tasks.get(&key).filter(|b| b.generation == report.generation).map(|b| b.state);
    match report.state {
        State::Failed if report.kind == Kind::Service && before != Some(State::Failed) => {
            let why = report.reason.clone().unwrap_or_else(|| "the task failed there".to_string());
            remember_refusal(node, key, why, report.version, report.restart_at, false, now);
        }
        State::Running => {
            // Back off before offering the next successor.
            let failed =
                |report: &Report| report.successor.clone().filter(|next| next.state == State::Failed);
            match failed(&report) {
                Some(next) if node.tasks.get(&key).and_then(failed).as_ref() != Some(&next) => {
                    let why = next.reason.unwrap_or_else(|| "it ended".to_string());
                    let text = format!("its successor failed: {why}");
                    remember_refusal(node, key, text, next.version, next.restart_at, false, now);
                }
                Some(_) => {}
                None => _ = node.refusals.remove(&key),
            }
        }
        _ => {}
    }
    let (entered, left) = match report.ready {
        true => (&mut node.ready, &mut node.unready),
        false => (&mut node.unready, &mut node.ready),
    };
    left.remove(&key);
    if entered.get(&key).is_none_or(|(copy, _)| *copy != report.generation) {
        entered.insert(key, (report.generation, now.mono_ms));
    }
    node.tasks.insert(key, report);
}

fn remove_if<T>(all: &mut BTreeMap<TaskKey, T>, key: TaskKey, is_over: impl Fn(&T) -> bool) -> Option<T> {
    if all.get(&key).is_some_and(is_over) { all.remove(&key) } else { None }
}

/// Whether a stop of that generation still has something to end (PROTOCOL final-stop).
fn is_pending_stop(report: &Report, stop: Generation) -> bool {
    report.generation <= stop && !report.state.is_final()
}

/// Compares two reports, ignoring measurements that change constantly and do not affect placement. It overwrites them in
/// `before`, which is about to be replaced, because that is much cheaper than cloning both reports.
fn differs_beyond_usage(before: &mut Report, after: &Report) -> bool {
    before.usage.clone_from(&after.usage);
    before.pressure.clone_from(&after.pressure);
    before.oom_kills.clone_from(&after.oom_kills);
    if let Some((old, new)) = before.sizing.recommended.as_mut().zip(after.sizing.recommended) {
        old.peak = new.peak;
    }
    *before != *after
}

fn on_refused(node: &mut NodeView, key: TaskKey, generation: Generation, refused: &OfferRefusal, now: Now) {
    let Some(offer) = remove_if(&mut node.offers, key, |offer| offer.generation == generation) else {
        return;
    };
    if node.is_stopping(key, generation) {
        // The offer was withdrawn already.
        let copy = node.tasks.get(&key);
        remove_if(&mut node.stops, key, |stop| !copy.is_some_and(|copy| is_pending_stop(copy, *stop)));
        return;
    }
    let for_capacity = matches!(
        refused,
        OfferRefusal::Short { .. } | OfferRefusal::NoPort { .. } | OfferRefusal::Busy { .. }
    );
    let text = format!("it refused the task: {}", offer_refusal(refused));
    remember_refusal(node, key, text, offer.version, offer.restart_at, for_capacity, now);
}

fn on_update_refused(
    node: &mut NodeView,
    key: TaskKey,
    generation: Generation,
    version: Version,
    restart_at: u64,
    why: UpdateRefusal,
    now: Now,
) {
    if node.sent_updates.get(&key).is_none_or(|a| (a.generation, a.version) != (generation, version)) {
        return;
    }
    node.sent_updates.remove(&key);
    let failed = matches!(why, UpdateRefusal::Impossible { .. });
    if let UpdateRefusal::NeedsRestart { why } | UpdateRefusal::Impossible { why } = why {
        node.needs_restart.insert(key, NeedsRestart { version, restart_at, why, failed });
        return;
    }
    let for_capacity = matches!(why, UpdateRefusal::Short { .. });
    let text = format!("it refused the update: {}", update_refusal(&why));
    remember_refusal(node, key, text, version, restart_at, for_capacity, now);
}

fn remember_refusal(
    node: &mut NodeView,
    key: TaskKey,
    why: String,
    version: Version,
    restart_at: u64,
    for_capacity: bool,
    now: Now,
) {
    let before = node.refusals.get(&key).filter(|r| r.version == version && r.restart_at == restart_at);
    let times = before.map_or(0, |r| r.count) + 1;
    let wait = (MIN_REFUSAL_PAUSE_MS << times.saturating_sub(1).min(8)).min(MAX_REFUSAL_PAUSE_MS);
    let until_ms = now.mono_ms + wait;
    node.refusals
        .insert(key, NodeRefusal { reason: why, version, restart_at, until_ms, count: times, for_capacity });
}
