//! Predicts what a cell will do if all goes well, by running the planner and the ledger on a copy of the
//! state until nothing is left to do.
//!
//! The simulated nodes accept every order and are equally fast. New tasks become ready and use their full
//! limits. Tasks that are failing keep failing, no task exits on its own, and no time passes.

mod nodes;

use std::{collections::BTreeSet, sync::Arc};

use ledger::{
    Command, CurrentDocument, Ledger, Mirror, MirrorChange, MirrorStep, PairChange, UpdateState, UpdateStep,
};
use model::{
    error::Refusal,
    ids::{Generation, NodeId},
    job::{Job, update::Stage},
    mirror::{CopyReport, CopyState},
};
use serde_json::Value;

use crate::{
    intent::{DesiredJob, Intent, Mirrored},
    mirrors::{Reviewer, has_state, live_copy, live_node, standby, wants_handover},
    plan::{Plan, PlannedStep, Planner},
    view::{StepId, View},
};

pub use self::nodes::carry_out;

/// Maximum number of plans in a forecast. This is more than enough to update the largest job one task at a
/// time.
const MAX_PLANS: usize = 100_000;

/// A callback that says whether a computation may continue, since only the caller has a clock.
pub type HasTime<'a> = &'a dyn Fn() -> bool;

/// A copy of a cell's state. Changes have no effect on the cell.
#[derive(Debug, Clone)]
pub struct Forecast {
    pub ledger: Ledger,
    /// The jobs of `ledger`.
    pub intent: Intent,
    pub view: View,
    /// The generation for the next simulated copy, which is higher than any from a real placer.
    next: Generation,
    /// Index of the last entry of the real ledger.
    copied_at: u64,
    /// The documents of the question, which commands need not parse again.
    pub documents: Vec<CurrentDocument>,
}

fn find_job(documents: &[CurrentDocument], json: &Value) -> Option<Arc<Job>> {
    documents.iter().find(|document| document["name"] == json["name"] && ***document == *json)?.job().ok()
}

impl Forecast {
    /// Creates a forecast. `intent` serves as a cache and may be current, outdated or empty. Only jobs that
    /// differ from the ledger are parsed again.
    pub fn new(ledger: Ledger, intent: &Intent, view: View) -> Forecast {
        let intent = Intent::read(&ledger, intent);
        let next = Generation { cell: intent.cell, activation: ledger.applied + 1, seq: 0 };
        Forecast { copied_at: ledger.applied, ledger, intent, view, next, documents: Vec::new() }
    }

    /// Returns the job of one of the `documents`.
    pub fn parsed_job(&self, json: &Value) -> Option<Arc<Job>> {
        find_job(&self.documents, json)
    }

    /// Applies a command to the ledger as if an admin had issued it.
    ///
    /// # Errors
    /// Fails if the ledger rejects the command.
    pub fn apply(&mut self, command: Command) -> Result<(), Refusal> {
        self.ledger
            .try_parsed(self.view.wall_ms, command.clone(), &|json| find_job(&self.documents, json))?;
        if let Command::Drain { node, .. } | Command::Label { node, .. } = &command {
            if let (Some(node), Some(member)) = (self.view.nodes.get_mut(node), self.ledger.roster.get(node))
            {
                node.draining = member.draining;
                node.drain_deadline_ms = member.drain_deadline_ms;
                node.labels.clone_from(&member.labels);
            }
        } else {
            self.intent = Intent::read(&self.ledger, &self.intent);
        }
        Ok(())
    }

    /// Completes the orders in flight, and then executes plans until one is empty. Returns that final plan,
    /// which lists what is still waiting, or `None` if time ran out. `observe` is called with each plan
    /// before it is executed.
    pub fn settle(&mut self, has_time: HasTime<'_>, mut observe: impl FnMut(&Plan)) -> Option<Plan> {
        self.view.ramps_up = false;
        self.view.skips_backoffs = true;
        self.view.skips_proxy_gates = true;
        nodes::finish_orders(&mut self.view, &self.intent);
        let mut planner = Planner::default();
        // Stops take longer than orders and ledger entries, and starts take longer still, so the placer sees
        // their results in that order.
        let mut stopping = Vec::new();
        let mut starting = Vec::new();
        for _ in 0..MAX_PLANS {
            if !has_time() {
                break;
            }
            let mut plan = planner.plan(&self.intent, &self.view);
            plan.balanced.iter().for_each(|job| _ = self.view.rebalancing.remove(job));
            if plan.is_empty() && !stopping.is_empty() {
                for (node, key) in stopping.drain(..) {
                    nodes::finish_stop(&mut self.view, node, key);
                    planner.node_changed(node);
                }
                continue;
            }
            if plan.is_empty() && !starting.is_empty() {
                for (node, key) in starting.drain(..) {
                    nodes::set_ready(&mut self.view, node, key, true);
                    planner.node_changed(node);
                }
                continue;
            }
            if plan.is_empty() && self.advance_mirrors() {
                continue;
            }
            if plan.is_empty() {
                plan.steps = self.intent.jobs.values().filter_map(|job| self.skip_pause(job)).collect();
            }
            if plan.is_empty() {
                return Some(plan);
            }
            observe(&plan);
            let before = (!plan.steps.is_empty() || !plan.complete.is_empty()).then(|| self.intent.clone());
            self.begin(&plan).into_iter().for_each(|node| planner.node_changed(node));
            stopping.extend(nodes::stopped(&plan));
            for offer in &plan.offers {
                nodes::set_ready(&mut self.view, offer.node, offer.key, false);
                starting.push((offer.node, offer.key));
            }
            if let Some(before) = before {
                self.intent.changed_since(&before).for_each(|job| planner.job_changed(job));
            }
        }
        None
    }

    /// Commits the entries of a plan, and gives its orders to the nodes. Returns the nodes that have changed.
    fn begin(&mut self, plan: &Plan) -> BTreeSet<NodeId> {
        let mut commands: Vec<Command> = plan.steps.iter().cloned().map(PlannedStep::into_command).collect();
        commands
            .extend((!plan.complete.is_empty()).then(|| Command::Complete { done: plan.complete.clone() }));
        if !commands.is_empty() {
            // The ledger does not refuse the placer's entries.
            commands
                .into_iter()
                .for_each(|command| drop(self.ledger.try_command(self.view.wall_ms, command)));
            self.intent = Intent::read(&self.ledger, &self.intent);
        }
        nodes::begin_orders(&mut self.view, plan, &mut self.next)
    }

    /// Returns a step that skips a wait or approval stage, if the update began within this forecast.
    fn skip_pause(&self, wanted: &DesiredJob) -> Option<PlannedStep> {
        let update = wanted.record.open_update().filter(|update| update.id > self.copied_at)?;
        let stage = wanted.job.as_ref().ok()?.update.stages.get(update.stage as usize)?;
        let pauses = update.state == UpdateState::Moving && matches!(stage, Stage::Wait(_) | Stage::Approve);
        let step = UpdateStep::NextStage;
        pauses.then_some(PlannedStep { uid: wanted.uid(), id: StepId::next_of(update), step })
    }
}

// Simulates failovers and handovers. A resync completes only if a handover waits for it, because a forecast must not
// make data look safer than it is.

impl Forecast {
    /// Takes the next steps of the mirrors, once the planner has nothing left to do. Returns whether there were any.
    fn advance_mirrors(&mut self) -> bool {
        if self.intent.mirrors.is_empty() {
            return false;
        }
        let mut steps = Reviewer::default().review(&self.intent, &self.view).steps;
        if steps.is_empty() {
            steps = self.intent.mirrors.iter().filter_map(|mirrored| self.expected_step(mirrored)).collect();
        }
        let mut has_advanced = false;
        for step in steps {
            let id = step.id;
            let volumes = self.ledger.volumes.clone();
            // A step that the ledger refuses changes nothing, which ends the simulation of that mirror.
            drop(self.ledger.try_command(self.view.wall_ms, Command::Mirror(step)));
            has_advanced |= self.ledger.volumes.discards().count() != volumes.discards().count();
            if let Some(((_, before), (_, after))) = volumes.mirror(id).zip(self.ledger.volumes.mirror(id)) {
                has_advanced |= before != after;
                report_change(&mut self.view, before, after);
            }
        }
        self.intent = Intent::read(&self.ledger, &self.intent);
        has_advanced
    }

    /// The step that follows when the nodes have done their part of a handover.
    fn expected_step(&self, mirrored: &Mirrored) -> Option<MirrorStep> {
        let mirror = &mirrored.mirror;
        let pair = &mirror.pair;
        let secondary = pair.secondary.filter(|node| live_node(&self.view, *node).is_some())?;
        let primary = live_copy(&self.view, pair.primary, mirror.id)?;
        let can_resync = primary.state == CopyState::Serving
            && !has_state(&self.view, secondary, mirror.id, CopyState::Failed);
        let change = if mirror.handing_over && standby(mirror, &self.view).is_some() {
            PairChange::Promote
        } else if !pair.in_sync && can_resync && wants_handover(mirrored, &self.intent, &self.view) {
            PairChange::MarkInSync
        } else {
            return None;
        };
        let change = MirrorChange::Pair { revision: pair.revision, change };
        Some(MirrorStep { key: mirrored.key.clone(), id: mirror.id, change })
    }
}

/// Gives the nodes the reports that they would send after this change.
fn report_change(view: &mut View, before: &Mirror, after: &Mirror) {
    let mut states: Vec<(NodeId, CopyState)> = Vec::new();
    if after.pair.primary != before.pair.primary {
        states.push((after.pair.primary, CopyState::Serving));
    }
    if after.pair.in_sync && !before.pair.in_sync {
        states.extend(after.pair.secondary.map(|node| (node, CopyState::Receiving)));
    }
    for (node, state) in states {
        let Some(info) = view.nodes.get_mut(&node).and_then(|node| node.info.as_mut()) else { continue };
        info.mirrors.retain(|copy| copy.id != after.id);
        info.mirrors.push(CopyReport {
            id: after.id,
            state,
            epoch: after.pair.epoch,
            consistent: true,
            bytes: after.bytes,
            used_percent: None,
            resync_percent: None,
            problem: None,
            is_too_small: false,
            awaited_image: None,
            reached: None,
            acknowledged: after.acknowledged,
            is_behind: false,
        });
    }
}
