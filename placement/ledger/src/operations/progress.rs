//! Takes an operation to its end.

use std::collections::BTreeSet;

use model::{
    error::{ErrorCode, MAX_REFUSAL_BYTES},
    ids::Principal,
    util::text::truncate,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{DataStep, Operation, OperationId, OperationState, TaskVolumes, Work};
use crate::{
    Answer, Ledger,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    stacks::variables_secret,
};

/// What the placer has seen or done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationStep {
    /// The tasks that were stopped so far have exited.
    Exited,
    /// They have had their time, so the next stage may stop. Nothing is deleted or replaced after this step alone.
    Overdue,
    /// A node is about to be asked to replace data.
    Attempt,
    /// The next [`DataStep`] is complete.
    Completed { results: Vec<Value> },
    /// The next [`DataStep`] has failed.
    Failed {
        why: String,
        /// Whether this attempt has certainly changed no data.
        is_harmless: bool,
    },
}

/// What the error of a [`DataStep`] means for its operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It may pass by itself, and the step may even have succeeded.
    MayPass,
    /// The step has failed before it changed any data.
    Harmless,
    /// The step has failed, and may have changed data.
    Lasting,
}

impl Verdict {
    pub fn of(code: &ErrorCode, operation: &Operation) -> Verdict {
        use ErrorCode::{Busy, Conflict, Internal, Interrupted, NoQuorum, Timeout, Unreachable};
        match code {
            Busy | Interrupted | NoQuorum | Timeout | Unreachable => Verdict::MayPass,
            // A move, a backup or an earlier attempt may still have the volumes.
            Conflict if operation.work.is_removal() || operation.attempts > 0 => Verdict::MayPass,
            Internal => Verdict::Lasting,
            _ if operation.work.is_removal() => Verdict::Lasting,
            _ => Verdict::Harmless,
        }
    }
}

impl Ledger {
    /// Applies a step from the placer. It has no effect unless the operation has had exactly `after` steps.
    pub(crate) fn step_operation(
        &mut self,
        at: &Context<'_>,
        id: OperationId,
        after: u32,
        step: &OperationStep,
    ) -> Answer {
        let Some(before) = self.operations.get(&id).filter(|it| it.steps == after).cloned() else {
            return UNCHANGED;
        };
        let by = before.by.as_ref().map(|by| Principal(by.name().into()));
        let at = &Context { by: by.as_ref(), principal: before.by.as_ref(), ..*at };
        let mut operation = Operation { steps: after + 1, ..Operation::clone(&before) };
        match (operation.state, step) {
            (OperationState::Stopping, OperationStep::Exited | OperationStep::Overdue)
                if self.has_stages_left(&operation) =>
            {
                self.stop_next_stage(at, &operation);
                operation.progress_ms = at.ms;
            }
            (OperationState::Stopping, OperationStep::Exited) => {
                if operation.work.is_removal() {
                    self.delete_jobs(at, &mut operation);
                }
                operation.state = OperationState::ChangingData;
                operation.progress_ms = at.ms;
            }
            (OperationState::ChangingData, OperationStep::Attempt) => operation.attempts += 1,
            (OperationState::ChangingData, OperationStep::Completed { results }) => {
                self.complete_data_step(at, &mut operation);
                operation.results.extend(results.iter().cloned());
            }
            (OperationState::ChangingData, OperationStep::Failed { why, is_harmless }) => {
                operation.trouble = Some(truncate(why.clone(), MAX_REFUSAL_BYTES));
                // After any other attempt, some of the data may be new.
                if *is_harmless && operation.attempts == 1 && operation.results.is_empty() {
                    operation.state = OperationState::Failed;
                    operation.progress_ms = at.ms;
                }
            }
            _ => return UNCHANGED,
        }
        if operation.state == OperationState::ChangingData && operation.next_data_step().is_none() {
            operation.state = OperationState::Done;
        }
        debug_assert!(
            operation.state != OperationState::Done || operation.work.fills().iter().all(|fill| fill.is_done),
            "a restore is done only as a whole"
        );
        self.operations.insert(id, operation.into());
        CHANGED
    }

    /// Deletes all jobs of a removal in one step. No task is left that could create a volume, so their list is now complete.
    fn delete_jobs(&mut self, at: &Context<'_>, operation: &mut Operation) {
        if let Work::RemoveWithVolumes { volumes, kept } = &mut operation.work {
            for recorded in
                self.volumes_of_removal(&operation.owner, operation.stack.as_ref(), &operation.jobs)
            {
                match volumes.iter_mut().find(|listed| listed.key == recorded.key) {
                    Some(listed) => listed.names.extend(recorded.names),
                    None => volumes.push(recorded),
                }
            }
            volumes.retain(|it| it.names.is_empty() || !it.names.is_subset(kept));
        }
        let before = self.jobs.clone();
        let stack = operation.stack_key();
        let secrets = stack.as_ref().map(|stack| self.secrets_of_stack(stack)).unwrap_or_default();
        for job in operation.job_keys() {
            // Another removal, or that of its schedule, may have deleted the job.
            let _ = self.delete(&job);
            debug_assert!(!self.jobs.contains_key(&job), "a removal has stopped all its jobs by now");
        }
        self.follow_deleted_jobs(at, &before);
        let variables = stack.as_ref().map(variables_secret);
        let deleted =
            secrets.iter().filter(|it| self.secrets.get(it).is_none() && variables.as_ref() != Some(it));
        operation.notes.extend(deleted.map(|secret| format!("the secret {} is deleted", secret.name)));
    }

    /// Returns the recorded volumes of the jobs and of the stack.
    pub(super) fn volumes_of_removal<'a>(
        &'a self,
        owner: &'a str,
        stack: Option<&'a String>,
        jobs: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = TaskVolumes> {
        let selected = self.volumes.of_owner(owner).filter(move |(key, record)| {
            jobs.contains(&key.job.name) || stack.is_some() && record.stack.as_ref() == stack
        });
        selected.map(|(key, record)| TaskVolumes { key: key.clone(), names: record.copy.names.clone() })
    }

    fn complete_data_step(&mut self, at: &Context<'_>, operation: &mut Operation) {
        if let Some(DataStep::Fill(fill)) = operation.next_data_step() {
            let own_data_ms = fill.from.is_none().then_some(fill.data_ms);
            self.note_restored_image(at, &fill.key, own_data_ms);
            for step in own_data_ms.map(|ms| self.undo_later_steps(&fill.key, ms)).unwrap_or_default() {
                let note = format!(
                    "the restored data has not seen the step {step}, which runs again with the next release"
                );
                operation.notes.push(note);
            }
        }
        match &mut operation.work {
            Work::Stop | Work::Remove => {}
            Work::RemoveWithVolumes { volumes, .. } => _ = volumes.remove(0),
            Work::Restore { fills } => {
                fills.iter_mut().filter(|fill| !fill.is_done).take(1).for_each(|fill| fill.is_done = true)
            }
        }
        operation.trouble = None;
        operation.progress_ms = at.ms;
    }

    pub(super) fn end_operation(
        &mut self,
        at: &Context<'_>,
        id: OperationId,
        state: OperationState,
        why: Option<String>,
    ) {
        let Some(operation) = self.operation_mut(id) else { return };
        operation.state = state;
        operation.trouble = why;
        operation.progress_ms = at.ms;
    }
}
