//! Checks a new operation, and records it. A refusal leaves everything as it was.

use std::{collections::BTreeSet, sync::Arc};

use model::{error::Refusal, ids::JobKey, volume::VolumeKey};

use super::{Fill, MAX_OPERATIONS, NewOperation, Operation, OperationId, OperationState, Work};
use crate::{
    Answer, Command, Ledger, UnknownFields, VolumeStep, answer::CHANGED, context::Context,
    stacks::ReleaseState,
};

impl NewOperation {
    fn key(&self, name: &str) -> JobKey {
        JobKey { owner: self.owner.clone(), name: name.to_owned() }
    }
}

impl Ledger {
    /// Returns the names of the jobs that a new operation covers.
    fn jobs_of_new(&self, new: &NewOperation) -> BTreeSet<String> {
        let mut jobs = new.jobs.clone();
        if let Some(stack) = &new.stack {
            jobs.extend(self.jobs_of_stack(&new.key(stack)).map(|(job, _)| job.name.clone()));
        }
        let filled = filled_keys(new.work.fills());
        jobs.extend(filled.iter().map(|key| key.job.name.clone()));
        jobs.extend(self.tasks_that_mount(&filled).into_iter().map(|task| task.job.name));
        jobs
    }

    /// Returns the commands whose effects an operation has. The user must be allowed to make each.
    pub(crate) fn commands_implied_by(&self, new: &NewOperation) -> Vec<Command> {
        let jobs = self.jobs_of_new(new);
        let mut keys = filled_keys(new.work.fills());
        if let Work::RemoveWithVolumes { volumes, .. } = &new.work {
            keys.extend(volumes.iter().map(|volumes| volumes.key.clone()));
            keys.extend(self.volumes_of_removal(&new.owner, new.stack.as_ref(), &jobs).map(|it| it.key));
        }
        let stops = jobs.iter().map(|name| Command::Stop { job: new.key(name), index: None });
        stops.chain(keys.into_iter().map(|key| Command::Volumes(VolumeStep::SetAside(key)))).collect()
    }

    pub(crate) fn begin_operation(
        &mut self,
        at: &Context<'_>,
        new: &NewOperation,
    ) -> Result<Answer, Refusal> {
        let mut operation = Operation {
            owner: new.owner.clone(),
            stack: new.stack.clone(),
            jobs: self.jobs_of_new(new),
            work: new.work.clone(),
            state: OperationState::Stopping,
            by: at.principal.cloned(),
            at_ms: at.ms,
            progress_ms: at.ms,
            steps: 0,
            attempts: 0,
            trouble: None,
            results: Vec::new(),
            notes: Vec::new(),
            unknown_fields: UnknownFields::new(),
        };
        self.check_operation(&operation)?;
        let is_first = self.overlapping(&operation).next().is_none();
        for id in self.operations_to_replace(&operation)? {
            self.hand_over(at, id, &mut operation);
        }
        if let Some(stack) = operation.stack_key() {
            self.interrupt_release(at, &stack, operation.headline());
        }
        // An operation that is already open may be waiting for the first stage to exit.
        if is_first && operation.work.fills().is_empty() {
            self.stop_next_stage(at, &operation);
        }
        self.forget_old_operations();
        self.operations.insert(at.index, Arc::new(operation));
        Ok(CHANGED)
    }

    fn check_operation(&self, operation: &Operation) -> Result<(), Refusal> {
        let owner = &operation.owner;
        if self.open_operations().filter(|(_, other)| other.owner == *owner).count() >= MAX_OPERATIONS {
            let message = format!("{owner} has {MAX_OPERATIONS} operations that have not ended, the maximum");
            return Err(Refusal::over_quota(message, "`covey why` lists them"));
        }
        if let Work::Restore { fills } = &operation.work {
            return self.check_restore(operation, fills);
        }
        for job in operation.job_keys() {
            self.jobs.get(&job).ok_or_else(|| Refusal::no_job(&job))?;
            if operation.work.is_removal() {
                self.check_not_follower(&job)?;
            }
        }
        match operation.stack_key() {
            Some(stack) if operation.work.is_removal() => self.check_not_followed(&stack),
            _ => Ok(()),
        }
    }

    fn check_restore(&self, operation: &Operation, fills: &[Fill]) -> Result<(), Refusal> {
        let keys = filled_keys(fills);
        let is_foreign = |key: &VolumeKey| key.job.owner != operation.owner;
        if keys.is_empty()
            || keys.len() < fills.len()
            || keys.iter().any(is_foreign)
            || operation.stack.is_some()
        {
            return Err(Refusal::invalid("a restore needs different tasks of one owner"));
        }
        for stack in operation.job_keys().filter_map(|job| self.stack_of(&job)) {
            let latest = self.stacks.get(&stack).and_then(|it| it.latest());
            if let Some(release) = latest.filter(|it| it.state == ReleaseState::Running) {
                let hint = format!("wait until it has ended, or run `covey stop {stack}`");
                return Err(Refusal::conflict(
                    format!("release {} of {stack} is running", release.number),
                    &hint,
                ));
            }
        }
        for task in self.tasks_that_mount(&keys) {
            let Some(record) = self.jobs.get(&task.job).filter(|record| !record.is_ended()) else { continue };
            // The restore could not start such a task again.
            if record.stored().is_one_off() || record.stored().is_gang() {
                let hint = format!("wait until it has ended, or run `covey stop {}`", task.job);
                return Err(Refusal::conflict(format!("{task} uses the volumes"), &hint));
            }
        }
        Ok(())
    }

    /// Ends a stuck operation in favour of `new`. No task starts on the data that a restore has left half done.
    fn hand_over(&mut self, at: &Context<'_>, id: OperationId, new: &mut Operation) {
        let Some(old) = self.operations.get(&id).cloned() else { return };
        if let Work::Restore { fills } = &mut new.work {
            let own = filled_keys(fills);
            fills.extend(old.work.fills().iter().filter(|fill| !own.contains(&fill.key)).cloned());
            new.jobs.extend(old.jobs.iter().cloned());
            new.attempts += old.attempts;
        } else {
            new.notes.push(format!("this ends an earlier operation: {}", self.describe_operation(&old)));
            for job in old.job_keys() {
                self.job_mut(&job).into_iter().for_each(|record| record.held_indexes.clear());
            }
        }
        self.end_operation(at, id, OperationState::Replaced, Some(new.headline()));
    }
}

pub(super) fn filled_keys(fills: &[Fill]) -> BTreeSet<VolumeKey> {
    fills.iter().map(|fill| fill.key.clone()).collect()
}
