//! Tells each open operation when the tasks that it has stopped have exited (PROTOCOL whole-operation).

use std::collections::{BTreeMap, BTreeSet};

use ledger::{
    Command,
    operations::{Operation, OperationId, OperationState, OperationStep},
};
use model::{ids::JobKey, time::Now, volume::VolumeKey};
use placement::view::NodeStatus;

use super::{Active, PlacerAction};

/// How long one stage of a stop can delay the next.
const STAGE_TIMEOUT_MS: u64 = 60_000;
/// An open operation is reviewed this often without news, which checks its deadline and repeats a lost proposal.
const IDLE_INTERVAL_MS: u64 = 1_000;

/// When the operations are reviewed. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct OperationReviews {
    pub(super) due_ms: Option<u64>,
    /// The steps that were proposed since the last idle review, as the number of steps that they follow.
    proposed: BTreeMap<OperationId, u32>,
}

impl Active {
    pub(super) fn review_operations(&mut self, now: Now, has_news: bool) {
        if self.operations.due_ms.take_if(|due_ms| *due_ms <= now.mono_ms).is_some() {
            self.operations.proposed.clear();
        } else if !has_news {
            return;
        }
        let ledger = self.ledger.clone();
        for (id, operation) in ledger.open_operations().filter(|(_, it)| it.state == OperationState::Stopping)
        {
            self.operations.due_ms.get_or_insert(now.mono_ms + IDLE_INTERVAL_MS);
            let after = operation.steps;
            if self.operations.proposed.get(&id) != Some(&after)
                && let Some(step) = self.next_step(operation, now)
            {
                self.operations.proposed.insert(id, after);
                self.out.push(PlacerAction::Propose(Command::StepOperation { id, after, step }));
            }
        }
    }

    fn next_step(&self, operation: &Operation, now: Now) -> Option<OperationStep> {
        // Until all nodes have reported, tasks seem to be missing.
        if self.planner.all_reported() && self.have_exited(operation) {
            return Some(OperationStep::Exited);
        }
        let is_overdue = self.is_overdue(operation.progress_ms, STAGE_TIMEOUT_MS, now);
        (is_overdue && self.ledger.has_stages_left(operation)).then_some(OperationStep::Overdue)
    }

    fn have_exited(&self, operation: &Operation) -> bool {
        let filled: BTreeSet<VolumeKey> =
            operation.work.fills().iter().map(|fill| fill.key.clone()).collect();
        if !filled.is_empty() {
            let tasks = self.ledger.tasks_that_mount(&filled);
            let jobs: BTreeSet<&JobKey> = tasks.iter().map(|task| &task.job).collect();
            let is_held = |job: &JobKey, index| tasks.contains(&VolumeKey { job: job.clone(), index });
            return !jobs.into_iter().any(|job| self.may_run(job, |index| is_held(job, index)));
        }
        let mut stopped =
            operation.job_keys().filter(|job| self.ledger.jobs.get(job).is_none_or(|it| it.is_ended()));
        !stopped.any(|job| {
            let mut runs = self.ledger.jobs.range(job.runs()).map(|(run, _)| run);
            self.may_run(&job, |_| true) || runs.any(|run| self.may_run(run, |_| true))
        })
    }

    /// Whether a node that is not gone runs one of the selected tasks, or has been offered one.
    fn may_run(&self, job: &JobKey, is_selected: impl Fn(u32) -> bool) -> bool {
        let uid = self.ledger.jobs.get(job).map(|record| record.uid);
        self.nodes_of(job).into_iter().filter(|(_, node)| node.status != NodeStatus::Gone).any(|(_, node)| {
            let running = node.tasks.values().filter(|task| task.job == *job && !task.state.is_final());
            let offered = node.offers.keys().filter(|key| Some(key.uid) == uid);
            running.map(|task| &task.key).chain(offered).any(|key| is_selected(key.index))
        })
    }
}
