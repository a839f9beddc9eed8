//! Planted bugs that disable the rules between placer and agents (PROTOCOL job-uid, one-copy, generations,
//! activation, placer-lease, agent-promise, wait-for-reports, roster, node-gone, ordered-session,
//! open-offers, final-stop, idempotent-orders, unknown-jobs, record-first, held-until-gone, orphan-scan,
//! restored-directory, keep-before-start, final-success, forget-after-commit, commit-last). The cores are not
//! modified: each bug alters either a core's input or the handling of its actions.

use std::{sync::Arc, time::Duration};

use agent_core::{
    event::Event,
    place::{PlacerConfig, PlacerCore, PlacerEvent},
};
use ledger::{Command, Ledger, VolumeCopy, VolumeStep};
use model::{ids::NodeId, job::Kind, task::Report};
use wire::{AgentReport, Delta, FromAgent, Hello, OfferRefusal, PlacerCommand, SessionId, ToAgent};

use super::{features::updates::tasks_mut, rules::Rule, world::World};
use crate::runtime::chance;

impl World {
    /// Changes an event before the core of the placer `id` gets it.
    pub(super) fn mislead_placer(&mut self, id: NodeId, event: &mut PlacerEvent) {
        let Some(rule) = self.disabled_rule else { return };
        let agent = self.agents.get_mut(&id).unwrap();
        let known = agent.placer.known.clone();
        let present_uid =
            |task: &Report| known.jobs.get(&task.job).filter(|job| !job.stopped).map(|job| job.uid);
        match (rule, event) {
            (Rule::Uids, PlacerEvent::Report { message, .. }) => {
                if let AgentReport::Full { tasks, .. } = &mut message.report {
                    tasks
                        .iter_mut()
                        .for_each(|task| task.key.uid = present_uid(task).unwrap_or(task.key.uid));
                }
            }
            (Rule::Names, PlacerEvent::Report { message, .. }) => {
                let tasks = tasks_mut(&mut message.report).iter_mut();
                tasks
                    .filter(|task| present_uid(task) != Some(task.key.uid))
                    .for_each(|task| task.job.name.push('2'));
            }
            (Rule::Roster, PlacerEvent::Activated { ledger, .. } | PlacerEvent::Ledger(ledger)) => {
                let alive = agent.swim.alive();
                let dead: Vec<NodeId> =
                    ledger.roster.keys().copied().filter(|id| !alive.contains(id)).collect();
                dead.iter().for_each(|node| drop(Arc::make_mut(ledger).roster.remove(node)));
            }
            (Rule::SilentNodes, PlacerEvent::Activated { .. }) => {
                agent.placer.core =
                    PlacerCore::new(PlacerConfig { silent_after_ms: 3_600_000, ..PlacerConfig::default() });
            }
            // A report is lost, and the next one does not show the gap.
            (Rule::ReportNumbers, PlacerEvent::Report { message, .. }) => {
                if let AgentReport::Delta(delta) = &mut message.report
                    && chance(20)
                {
                    *delta = Delta { allocations: delta.allocations.clone(), ..Delta::default() };
                }
            }
            (Rule::OpenOffers, PlacerEvent::SessionClosed { node, session }) => {
                self.give_up_offers(id, *node, *session);
            }
            _ => {}
        }
    }

    /// Makes the placer treat all unanswered offers to `node` as refused.
    fn give_up_offers(&mut self, id: NodeId, node: NodeId, session: SessionId) {
        let placer = &self.agents[&id].placer;
        let Some(seen) = placer.core.view().and_then(|(_, view)| view.nodes.get(&node)).cloned() else {
            return;
        };
        let Some(next) = placer.sessions.get(&node).map(|link| link.reports) else { return };
        for (number, (key, offer)) in (next..).zip(seen.offers) {
            let generation = offer.generation;
            let refused = OfferRefusal::Store { why: "no answer".into() };
            let delta = Delta { allocations: seen.allocations.clone(), ..Delta::default() };
            let report = AgentReport::Refused { key, generation, refused, delta };
            let message = Box::new(FromAgent { session, number, report, profiles: Vec::new() });
            self.handle_placer_event(id, PlacerEvent::Report { node, message });
        }
    }

    /// Deletes the volume records of earlier placers, if the rule that the ledger records volumes
    /// (PROTOCOL volume-in-ledger) is disabled.
    pub(super) fn forget_volumes(&mut self, id: NodeId, ledger: &Ledger) {
        if self.disabled_rule != Some(Rule::VolumeRecords) {
            return;
        }
        for (key, record) in ledger.volumes.iter() {
            let VolumeCopy { node, names, .. } = record.copy.clone();
            self.propose(id, Command::Volumes(VolumeStep::Deleted { key: key.clone(), node, names }));
        }
    }

    /// Whether a planted bug drops this command to `node`.
    pub(super) fn is_left_out(&self, node: NodeId, command: &PlacerCommand) -> bool {
        let PlacerCommand::Stop { key, generation, .. } = command else { return false };
        self.disabled_rule == Some(Rule::RepeatedStops)
            && self.sent_stops.contains(&(node, *key, *generation))
    }

    /// Changes a hello before the core of the node `id` gets it.
    pub(super) fn mislead_node(&self, id: NodeId, hello: &mut Hello) {
        if self.disabled_rule == Some(Rule::Promise) {
            hello.activation = hello.activation.max(self.machines[&id].store.promise);
        }
    }

    /// Called when a session opens on the node `id`. Fakes a `Keep` for each batch task, if the rule that
    /// they wait for the placer's `Keep` (PROTOCOL keep-before-start) is disabled.
    pub(super) fn fake_keep_commands(&mut self, id: NodeId) {
        if self.disabled_rule != Some(Rule::Keep) {
            return;
        }
        self.schedule(self.agents[&id].group, Duration::ZERO, move |w| {
            let Some((session, _)) = w.agents[&id].session else { return };
            let batch =
                w.machines[&id].store.records.values().filter(|record| record.spec.kind == Kind::Batch);
            for (key, generation) in batch.map(|record| (record.key, record.generation)).collect::<Vec<_>>() {
                w.handle_node_event(
                    id,
                    Event::Command(ToAgent::new(session, PlacerCommand::Keep { key, generation })),
                );
            }
        });
    }
}
