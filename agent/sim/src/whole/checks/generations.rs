//! Generations never decrease: neither in the offers of successive placers, nor in what a node accepts.

use std::collections::BTreeMap;

use agent_core::event::StoreChange;
use ledger::Ledger;
use model::ids::{Generation, NodeId, TaskKey};
use wire::Offer;

use super::CheckResult;

#[derive(Default)]
pub(in super::super) struct Generations {
    newest: Option<Generation>,
    offered: BTreeMap<TaskKey, Generation>,
    accepted: BTreeMap<(NodeId, TaskKey), Generation>,
}

impl Generations {
    pub(super) fn newest(&self) -> Generation {
        self.newest.unwrap_or_default()
    }

    pub(super) fn offered(&mut self, offer: &Offer, ledger: &Ledger) -> CheckResult {
        let key = offer.key;
        let generation = offer.generation;
        let is_overtaken = |newest: &Generation| generation <= *newest;
        // An offer waits until its volumes are recorded (PROTOCOL volume-in-ledger), so the same placer's
        // offers for other tasks may overtake it.
        let may_have_waited = |newest: &Generation| {
            offer.spec.container.kept_volumes().next().is_some()
                && (newest.cell, newest.activation) == (generation.cell, generation.activation)
        };
        let of_any_task = self.newest.filter(|newest| !may_have_waited(newest));
        let of_this_task = self.offered.insert(key, generation);
        if let Some(earlier) = of_any_task.into_iter().chain(of_this_task).find(is_overtaken) {
            return Err(format!("{key} is offered as {generation} after {earlier}").into());
        }
        self.newest = self.newest.max(Some(generation));
        match ledger.job_by_uid(key.uid) {
            Some((_, record)) if record.desired_indexes().any(|index| index == key.index) => Ok(()),
            _ => Err(format!("{key} is offered, but is not desired").into()),
        }
    }

    pub(super) fn forget(&mut self, id: NodeId) {
        self.accepted.retain(|(node, _), _| *node != id);
    }

    pub(super) fn written(&mut self, id: NodeId, changes: &[StoreChange]) -> CheckResult {
        for change in changes {
            let StoreChange::PutTask(record) = change else { continue };
            let key = record.key;
            let generation = record.generation;
            if let Some(before) = self.accepted.insert((id, key), generation)
                && before > generation
            {
                return Err(format!("n{} writes {key} as {generation} after {before}", id.0).into());
            }
        }
        Ok(())
    }
}
