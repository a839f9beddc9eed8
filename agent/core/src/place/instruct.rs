//! Carries out a plan. Each command is recorded in the view when it is sent, so that the next plan does not repeat it.

use std::sync::Arc;

use ledger::Command;
use model::{
    ids::{Generation, NodeId, TaskKey, Version},
    task::{State, TaskSpec},
    time::Now,
};
use placement::{
    intent::Verdict,
    plan::{Plan, PlannedOffer, PlannedRestart, PlannedStop, PlannedUpdate, plan},
    view::{NodeStatus, NodeView, OpenUpdate, SentStep},
};
use wire::{Offer, PlacerCommand, TaskMove, ToAgent};

use super::{Active, Completing, PlacerAction, timeouts::PROPOSAL_RETRY_INTERVAL_MS};

impl Active {
    /// Plans and sends commands until a plan is empty. That usually takes two rounds, unless one command
    /// frees capacity for another.
    pub(super) fn replan(&mut self, now: Now) {
        self.repeat_stops();
        for _ in 0..4 {
            self.plan = self.planner.plan(&self.intent, &self.view);
            if self.config.checks_plans {
                assert_eq!(self.plan, plan(&self.intent, &self.view), "the planner has missed a change");
            }
            self.plan.balanced.iter().for_each(|job| _ = self.view.rebalancing.remove(job));
            self.view.reserved_for = self.plan.reservations.keys().copied().collect();
            if let Some(brake) = &mut self.view.brake {
                brake.left = brake.left.saturating_sub(self.plan.braked_offers);
            }
            if self.plan.is_empty() {
                break;
            }
            let plan = std::mem::take(&mut self.plan);
            self.send_plan(plan, now);
        }
    }

    fn send_plan(&mut self, plan: Plan, now: Now) {
        self.view.destinations.extend(plan.destinations);
        // Stops first, so that a node releases resources before it gets offers.
        for stop in plan.stops {
            self.update_view(stop.node, |node| {
                let stops = if stop.if_down { &mut node.sent_stops_if_down } else { &mut node.stops };
                let up_to = stops.entry(stop.key).or_insert(stop.generation);
                *up_to = stop.generation.max(*up_to);
            });
            if !stop.if_down {
                self.sent.stops.insert((stop.node, stop.key));
            }
            if self.intent.verdict(stop.key) == Verdict::Wanted {
                self.view.begin_move(stop.key, stop.node);
            }
            if self.view.destinations.contains_key(&stop.key) {
                self.sent.move_reasons.insert(stop.key, stop.reason.clone());
            }
            let PlannedStop { node, key, generation, reason, if_down } = stop;
            self.send(node, PlacerCommand::Stop { key, generation, reason, if_down });
        }
        for (id, key) in plan.forgets {
            if self.intent.verdict(key) == Verdict::Wanted {
                self.view.note_forget(key, id);
            }
            self.forget(id, key);
        }
        for keep in plan.keeps {
            self.update_view(keep.node, |node| node.sent_keeps.insert(keep.key, keep.generation));
            self.send(keep.node, PlacerCommand::Keep { key: keep.key, generation: keep.generation });
        }
        for (node, key, generation) in plan.releases {
            self.update_view(node, |node| node.note_release(key));
            self.send(node, PlacerCommand::Release { key, generation });
        }
        for (node, key, generation) in plan.cancels {
            self.update_view(node, |node| node.sent_cancels.insert(key, generation));
            self.send(node, PlacerCommand::CancelSuccessor { key, generation });
        }
        for (node, key, generation) in plan.ended_gates {
            // Assume that the gate has ended, unless the node reports it again.
            self.update_view(node, |node| node.tasks.get_mut(&key)?.gate.take());
            self.send(node, PlacerCommand::EndGate { key, generation });
        }
        for PlannedRestart { node, key, generation, at, if_down } in plan.restarts {
            self.update_view(node, |node| node.sent_restarts.insert(key, at));
            self.send(node, PlacerCommand::Restart { key, generation, at, if_down });
        }
        for PlannedUpdate { node, key, generation, version, mut spec, added } in plan.updates {
            spec.sizing.quota = self.quota_share(&spec);
            self.set_ceilings(&mut spec, version);
            let open = OpenUpdate { generation, version, band: spec.band, added };
            self.update_view(node, |node| node.sent_updates.insert(key, open));
            let offer = Offer::new(key, generation, version, spec);
            self.send(node, PlacerCommand::UpdateInPlace(Box::new(offer)));
        }
        let first = self.next_generation();
        for planned in plan.offers {
            self.send_offer(planned, first, now);
        }
        for step in plan.steps {
            let again_ms = now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS;
            self.view.sent_steps.insert(step.uid, SentStep { id: step.id, again_ms });
            self.out.push(PlacerAction::Propose(step.into_command()));
        }
        if !plan.complete.is_empty() {
            for done in &plan.complete {
                let key = TaskKey { uid: done.uid, index: done.index };
                let again_ms = now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS;
                self.sent.completing.insert(key, Completing { done: done.clone(), again_ms });
                self.view.completing.insert(key);
            }
            self.out.push(PlacerAction::Propose(Command::Complete { done: plan.complete }));
        }
    }

    /// Gives a task the limits of a tenant if its owner is one, or if an API token submitted its version.
    fn set_ceilings(&self, spec: &mut TaskSpec, version: Version) {
        let of_token = self.ledger.token_ceilings(&spec.job, version);
        spec.has_admin_storage = of_token.is_some();
        spec.ceilings = self.ledger.node_ceilings(&spec.job.owner).or(of_token);
    }

    fn next_generation(&self) -> Generation {
        Generation { cell: self.activation.cell, activation: self.activation.index, seq: self.sent.next_seq }
    }

    /// `first` is the generation of the plan's first offer.
    fn send_offer(&mut self, planned: PlannedOffer, first: Generation, now: Now) {
        let generation = self.next_generation();
        self.sent.next_seq += 1;
        let open = planned.open(generation);
        self.view.destinations.remove(&planned.key);
        self.update_view(planned.node, |node| {
            let earlier = node.offers.insert(planned.key, open);
            debug_assert!(
                earlier.is_none_or(|earlier| earlier.generation < generation),
                "the generations of a task only grow"
            );
        });
        if let Some(link) = self.links.get_mut(&planned.node) {
            link.offered_ms.get_or_insert(now.mono_ms);
        }
        let profile = self.profile_for(&planned.spec.job, now).map(Box::new);
        let moved = self.describe_move(planned.key, planned.node);
        let PlannedOffer { node, key, version, spec, remark, beside, victims, alternatives } = planned;
        let mut spec = Arc::unwrap_or_clone(spec);
        spec.sizing.quota = self.quota_share(&spec);
        self.set_ceilings(&mut spec, version);
        let finished = beside.is_none()
            && self.intent.by_uid(key.uid).is_some_and(|wanted| wanted.has_finished_before(key.index));
        // The node stores the count, so a later placer learns it from the node's report.
        let earlier = self.last.get(key, &self.view).filter(|(_, last)| last.version == version);
        let mut earlier_restarts =
            earlier.map_or(0, |(_, last)| last.restarts_of_next_copy(spec.lease_ms.is_some()));
        if let Some(attempt) = &mut spec.gang {
            attempt.placed = first;
            earlier_restarts = attempt.number;
        }
        let offer = Offer {
            key,
            generation,
            version,
            spec,
            remark,
            moved,
            beside,
            profile,
            victims,
            alternatives,
            finished,
            earlier_restarts,
        };
        self.offer_once(node, Box::new(offer));
    }

    /// Describes which node a task is moving from, and why. Returns `None` if it was not on another node
    /// before.
    fn describe_move(&mut self, key: TaskKey, to: NodeId) -> Option<TaskMove> {
        let planned = self.sent.move_reasons.remove(&key);
        let (from, report) = self.last.get(key, &self.view).filter(|(from, _)| *from != to)?;
        let Some(node) = self.view.nodes.get(&from) else {
            let text = format!("from {from}, which was removed from the cell");
            return Some(TaskMove { from: from.to_string(), text });
        };
        let name = &node.name;
        let ended = || report.reason.clone().or_else(|| report.exit.as_ref().map(ToString::to_string));
        let text = match (node.status, planned.or_else(ended)) {
            _ if node.is_shutting_down() => format!("from {name}, which was shut down"),
            (NodeStatus::Gone, _) => format!("from {name}, which was gone"),
            _ if node.has_failed_disk() => format!("from {name}, whose disk has failed"),
            _ if node.draining => format!("from {name}, which is being drained"),
            (_, Some(why)) => format!("from {name}: {why}"),
            (_, None) => format!("from {name}"),
        };
        Some(TaskMove { from: name.clone(), text })
    }

    /// Repeats in each new session the stops that no report has confirmed (PROTOCOL final-stop).
    fn repeat_stops(&mut self) {
        let mut again = Vec::new();
        let watched = self.watched.iter().filter_map(|id| self.view.nodes.get_key_value(id));
        for (id, node) in watched.filter(|(_, n)| n.status == NodeStatus::Live) {
            for (key, generation) in &node.stops {
                if self.sent.stops.insert((*id, *key)) {
                    again.push((*id, *key, *generation));
                }
            }
        }
        for (id, key, generation) in again {
            let reason = "it was stopped earlier".to_string();
            self.send(id, PlacerCommand::Stop { key, generation, reason, if_down: false });
        }
    }

    fn update_view<T>(&mut self, id: NodeId, change: impl FnOnce(&mut NodeView) -> T) {
        if let Some(node) = self.view.nodes.get_mut(&id) {
            change(node);
            self.node_changed(id);
        }
    }

    /// Tells a node to delete a task's record. The node keeps the record of a success until its own copy of
    /// the ledger has the completion (PROTOCOL forget-after-commit).
    fn forget(&mut self, node: NodeId, key: TaskKey) {
        let mut has_succeeded = false;
        self.update_view(node, |node| {
            node.sent_forgets.insert(key);
            has_succeeded = node.tasks.get(&key).is_some_and(|copy| copy.state == State::Succeeded);
        });
        if let Some(session) = self.links.get(&node).and_then(|l| l.session) {
            let needs_entry = if has_succeeded { self.ledger.applied } else { 0 };
            let message = ToAgent { needs_entry, ..ToAgent::new(session, PlacerCommand::Forget { key }) };
            self.out.push(PlacerAction::Send { node, message });
        }
    }

    /// Sends a command on the node's session. Plans address only live nodes, which always have one.
    pub(super) fn send(&mut self, node: NodeId, order: PlacerCommand) {
        if let Some(session) = self.links.get(&node).and_then(|l| l.session) {
            self.out.push(PlacerAction::Send { node, message: ToAgent::new(session, order) });
        }
    }
}
