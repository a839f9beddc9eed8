//! Calls that stop, start, restart or remove a stack, or restore volumes. Each is one entry of the ledger. If it begins an
//! operation, the cell finishes that without the client.

use ledger::operations::Fill;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    DeleteJob, ListJobs, Restart, RestoreVolumes, Start, Stop,
    declaration::calls,
    route::{Change, Direct, Read},
};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    backups::DataSource,
    bounds::{Bounded, Checked, MAX_HASH, MAX_JOBS, MAX_NAME, Texts},
    documents::{
        List,
        operations::{OperationItem, RemovalPlan},
        stack::StackChanged,
    },
};

const JOB_NAMES: Texts = Texts { count: MAX_JOBS, bytes: MAX_NAME };

calls! {
    /// Calls that act on a whole stack, or on data.
    pub enum OperationsCall;

    /// Stops each job of a stack after the jobs that need it.
    pub struct StopStack {
        stack: JobName,
    } -> StackChanged {
        route: Change,
        verb: Stop::VERB,
        action: |call, action| action.on_owned(&call.stack),
        events: ["stopped"],
    }

    /// Starts a stack, without repeating its completed steps.
    pub struct StartStack {
        stack: JobName,
    } -> StackChanged {
        route: Change,
        verb: Start::VERB,
        action: |call, action| action.on_owned(&call.stack),
        events: ["start_requested"],
    }

    /// Restarts the active jobs of a stack.
    pub struct RestartStack {
        stack: JobName,
    } -> StackChanged {
        route: Change,
        verb: Restart::VERB,
        action: |call, action| action.on_owned(&call.stack),
        events: ["restarted"],
    }

    /// Stops jobs in order, and deletes them when their tasks have exited.
    pub struct RemoveJobs {
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        /// Removes all jobs of this stack.
        stack: Option<String> [MAX_NAME],
        names: Vec<String> [JOB_NAMES],
        /// Also deletes the volumes and their data, except those that a Compose file calls `external`.
        volumes: bool,
    } -> StackChanged {
        route: Change,
        verb: DeleteJob::VERB,
        action: |call, action| {
            action.on_each(&call.owner, call.stack.iter().chain(&call.names)).flag("--volumes", call.volumes)
        },
        events: ["deleted"],
    }

    /// Lists the volumes that a `RemoveJobs` would delete.
    pub struct PlanRemoval {
        owner: Option<String> [MAX_NAME],
        stack: Option<String> [MAX_NAME],
        names: Vec<String> [JOB_NAMES],
    } -> RemovalPlan {
        route: Direct,
        verb: Verb::new("rm (plan)", Need::Change, Audited::IfDenied),
        action: |call, action| action.on_each(&call.owner, call.stack.iter().chain(&call.names)),
    }

    /// Stops the tasks that use the volumes, restores all of them, and starts those tasks again.
    pub struct RestoreAll {
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        tasks: Vec<RestoredTask> [MAX_JOBS],
        /// Overwrites existing volumes.
        #[serde(default)]
        replace: bool,
    } -> OperationItem {
        route: Direct,
        verb: RestoreVolumes::VERB,
        action: |call, action| {
            let tasks = call.tasks.iter().map(|task| format!("{}/{}", task.job, task.index));
            let backups = call.tasks.iter().filter_map(|task| task.backup.as_ref());
            action.on_each(&call.owner, tasks).each("", backups).flag("--replace", call.replace)
        },
    }

    /// Only between nodes: begins a restore that the receiving node has checked.
    pub struct BeginRestore {
        owner: String [MAX_NAME],
        fills: Vec<Fill> [MAX_JOBS],
    } -> OperationItem {
        route: Change,
        verb: Verb::new("volume restore (begin)", Need::Change, Audited::AtEnd),
        action: |call, action| action.on_each(&Some(call.owner.clone()), call.fills.iter().map(|fill| &fill.key.job.name)),
    }

    /// Lists an owner's stops, removals and restores that are open or have ended within an hour, newest first.
    pub struct ListOperations {
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        /// Lists only the operation with this id.
        id: Option<u64>,
    } -> List<OperationItem> {
        route: Read,
        verb: ListJobs::VERB,
    }
}

/// One task of a [`RestoreAll`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredTask {
    pub job: String,
    pub index: u32,
    /// Another task whose data is restored. Defaults to the task's own backups.
    #[serde(default)]
    pub from: Option<DataSource>,
    /// A prefix of the backup's id. Defaults to the newest backup.
    #[serde(default)]
    pub backup: Option<String>,
    /// The node to restore to. Defaults to the node that has the volumes, or else to one that the job may use.
    #[serde(default)]
    pub on: Option<String>,
}

impl Bounded for RestoredTask {
    fn check(&self, field: &str, (): ()) -> Checked {
        let RestoredTask { job, index: _, from, backup, on } = self;
        job.check(field, MAX_NAME)?;
        from.check(field, ())?;
        backup.check(field, MAX_HASH)?;
        on.check(field, MAX_NAME)
    }
}

impl Bounded for Fill {
    fn check(&self, field: &str, (): ()) -> Checked {
        for key in [&self.key].into_iter().chain(&self.from) {
            key.job.owner.check(field, MAX_NAME)?;
            key.job.name.check(field, MAX_NAME)?;
        }
        self.backup.check(field, MAX_HASH)?;
        self.on.check(field, MAX_NAME)
    }
}
