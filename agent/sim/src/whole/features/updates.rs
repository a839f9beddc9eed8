//! Staged updates: feeds the placer's state to the update checks, and disables update rules.

use std::{sync::Arc, time::Duration};

use agent_core::{event::Event, place::PlacerEvent};
use ledger::{Command, Entry, JobRecord, Ledger, UpdateState, UpdateStep};
use model::{
    ids::{NodeId, TaskKey},
    job::Kind,
    mirror::CopyState,
    obstacle::Infeasible,
    task::{Report, State},
    volume::VolumeKey,
};
use placement::{intent::Verdict, mirrors::live_copy, view::NodeView};
use serde_json::{Value, json};
use wire::{AgentReport, PlacerCommand, ToAgent};

use crate::runtime::random_in;
use crate::whole::{
    checks::disruption_limit::Disruption,
    rules::Rule,
    world::{World, now_ms},
};

impl World {
    /// Checks the disruption limit if the command that the placer `id` sends to `node` stops a ready task.
    pub(in crate::whole) fn check_disruption(&mut self, id: NodeId, node: NodeId, command: &PlacerCommand) {
        // Only unconditional stops matter: the node refuses an `if_down` stop of a ready task
        // (PROTOCOL stop-if-down).
        let PlacerCommand::Stop { key, generation, if_down: false, .. } = command else { return };
        let key = *key;
        let generation = *generation;
        // Stops are irrevocable, and repeated until they arrive (PROTOCOL final-stop).
        if !self.sent_stops.insert((node, key, generation)) {
            return;
        }
        let placer = &self.agents[&id].placer;
        let Some(((intent, view), plan)) = placer.core.view().zip(placer.core.plan()) else { return };
        // Preemption victims have a separate limit (PROTOCOL deferred-victims), which
        // `agent/core/tests/place/cell/contention.rs` checks.
        let mut awaited =
            view.nodes.values().flat_map(|seen| seen.tasks.values()).flat_map(|copy| &copy.waits_for);
        if awaited.any(|victim| (victim.key, victim.generation) == (key, generation)) {
            return;
        }
        let Some(report) = self.agents.get(&node).and_then(|agent| agent.core.report(key)) else { return };
        let serves = report.ready && report.settling_ms.is_none() && report.generation <= generation;
        let record = placer.known.job_by_uid(key.uid).map(|(_, record)| record);
        let job = record.and_then(|record| record.job().ok());
        let Some(job) = job.filter(|job| serves && job.kind == Kind::Service) else { return };
        let elsewhere = self.checks.running().get(&(report.job.clone(), key.index)).map_or(0, Vec::len) > 1;
        // A copy is superseded if it came back after its index was restarted on another node.
        let superseded = |(other, seen): (&NodeId, &NodeView)| {
            *other != node && seen.tasks.get(&key).is_some_and(|copy| copy.generation > report.generation)
                || seen.offers.get(&key).is_some_and(|offer| offer.generation > generation)
        };
        let superseded = view.nodes.iter().any(superseded);
        let mirror =
            intent.mirrors.get(&VolumeKey { job: report.job.clone(), index: key.index }).map(|it| &it.mirror);
        let follows_mirror = mirror.is_some_and(|mirror| {
            let has_failed =
                live_copy(view, node, mirror.id).is_some_and(|copy| copy.state == CopyState::Failed);
            has_failed || mirror.handing_over || mirror.pair.primary != node
        });
        if elsewhere || superseded || follows_mirror || intent.verdict(key) != Verdict::Wanted {
            return;
        }
        // Use the placer's view, because the copy may have only just settled.
        let settled = |seen: &NodeView| {
            let copy = seen.tasks.get(&key).filter(|copy| copy.state == State::Running);
            !seen.is_being_emptied()
                && copy.is_some_and(|copy| copy.settling_ms.is_none() && copy.healthy != Some(false))
        };
        let version = intent.by_uid(key.uid).map(|job| job.version(key.index));
        let drained = view.nodes.get(&node).is_some_and(|seen| seen.is_being_emptied());
        if version == Some(report.version) && !drained {
            let text =
                format!("{key} ({generation}) stops on n{} and has the version that it should have", node.0);
            return self.checks.fail("needless_stop", text);
        }
        // The copy or its successor may be a strict singleton of an earlier version.
        let next = intent.by_uid(key.uid).and_then(|job| job.job_of(key.index).ok());
        let is_strict = view.leases.contains_key(&(report.job.clone(), key.index))
            || next.is_some_and(|job| job.lease_ms.is_some());
        if job.update.start_first == Some(true) && !is_strict && view.nodes.get(&node).is_some_and(settled) {
            let text = format!("{key} ({generation}) stops on n{} before its successor is ready", node.0);
            return self.checks.fail("start_first", text);
        }
        let has_place = |key: TaskKey| {
            let pending = plan.pending.get(&key).map(|pending| &pending.obstacles);
            let moves =
                |reason: &Infeasible| matches!(reason, Infeasible::Offered | Infeasible::StoppingCopy { .. });
            pending.is_none_or(|obstacles| obstacles.iter().any(|obstacle| moves(&obstacle.reason)))
        };
        // A ready copy that will be replaced again need not settle first (PROTOCOL disruption-budget).
        let serves_until_replaced = |key: TaskKey| {
            let version = intent.by_uid(key.uid).map(|job| job.version(key.index));
            view.nodes.values().any(|seen| {
                let settling = seen.tasks.get(&key).filter(|copy| copy.ready && copy.settling_ms.is_some());
                settling.is_some_and(|copy| seen.is_being_emptied() || Some(copy.version) != version)
            })
        };
        let counted: Vec<TaskKey> = (0..job.count)
            .map(|index| TaskKey { uid: key.uid, index })
            .filter(|key| intent.verdict(*key) == Verdict::Wanted && has_place(*key))
            .filter(|key| !serves_until_replaced(*key))
            .collect();
        let ready = counted
            .iter()
            .flat_map(|key| self.agents.values().filter_map(|agent| agent.core.report(*key)))
            .filter(|copy| copy.ready && copy.state == State::Running)
            .map(|copy| (copy.key, copy.generation))
            .collect();
        let disruption = Disruption {
            limit: job.disruption_limit(),
            deadline_ms: job.update.deadline_ms,
            by: placer.lease.activation(),
            at_ms: now_ms(),
            ready,
        };
        self.checks.ends_ready(key, generation, disruption, |key| counted.contains(&key));
    }
}

/// Returns the ledger as a placer would see it if it did not know the rule.
pub(in crate::whole) fn without_rule(ledger: &Arc<Ledger>, rule: Option<Rule>) -> Arc<Ledger> {
    let change: fn(&mut JobRecord) = match rule {
        Some(Rule::DisruptionLimit) => |record| record.document["max_unavailable"] = json!("100%"),
        Some(Rule::Deadline) => |record| {
            if let Some(settings) = record.document.get_mut("update") {
                settings["deadline"] = json!("24h");
            }
        },
        // The placer ignores copies whose version it does not know.
        Some(Rule::NewerCopies) => |record| {
            let present = record.version;
            record.versions.retain(|known| known.version <= present);
        },
        Some(Rule::LabelStage) => |record| {
            let stages = record.document.pointer_mut("/update/stages").and_then(Value::as_array_mut);
            for stage in stages.into_iter().flatten() {
                match stage.as_str() {
                    Some("1 of rack=r1") => *stage = json!(1),
                    Some("rack=r1") => *stage = json!("50%"),
                    _ => {}
                }
            }
        },
        Some(Rule::WaitForData) => |record| {
            if let Some(volume) = record.document.pointer_mut("/task/volumes/0") {
                volume["on_node_loss"] = json!("empty");
            }
        },
        _ => return ledger.clone(),
    };
    let mut ledger = (**ledger).clone();
    ledger.jobs.values_mut().for_each(|record| change(Arc::make_mut(record)));
    Arc::new(ledger)
}

/// Alters a report to what a placer would see if it did not know the rule.
pub(in crate::whole) fn distort_report(report: &mut AgentReport, rule: Option<Rule>) {
    let change: fn(&mut Report) = match rule {
        Some(Rule::Watch) => |task| task.watched |= task.state == State::Running,
        Some(Rule::OnTrial) => |task| {
            if let Some(next) = task.successor.take_if(|next| !next.state.is_final()) {
                task.generation = next.generation;
                task.version = next.version;
                task.state = next.state;
                task.watched = false;
            }
        },
        _ => return,
    };
    tasks_mut(report).iter_mut().for_each(change);
}

pub(in crate::whole) fn tasks_mut(report: &mut AgentReport) -> &mut [Report] {
    match report {
        AgentReport::Full { tasks, .. } => tasks,
        AgentReport::AskLease(_) => &mut [],
        AgentReport::Delta(delta)
        | AgentReport::Accepted { delta, .. }
        | AgentReport::Refused { delta, .. }
        | AgentReport::StillReady { delta, .. }
        | AgentReport::UpdateRefused { delta, .. } => &mut delta.tasks,
    }
}

impl World {
    /// Counts how updates end, to prove that the runs test them.
    pub(in crate::whole) fn count_updates(&mut self, ledger: &Ledger) {
        for update in ledger.jobs.values().filter_map(|record| record.update.as_ref()) {
            let state = match update.state {
                UpdateState::Done => "update_done",
                UpdateState::Back => "update_back",
                UpdateState::Halted => "update_halted",
                UpdateState::Paused => "update_paused",
                UpdateState::Queued | UpdateState::Moving => continue,
            };
            if self.counted_updates.insert((update.id, state)) {
                self.count_event(state);
            }
        }
    }

    /// Makes the placer believe that its entry is already applied, if the disabled rule calls for that.
    /// Returns how long to delay the proposal.
    pub(in crate::whole) fn act_before_entry(&mut self, id: NodeId, entry: &Entry) -> Duration {
        let releases = matches!(&entry.command, Command::StepUpdate { step: UpdateStep::Release { .. }, .. });
        match self.disabled_rule {
            Some(Rule::ReleaseInLedger) if releases => {
                let mut ledger = (*self.agents[&id].placer.known).clone();
                ledger.apply(ledger.applied + 1, entry);
                let event = PlacerEvent::Ledger(Arc::new(ledger));
                let group = self.agents[&id].group;
                // The placer may respond with another release, so time must pass for the run to end.
                self.schedule(group, Duration::from_millis(1), move |w| w.queue_placer_event(id, event));
                Duration::from_millis(random_in(100..3_000))
            }
            Some(Rule::StepNumbers) if releases => Duration::from_millis(random_in(1..10_000)),
            _ => Duration::ZERO,
        }
    }

    /// Delays a cancellation and lets it stop a successor that has already taken over, which
    /// PROTOCOL successor-cancel forbids.
    pub(in crate::whole) fn cancel_late(&mut self, id: NodeId, mut order: ToAgent) {
        let PlacerCommand::CancelSuccessor { key, generation } = order.command else { return };
        let group = self.agents[&id].group;
        self.schedule(group, Duration::from_millis(random_in(1..1_000)), move |w| {
            let agent = &w.agents[&id];
            if agent.core.report(key).is_some_and(|report| report.generation == generation) {
                let reason = "its start was cancelled".into();
                order.command = PlacerCommand::Stop { key, generation, reason, if_down: false };
                if let Some(placer) = agent.known_placer.filter(|placer| w.agents.contains_key(placer)) {
                    w.check_disruption(placer, id, &order.command);
                }
            }
            w.handle_node_event(id, Event::Command(order));
        });
    }

    /// Makes a step apply to whichever update is open, if the step number check (PROTOCOL numbered-steps) is
    /// disabled.
    pub(in crate::whole) fn renumber_step(&self, command: &mut Command) {
        if let Command::StepUpdate { uid, update, seq, .. } = command
            && self.disabled_rule == Some(Rule::StepNumbers)
            && let Some(open) = self.checks.open_update(*uid)
        {
            (*update, *seq) = open;
        }
    }
}
