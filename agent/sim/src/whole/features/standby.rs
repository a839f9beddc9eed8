//! Standby reports (PROTOCOL standby-reports) in cells of four or more members. Faults can leave a report
//! stale, missing, or from an earlier agent. This module uses no random numbers, so a run is the same with
//! and without it.

use std::collections::BTreeMap;

use agent_core::cell::standby::{Base, is_large, shorten, standby_report};
use model::ids::NodeId;
use wire::{FromAgent, standby::FirstReport};

use crate::whole::{
    rules::Rule,
    stream::{Frame, StreamId},
    world::{World, now_ms},
};

const MIN_LARGE_CELL_MEMBERS: usize = 4;
/// Shorter than in the real agent, since runs are short.
const REFRESH_INTERVAL_MS: u64 = 700;
/// In each interval of this length, a third of the node pairs exchange no reports.
const LATE_INTERVAL_MS: u64 = 3_000;

#[derive(Default)]
pub(in crate::whole) struct Standby {
    own: Option<Base>,
    next_ms: u64,
    /// The digest in the last hello, and its stream.
    pub(in crate::whole) named: Option<(StreamId, u64)>,
    /// The standby reports of other nodes. Unlike a real voter, this one keeps them even after their agents
    /// have died.
    pub(in crate::whole) kept: BTreeMap<NodeId, Base>,
}

impl World {
    /// Gives the node's standby report to the agents that it reaches.
    pub(in crate::whole) fn leave_standby_report(&mut self, id: NodeId) {
        let Some(agent) = self.agents.get_mut(&id).filter(|agent| agent.standby.next_ms <= now_ms()) else {
            return;
        };
        agent.standby.next_ms = now_ms() + REFRESH_INTERVAL_MS;
        if !is_large(&agent.placer.view.ledger(), MIN_LARGE_CELL_MEMBERS) {
            return;
        }
        let report = standby_report(agent.core.node_info().clone(), agent.core.reports());
        let own =
            agent.standby.own.take().filter(|own| *own.report() == report).or_else(|| Base::new(report));
        let Some(own) = own else { return };
        for (other, agent) in &mut self.agents {
            let lacks_it = agent.standby.kept.get(&id).is_none_or(|kept| kept.digest() != own.digest());
            let is_late = (now_ms() / LATE_INTERVAL_MS + id.0 + other.0).is_multiple_of(3);
            if lacks_it && !is_late && *other != id && !self.net.is_cut(id, *other) {
                agent.standby.kept.insert(id, own.clone());
            }
        }
        self.agents.get_mut(&id).unwrap().standby.own = Some(own);
    }

    /// The frame in which the node `id` sends a report.
    pub(in crate::whole) fn report_frame(
        &mut self,
        id: NodeId,
        stream: StreamId,
        report: Box<FromAgent>,
    ) -> Frame {
        let standby = &mut self.agents.get_mut(&id).unwrap().standby;
        let Some((_, mut digest)) = standby.named.take_if(|(named, _)| *named == stream) else {
            return Frame::Report(report);
        };
        if self.disabled_rule == Some(Rule::StandbyDigest) {
            digest = standby.own.as_ref().map_or(digest, Base::digest);
        }
        Frame::FirstReport { sent: shorten(standby.own.as_ref(), digest, report.clone()), whole: report }
    }

    /// Reconstructs a first report as the placer does, and checks that it equals what the node's core sent.
    pub(in crate::whole) fn restore_report(
        &mut self,
        from: NodeId,
        base: Base,
        sent: FirstReport,
        whole: &FromAgent,
    ) -> Option<Box<FromAgent>> {
        self.count_event(if matches!(sent, FirstReport::Whole(_)) {
            "standby_stale"
        } else {
            "standby_used"
        });
        let restored = base.restore(sent);
        if restored.as_deref() != Some(whole) {
            let text = format!("n{} has reported {whole:?}, and the placer has {restored:?}", from.0);
            self.checks.fail("standby_reports", text);
        }
        restored
    }
}
