//! Stops, removals and restores, which take several steps (PROTOCOL whole-operation).
//!
//! A user's entry only records an [`Operation`]. The placer reports when the tasks have exited and when a volume has been
//! handled, and `progress` then decides what follows. All state is in the ledger, so any later placer can continue.
//! `begin` checks a new operation, `conflicts` refuses the commands that would disturb an open one, and `holds` keeps tasks
//! away from volumes that are being restored.

mod begin;
mod conflicts;
mod holds;
mod progress;
mod stop_order;
mod wording;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    ids::{JobKey, Principal},
    job::stack::STACK_LABEL,
    volume::VolumeKey,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::progress::{OperationStep, Verdict};
use crate::{JobRecord, Ledger, UnknownFields, level::LEVEL_2_2};

/// How long an ended operation is kept at least, for those who watch it.
const KEPT_MS: u64 = 3_600_000;
/// How many open operations an owner may have, and how many ended ones are kept.
const MAX_OPERATIONS: usize = 200;

/// The index of the entry that has begun an operation.
pub type OperationId = u64;

/// What a user asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewOperation {
    pub owner: String,
    /// Set if the operation covers a whole stack.
    pub stack: Option<String>,
    /// The names of the jobs. The ledger adds those of `stack`.
    pub jobs: BTreeSet<String>,
    pub work: Work,
}

/// What an operation does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Stops the jobs, each after those that need it.
    Stop,
    /// Stops the jobs in the same way, and deletes them.
    Remove,
    /// Like `Remove`, and then deletes the volumes.
    RemoveWithVolumes {
        /// The volumes that are not deleted yet. The ledger adds those that it has recorded for the jobs and the stack.
        volumes: Vec<TaskVolumes>,
        /// The names of the volumes that stay.
        kept: BTreeSet<String>,
    },
    /// Stops the tasks that use the volumes, replaces the data, and starts those tasks again.
    Restore { fills: Vec<Fill> },
}

/// The volumes of one task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskVolumes {
    pub key: VolumeKey,
    pub names: BTreeSet<String>,
}

/// The data that the volumes of one task get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fill {
    pub key: VolumeKey,
    /// The task whose data is used, if that is another one.
    pub from: Option<VolumeKey>,
    /// The id of the backup, or `None` for the live volumes of `from`.
    pub backup: Option<String>,
    /// The time of the data, in milliseconds since 1970.
    pub data_ms: u64,
    /// The name of the node that the user has chosen.
    pub on: Option<String>,
    pub is_done: bool,
}

/// An operation, and how far it has come.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub owner: String,
    pub stack: Option<String>,
    pub jobs: BTreeSet<String>,
    pub work: Work,
    pub state: OperationState,
    /// The user on whose behalf the cell acts.
    pub by: Option<Principal>,
    /// When the operation began, in milliseconds since 1970.
    pub at_ms: u64,
    /// When it last came further.
    pub progress_ms: u64,
    /// The number of steps so far. A step names it, so that a repeated or late step has no effect.
    pub steps: u32,
    /// How often a node was asked to replace data.
    pub attempts: u32,
    /// Why the operation has failed, or why its last attempt has. The cell keeps trying while the operation is open.
    pub trouble: Option<String>,
    /// What was done with each task's volumes, as the API describes it. The ledger does not read these.
    pub results: Vec<Value>,
    /// What the user should know about the result.
    pub notes: Vec<String>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// How far an operation has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    /// It waits for tasks to exit.
    Stopping,
    /// The tasks have exited, and volumes are being deleted or restored.
    ChangingData,
    Done,
    /// It has ended without changing any data.
    Failed,
    /// A later command has taken its place.
    Replaced,
}

impl OperationState {
    pub fn is_open(self) -> bool {
        matches!(self, OperationState::Stopping | OperationState::ChangingData)
    }
}

/// The next thing to do with data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataStep {
    /// Deletes these volumes of a task, or all of them if `names` is `None`.
    Delete {
        key: VolumeKey,
        names: Option<BTreeSet<String>>,
    },
    Fill(Fill),
}

impl Operation {
    pub fn job_keys(&self) -> impl Iterator<Item = JobKey> {
        self.jobs.iter().map(|name| self.key(name))
    }

    fn key(&self, name: &str) -> JobKey {
        JobKey { owner: self.owner.clone(), name: name.to_owned() }
    }

    pub fn stack_key(&self) -> Option<JobKey> {
        self.stack.as_deref().map(|name| self.key(name))
    }

    /// Returns what the placer has to do next, once the tasks have exited.
    pub fn next_data_step(&self) -> Option<DataStep> {
        match &self.work {
            _ if self.state != OperationState::ChangingData => None,
            Work::Stop | Work::Remove => None,
            Work::RemoveWithVolumes { volumes, kept } => {
                let TaskVolumes { key, names } = volumes.first()?;
                // Before its node has reported, a record does not show which volumes the task has.
                let is_partial = !names.is_disjoint(kept) || names.is_empty() && !kept.is_empty();
                Some(DataStep::Delete { key: key.clone(), names: is_partial.then(|| names - kept) })
            }
            Work::Restore { fills } => fills.iter().find(|fill| !fill.is_done).cloned().map(DataStep::Fill),
        }
    }
}

impl Work {
    pub fn is_removal(&self) -> bool {
        matches!(self, Work::Remove | Work::RemoveWithVolumes { .. })
    }

    /// Empty unless this is a restore.
    pub fn fills(&self) -> &[Fill] {
        if let Work::Restore { fills } = self { fills } else { &[] }
    }
}

impl Ledger {
    /// Whether the cell has the rules of covey 2.2 for operations and stacks.
    pub fn has_operations(&self) -> bool {
        self.level >= LEVEL_2_2
    }

    pub fn open_operations(&self) -> impl Iterator<Item = (OperationId, &Operation)> {
        self.operations.iter().filter(|(_, it)| it.state.is_open()).map(|(id, it)| (*id, &**it))
    }

    /// Returns the open operations that cover a stack or any of its jobs.
    pub fn operations_on_stack<'a>(
        &'a self,
        stack: &'a JobKey,
    ) -> impl Iterator<Item = (OperationId, &'a Operation)> {
        self.open_operations().filter(move |(_, it)| {
            it.stack_key().as_ref() == Some(stack)
                || it.job_keys().any(|job| self.stack_of(&job).as_ref() == Some(stack))
        })
    }

    /// Returns the jobs to which a command that names the stack applies. Unlike [`Ledger::members`], these include one-off and
    /// pruned jobs, and those that only have the stack's label. Scheduled runs are handled together with their job.
    pub fn jobs_of_stack<'a>(
        &'a self,
        stack: &'a JobKey,
    ) -> impl Iterator<Item = (&'a JobKey, &'a Arc<JobRecord>)> {
        self.jobs_of(&stack.owner).filter(|(_, record)| {
            let name = record.stored().stack().or(record.document["labels"][STACK_LABEL].as_str());
            record.run.is_none() && name == Some(stack.name.as_str())
        })
    }

    /// Whether an operation is stopping or removing the whole stack.
    pub(crate) fn is_being_stopped(&self, stack: &JobKey) -> bool {
        self.open_operations().any(|(_, it)| it.stack_key().as_ref() == Some(stack))
    }

    fn operation_mut(&mut self, id: OperationId) -> Option<&mut Operation> {
        self.operations.get_mut(&id).map(Arc::make_mut)
    }

    /// Forgets the ended operations that are old, or too many for their owner.
    pub(crate) fn forget_old_operations(&mut self) {
        let all = self.operations.clone();
        let ended: Vec<_> = all.iter().filter(|(_, it)| !it.state.is_open()).collect();
        let mut counts = BTreeMap::<&str, usize>::new();
        for (id, operation) in ended.into_iter().rev() {
            let count = counts.entry(&operation.owner).or_default();
            *count += 1;
            if *count > MAX_OPERATIONS || operation.progress_ms.saturating_add(KEPT_MS) < self.clock_ms {
                self.operations.remove(id);
            }
        }
    }
}
