//! The placer never stops a ready task of a service while its earlier commands have already used up the job's
//! disruption limit (PROTOCOL disruption-budget).

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ids::{Activation, Generation, TaskKey},
    task::{Report, State},
};

use super::CheckResult;

/// For this long, a new placer may be unaware of a command that its predecessor sent.
const OVERLAP_MS: u64 = 1_000;

#[derive(Default)]
pub(in super::super) struct DisruptionLimit {
    /// Ready tasks that were told to stop and have not become ready again yet.
    down: BTreeMap<TaskKey, Ended>,
}

#[derive(Debug)]
struct Ended {
    generation: Generation,
    at_ms: u64,
    /// The placer that sent the command.
    by: Option<Activation>,
}

/// The circumstances in which a placer stops a ready copy.
pub(crate) struct Disruption {
    /// How many tasks of the job may be down at once.
    pub(crate) limit: u32,
    /// The job's update deadline.
    pub(crate) deadline_ms: u64,
    pub(crate) by: Option<Activation>,
    pub(crate) at_ms: u64,
    /// The job's copies that are ready now, according to their own agents.
    pub(crate) ready: BTreeSet<(TaskKey, Generation)>,
}

impl DisruptionLimit {
    /// Processes a node's task reports. A task no longer counts as down once its new copy has settled or has
    /// failed on its own.
    pub(in super::super) fn reported(&mut self, reports: &[Report]) {
        for report in reports {
            let settled = report.ready && report.settling_ms.is_none();
            let failed =
                report.failures > 0 || report.healthy == Some(false) || report.state == State::Failed;
            if (settled || failed)
                && self.down.get(&report.key).is_some_and(|ended| report.generation > ended.generation)
            {
                self.down.remove(&report.key);
            }
        }
    }

    /// Checks the limit when the placer stops a ready copy of a task that should be running.
    ///
    /// `counts` returns whether another task that is down is still desired and placed. A task that is not
    /// ready after half of the update's deadline does not count, whatever the reason.
    pub(super) fn ends(
        &mut self,
        key: TaskKey,
        generation: Generation,
        Disruption { limit, deadline_ms, by, at_ms, ready }: Disruption,
        counts: impl Fn(TaskKey) -> bool,
    ) -> CheckResult {
        let others = self.down.iter().filter(|(other, ended)| {
            // Only the placer that sent a stop repeats it. The stop is lost if that placer is replaced before it
            // arrives, or if the agent dies too before it signals the task. The task then keeps serving.
            let is_lost = ended.by != by && ready.contains(&(**other, ended.generation));
            other.uid == key.uid
                && !is_lost
                && other.index != key.index
                && (ended.by == by || at_ms > ended.at_ms + OVERLAP_MS)
                && at_ms <= ended.at_ms + deadline_ms / 2
                && counts(**other)
        });
        let others: Vec<_> = others.collect();
        if others.len() >= limit as usize {
            return Err(format!(
                "{key} ({generation}) ends while {others:?} are down, and only {limit} may be"
            )
            .into());
        }
        self.down.entry(key).or_insert(Ended { generation, at_ms, by });
        Ok(())
    }
}
