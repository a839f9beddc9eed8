//! Decides whether the next run of a task gets the writable layer of the previous one, as a restarted Docker container does.
//! Only the tasks of stacks keep their files, and only within one copy.

use std::collections::BTreeSet;

use model::task::{Cause, Exit};

use super::{
    NodeCore,
    task::{BACKOFF_RESET_MS, EvictedFor, Goal, Task},
};
use crate::record::{CopyId, KeptFiles};

/// After this many failures in a row with the same files, the files may be the cause.
const MAX_FAILURES: u32 = 3;

impl Task {
    /// Whether the files of the last run are meant for the next run.
    pub(super) fn keeps_files(&self) -> bool {
        let runs_again = self.goal != Goal::Remove && self.record.outcome.is_none();
        runs_again && self.record.kept_files.is_some_and(|kept| kept.version == self.record.version)
    }

    /// Decides on the files of a run that has exited after `ran_ms`.
    pub(super) fn decide_on_files(&mut self, exit: &Exit, before_boot: bool, ran_ms: u64) {
        let must_discard = match exit.cause {
            // The overlay is volatile, so its files may be incomplete after the machine went down.
            Cause::Shutdown | Cause::ShimLost => true,
            Cause::Disk => true,
            Cause::Reclaimed => self.evicted_for == Some(EvictedFor::Disk),
            _ => false,
        };
        if must_discard || before_boot || self.record.spec.container.stack.is_none() {
            self.record.kept_files = None;
            return;
        }
        let has_failed = match exit.cause {
            Cause::Exited => !exit.success(),
            Cause::Unhealthy | Cause::OomLimit => true,
            _ => false,
        };
        let is_in_a_row = has_failed && ran_ms < BACKOFF_RESET_MS;
        let failures = self.record.kept_files.filter(|_| is_in_a_row).map_or(0, |kept| kept.failures);
        self.record.kept_files = Some(KeptFiles { version: self.record.version, failures });
        if has_failed {
            self.count_failure_with_files();
        }
    }

    /// Counts a failed run or start against the kept files, and gives them up after too many.
    pub(super) fn count_failure_with_files(&mut self) {
        let counted = self.record.kept_files.map(|kept| KeptFiles { failures: kept.failures + 1, ..kept });
        self.record.kept_files = counted.filter(|kept| kept.failures < MAX_FAILURES);
    }
}

impl NodeCore {
    /// The copies that still need the files of their last run.
    pub fn copies_with_kept_files(&self) -> BTreeSet<CopyId> {
        self.tasks.values().filter(|task| task.keeps_files()).map(|task| task.record.copy_id()).collect()
    }
}
