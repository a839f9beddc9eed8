//! No index runs twice, neither on one node nor on two. The exceptions are a node that the placer considered
//! lost: its copy may run beside the replacement; and a successor, which starts beside its copy
//! (PROTOCOL successor-trial). A strict singleton on a paused machine cannot end with its lease, so it is left to the
//! check in `features::singletons`.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::event::RunId;
use model::ids::{Activation, Generation, JobKey, NodeId};

use super::{super::machine::Machine, CheckResult};

/// Identifies an index by its job's name (PROTOCOL one-copy), so a later job with the same name counts as the
/// same job.
pub(in super::super) type IndexName = (JobKey, u32);

#[derive(Default)]
pub(in super::super) struct Copies {
    on: BTreeMap<NodeId, BTreeMap<IndexName, RunId>>,
    /// The nodes that the current placer considers lost.
    lost: (Option<Activation>, BTreeSet<NodeId>),
    /// The newest generation when a node was last considered lost. Its copies up to this generation may run
    /// beside their replacements.
    lost_since: BTreeMap<NodeId, Generation>,
    /// The strict singletons that have been paused.
    paused: BTreeSet<RunId>,
}

impl Copies {
    pub(super) fn check_machine(&mut self, id: NodeId, machine: &Machine) -> CheckResult {
        let mut here: BTreeMap<IndexName, RunId> = BTreeMap::new();
        for (run, container) in machine.living() {
            let name = (container.job.clone(), run.key.index);
            // Runs are visited in generation order, so the newest one remains in the map.
            if let Some(other) = here.insert(name, run)
                && !is_successor(machine, run, other)
            {
                return Err(format!(
                    "{}/{} runs as {other} and {run} on n{}",
                    container.job, run.key.index, id.0
                )
                .into());
            }
        }
        if self.on.get(&id) == Some(&here) {
            return Ok(());
        }
        let new: Vec<IndexName> = here.keys().cloned().collect();
        self.on.insert(id, here);
        new.iter().try_for_each(|name| self.check_single(name))
    }

    pub(in super::super) fn machine_pauses(&mut self, machine: &Machine) {
        self.paused
            .extend(machine.living().filter(|(_, container)| container.lease.is_some()).map(|(run, _)| run));
    }

    fn check_single(&self, name: &IndexName) -> CheckResult {
        let excused =
            |id: &NodeId, run: &RunId| self.may_run_beside(*id, run.generation) || self.paused.contains(run);
        let runs = self.on.iter().filter_map(|(id, here)| here.get(name).map(|run| (id, run)));
        let counted: Vec<_> = runs.filter(|(id, run)| !excused(id, run)).collect();
        match counted.len() {
            0 | 1 => Ok(()),
            _ => Err(format!("{}/{} runs at once: {counted:?}, and no node was lost", name.0, name.1).into()),
        }
    }

    /// Whether the node was considered lost after this generation was offered.
    pub(super) fn may_run_beside(&self, id: NodeId, generation: Generation) -> bool {
        self.lost_since.get(&id).is_some_and(|until| generation <= *until)
    }

    /// Lets the node's copies up to `newest` run beside their replacements, as if the node had been lost.
    pub(super) fn excuse(&mut self, id: NodeId, newest: Generation) {
        self.lost_since.insert(id, newest);
    }

    /// Records the nodes that the placer `by` considers lost. Returns whether any of them is newly lost.
    pub(super) fn nodes_lost(
        &mut self,
        by: Option<Activation>,
        gone: BTreeSet<NodeId>,
        newest: Generation,
    ) -> bool {
        let before = if self.lost.0 == by { std::mem::take(&mut self.lost.1) } else { BTreeSet::new() };
        let mut has_new = false;
        for id in gone.difference(&before) {
            self.lost_since.insert(*id, newest);
            has_new = true;
        }
        self.lost = (by, gone);
        has_new
    }

    pub(super) fn running(&self) -> BTreeMap<IndexName, Vec<(NodeId, RunId)>> {
        let mut all: BTreeMap<IndexName, Vec<(NodeId, RunId)>> = BTreeMap::new();
        for (id, here) in &self.on {
            here.iter().for_each(|(name, run)| all.entry(name.clone()).or_default().push((*id, *run)));
        }
        all
    }
}

fn is_successor(machine: &Machine, next: RunId, older: RunId) -> bool {
    let record = machine.store.records.get(&next.key).and_then(|record| record.of(next.generation));
    next.key == older.key && record.is_some_and(|record| record.trial.is_some())
}
