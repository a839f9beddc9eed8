//! After a program has crashed its machine, the machine does not restart that program until the placer agrees
//! (PROTOCOL crashed-machines).

use std::collections::BTreeSet;

use agent_core::event::RunId;
use model::ids::{Generation, NodeId, TaskKey};

use super::CheckResult;

/// The copies that have crashed their machines and have not received a `Keep` command since.
#[derive(Default)]
pub(in super::super) struct FailedMachines(BTreeSet<(NodeId, TaskKey, Generation)>);

impl FailedMachines {
    pub(in super::super) fn fails(&mut self, id: NodeId, run: RunId) {
        self.0.insert((id, run.key, run.generation));
    }

    pub(in super::super) fn kept(&mut self, id: NodeId, key: TaskKey, generation: Generation) {
        self.0.remove(&(id, key, generation));
    }

    pub(in super::super) fn forget(&mut self, id: NodeId) {
        self.0.retain(|(node, ..)| *node != id);
    }

    pub(super) fn starts(&self, id: NodeId, run: RunId) -> CheckResult {
        match self.0.contains(&(id, run.key, run.generation)) {
            true => Err(format!("n{} starts {run} again, which has taken it down", id.0).into()),
            false => Ok(()),
        }
    }
}
