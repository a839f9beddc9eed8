//! A batch index whose success is committed never starts again (PROTOCOL keep-before-start, final-success,
//! forget-after-commit, commit-last).

use std::collections::{BTreeMap, BTreeSet};

use agent_core::event::RunId;
use ledger::Ledger;
use model::ids::{NodeId, TaskKey};

use super::CheckResult;

/// After a pause, a machine needs this long to notice that its session has ended.
const SESSION_TIMEOUT_MS: u64 = 1_000;

#[derive(Default)]
pub(in super::super) struct Finished {
    succeeded: BTreeSet<TaskKey>,
    /// When each machine has last continued after a pause.
    resumed_ms: BTreeMap<NodeId, u64>,
}

impl Finished {
    pub(super) fn ledger(&mut self, ledger: &Ledger) {
        for record in ledger.jobs.values() {
            let successes = record.finished.iter().filter(|(_, done)| done.success);
            self.succeeded.extend(successes.map(|(index, _)| TaskKey { uid: record.uid, index: *index }));
        }
    }

    pub(in super::super) fn machine_resumes(&mut self, id: NodeId, now_ms: u64) {
        self.resumed_ms.insert(id, now_ms);
    }

    pub(super) fn has_just_resumed(&self, id: NodeId, now_ms: u64) -> bool {
        self.resumed_ms.get(&id).is_some_and(|at_ms| now_ms < at_ms + SESSION_TIMEOUT_MS)
    }

    pub(super) fn starts(&self, id: NodeId, run: RunId, now_ms: u64) -> CheckResult {
        // A pause can fall between any check and the start that it allows.
        if self.succeeded.contains(&run.key) && !self.has_just_resumed(id, now_ms) {
            return Err(format!("{run} starts on n{} after its success was committed", id.0).into());
        }
        Ok(())
    }
}
