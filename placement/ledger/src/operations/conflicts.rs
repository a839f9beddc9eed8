//! Decides whether a command may run beside the open operations.
//!
//! | open | refuses | is replaced by |
//! |---|---|---|
//! | a stop | starts, until it has reached its last stage | a start after that |
//! | a removal | everything but another removal | a removal, once it is stuck |
//! | a restore | everything but stopping whole jobs | a restore or a removal, once it is stuck |

use model::{error::Refusal, ids::JobKey, job::document::StoredJob};
use serde_json::Value;

use super::{Operation, OperationId, OperationState, Work};
use crate::{
    Command, Ledger, VolumeStep,
    context::Context,
    stacks::{CopyStep, FollowStep},
};

/// What a user's command acts on.
#[derive(Default)]
struct Subjects {
    jobs: Vec<JobKey>,
    stacks: Vec<JobKey>,
    /// The jobs whose volumes a one-off command would mount.
    lenders: Vec<JobKey>,
    /// Whether the command makes tasks of the jobs run.
    starts: bool,
}

impl Subjects {
    fn of(command: &Command) -> Subjects {
        let of_job =
            |job: &JobKey, starts| Subjects { jobs: vec![job.clone()], starts, ..Subjects::default() };
        let of_stack = |stack: JobKey| Subjects { stacks: vec![stack], ..Subjects::default() };
        match command {
            Command::Submit(new) => {
                let stack_of =
                    |(job, document): (&JobKey, _)| Some(job.sibling(StoredJob::new(document).stack()?));
                let lender_of = |(job, document): (&JobKey, &Value)| {
                    let name = document["task"]["volumes_of"]
                        .as_str()
                        .filter(|_| StoredJob::new(document).is_one_off())?;
                    Some(job.sibling(name))
                };
                Subjects {
                    lenders: new.documents().into_iter().filter_map(lender_of).collect(),
                    jobs: new.jobs.iter().map(|it| it.job.clone()).collect(),
                    stacks: new.documents().into_iter().filter_map(stack_of).collect(),
                    starts: !new.keeps_stopped,
                }
            }
            Command::Restart { job, .. } | Command::Trigger { job, .. } => of_job(job, true),
            Command::Stop { job, index: Some(_) }
            | Command::Delete { job }
            | Command::Scale { job, .. }
            | Command::Unpin { job, .. }
            | Command::ControlUpdate { job, .. } => of_job(job, false),
            // A removal deletes its volumes with such entries.
            Command::Volumes(VolumeStep::Deleted { .. }) => Subjects::default(),
            Command::Volumes(step) => Subjects {
                jobs: step.keys().into_iter().map(|key| key.job.clone()).collect(),
                ..Subjects::default()
            },
            Command::Follow { stack, step: FollowStep::Begin(_) } => of_stack(stack.clone()),
            Command::Copy { stack, step: CopyStep::Begin(new) } => of_stack(stack.sibling(&new.original)),
            _ => Subjects::default(),
        }
    }
}

impl Operation {
    fn has_job(&self, job: &JobKey) -> bool {
        job.owner == self.owner && (self.jobs.contains(&job.name) || self.jobs.contains(&job.base().name))
    }

    fn covers(&self, subjects: &Subjects) -> bool {
        // A removed stack must not get new jobs. A one-off command may still run while the stack stops.
        let has_stack = self.stack_key().is_some_and(|stack| subjects.stacks.contains(&stack));
        let has_lender = self.work != Work::Stop && subjects.lenders.iter().any(|job| self.has_job(job));
        has_stack && self.work.is_removal() || has_lender || subjects.jobs.iter().any(|job| self.has_job(job))
    }
}

impl Ledger {
    /// Checks that a command disturbs no open operation.
    ///
    /// # Errors
    /// Names the operation.
    pub fn check_no_operation(&self, command: &Command) -> Result<(), Refusal> {
        if self.open_operations().next().is_none() {
            return Ok(());
        }
        let subjects = Subjects::of(command);
        let refuses = |operation: &Operation| match operation.work {
            Work::Stop => subjects.starts && self.has_stages_left(operation),
            _ => true,
        };
        match self.open_operations().find(|(_, it)| it.covers(&subjects) && refuses(it)) {
            Some((_, operation)) => Err(self.busy(operation)),
            None => Ok(()),
        }
    }

    /// Checks that no removal or restore covers a job, for work that the ledger does not record, such as a move.
    ///
    /// # Errors
    /// Names the operation.
    pub fn check_volumes_are_free(&self, job: &JobKey) -> Result<(), Refusal> {
        let found = self.open_operations().find(|(_, it)| it.work != Work::Stop && it.has_job(job));
        found.map_or(Ok(()), |(_, operation)| Err(self.busy(operation)))
    }

    /// Ends the stops whose jobs a command has started again.
    pub(crate) fn end_overtaken_stops(&mut self, at: &Context<'_>, command: &Command) {
        if self.open_operations().next().is_none() {
            return;
        }
        let subjects = Subjects::of(command);
        let is_overtaken = |operation: &Operation| {
            operation.work == Work::Stop && subjects.starts && operation.covers(&subjects)
        };
        let overtaken: Vec<OperationId> =
            self.open_operations().filter(|(_, it)| is_overtaken(it)).map(|(id, _)| id).collect();
        let why = format!("{} has started it again", at.by.map_or("covey", |by| by.name()));
        for id in overtaken {
            self.end_operation(at, id, OperationState::Replaced, Some(why.clone()));
        }
    }

    /// Returns the open operations that have a job or the stack in common with `new`.
    pub(super) fn overlapping<'a>(
        &'a self,
        new: &'a Operation,
    ) -> impl Iterator<Item = (OperationId, &'a Operation)> {
        self.open_operations().filter(|(_, open)| {
            open.owner == new.owner
                && (!open.jobs.is_disjoint(&new.jobs) || open.stack.is_some() && open.stack == new.stack)
        })
    }

    /// Returns the operations whose place `new` takes. Fails if one of them has to end first.
    pub(super) fn operations_to_replace(&self, new: &Operation) -> Result<Vec<OperationId>, Refusal> {
        let mut replaced = Vec::new();
        for (id, open) in self.overlapping(new) {
            let is_restore = !open.work.fills().is_empty();
            let is_same_kind = open.work.is_removal() == new.work.is_removal();
            match &new.work {
                _ if open.work == Work::Stop => {}
                Work::Stop if is_restore => {}
                Work::Stop => return Err(self.busy(open)),
                work if open.trouble.is_some() && (work.is_removal() || is_same_kind) => replaced.push(id),
                work if work.is_removal() && !is_restore => {}
                _ => return Err(self.busy(open)),
            }
        }
        Ok(replaced)
    }

    fn busy(&self, operation: &Operation) -> Refusal {
        Refusal::conflict(self.describe_operation(operation), &operation.hint())
    }
}
