//! Describes an operation, for `covey why`, `covey stack show` and the commands that it refuses.

use model::util::text::{counted, list};

use super::{DataStep, Operation, OperationState, Work};
use crate::Ledger;

/// More subjects than this are only counted.
const MAX_NAMED: usize = 3;

impl Operation {
    /// The stack, or else the jobs or tasks.
    pub fn subject(&self) -> String {
        let (names, noun): (Vec<String>, _) = match (&self.stack_key(), self.work.fills()) {
            (Some(stack), _) => return stack.to_string(),
            (None, []) => (self.job_keys().map(|job| job.to_string()).collect(), "job"),
            (None, fills) => (fills.iter().map(|fill| fill.key.to_string()).collect(), "task"),
        };
        if names.len() > MAX_NAMED { counted(names.len(), noun) } else { list(&names) }
    }

    /// Says who does what, as in `ann is stopping ann/shop`.
    pub fn headline(&self) -> String {
        let by = self.by.as_ref().map_or("covey", |by| by.name());
        let subject = self.subject();
        match self.work {
            Work::Stop => format!("{by} is stopping {subject}"),
            Work::Remove => format!("{by} is removing {subject}"),
            Work::RemoveWithVolumes { .. } => format!("{by} is removing {subject} with its volumes"),
            Work::Restore { .. } => format!("{by} is restoring the volumes of {subject}"),
        }
    }

    /// Says what a user can do about an open operation.
    pub fn hint(&self) -> String {
        let way_out = match self.work {
            _ if self.trouble.is_none() => {
                return "wait until it has ended; `covey why` shows how far it has come".to_owned();
            }
            Work::Restore { .. } => {
                "the tasks stay stopped. Restore another backup, or give up by removing the stack or job without its volumes"
            }
            _ => "to keep the remaining volumes, repeat the removal without them",
        };
        format!("the cell keeps trying; {way_out}")
    }
}

impl Ledger {
    /// Says what an open operation is doing now.
    pub fn operation_progress(&self, operation: &Operation) -> String {
        let done = operation.work.fills().iter().filter(|fill| fill.is_done).count();
        let doing = match (operation.state, operation.next_data_step()) {
            (_, Some(DataStep::Delete { key, .. })) => format!("deleting the volumes of {key}"),
            (_, Some(DataStep::Fill(fill))) => {
                format!("restoring {} ({done} of {} done)", fill.key, operation.work.fills().len())
            }
            (OperationState::Stopping, None) if self.has_stages_left(operation) => {
                let has_ended = |job: &_| self.jobs.get(job).is_none_or(|record| record.is_ended());
                let stopped = operation.job_keys().filter(has_ended).count();
                format!("{stopped} of {} stopped", counted(operation.jobs.len(), "job"))
            }
            (OperationState::Stopping, None) => "waiting for the tasks to exit".to_owned(),
            (_, None) => return "it has ended".to_owned(),
        };
        operation.trouble.as_ref().map_or(doing.clone(), |why| format!("{doing} has failed: {why}"))
    }

    /// Says who does what, and how far that has come.
    pub fn describe_operation(&self, operation: &Operation) -> String {
        format!("{}: {}", operation.headline(), self.operation_progress(operation))
    }
}
