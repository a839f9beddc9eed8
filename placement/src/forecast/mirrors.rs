//! Simulates failovers and handovers. A resync completes only if a handover waits for it, because a forecast must not
//! make data look safer than it is.

use ledger::{Command, Mirror, MirrorChange, MirrorStep, PairChange};
use model::{
    ids::NodeId,
    mirror::{CopyReport, CopyState},
};

use super::Forecast;
use crate::{
    intent::{Intent, Mirrored},
    mirrors::{Reviewer, has_state, live_copy, live_node, standby, wants_handover},
    view::View,
};

impl Forecast {
    /// Takes the next steps of the mirrors, once the planner has nothing left to do. Returns whether there were any.
    pub(super) fn advance_mirrors(&mut self) -> bool {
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
            awaited_image: None,
            reached: None,
            acknowledged: after.acknowledged,
            is_behind: false,
        });
    }
}
