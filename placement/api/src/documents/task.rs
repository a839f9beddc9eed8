//! The output of `covey task ls` and `covey show`.

use std::collections::BTreeMap;

use model::{
    ids::{Generation, Uid},
    resources::Resources,
    task::{self, Cause, ResourcePressure, State},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OpenEnum, why::FailureKind};

/// One index of a job: its newest copy, or why there is none.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Task {
    pub job: String,
    pub owner: String,
    pub index: u32,
    /// The job's uid.
    pub uid: Option<Uid>,
    /// The task's generation, which never decreases. Null if the task has not been placed yet.
    pub generation: Option<Generation>,
    /// The step of its life cycle that the task is in. It changes with each restart.
    pub state: OpenEnum<State>,
    /// Whether the task works. It stays `failing` throughout a crash loop.
    pub condition: OpenEnum<Condition>,
    /// Whether the task is `pending` because a user stopped it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// The name of the task's current or most recent node.
    pub node: Option<String>,
    /// The host process id of the container's init process.
    pub pid: Option<u32>,
    /// The ports on which the task listens, by name.
    pub ports: BTreeMap<String, u16>,
    /// The task's address in the cell's network. Null if it uses its node's network or none.
    pub address: Option<String>,
    /// The name of the alloc set that the task runs in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alloc: Option<String>,
    /// How often the task was restarted, on any node. An update that replaces the task resets the count.
    pub restarts: u32,
    /// The job version that the task runs or would run.
    pub version: u64,
    /// The image, as `NAME@sha256:…`.
    pub image: String,
    /// The result of the health checks. Null if the task has no checks or no result yet.
    pub healthy: Option<bool>,
    /// Whether the task is running and passes all its checks.
    pub ready: bool,
    /// For a service task without health checks, how many more milliseconds it must run to count as settled.
    pub settling_ms: Option<u64>,
    /// When the task's state last changed (RFC 3339).
    pub since: Option<String>,
    /// Why the task is in this state.
    pub reason: Option<String>,
    /// The kind of failure that the task's node has observed, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub symptom: Option<OpenEnum<FailureKind>>,
    /// How the last run ended.
    pub exit: Option<Exit>,
    /// What the placer and the quota count for the task.
    pub request: Resources,
    /// What the kernel enforces. A resource is absent if it has no limit, or if no node has chosen one yet.
    pub limit: Resources,
    /// The resources whose request follows the measured usage: `cpu`, `memory`, both or neither.
    pub automatic: Vec<String>,
    pub reservation: Resources,
    pub usage: Resources,
    /// How much the task waits for resources and is throttled. Null until measured.
    pub pressure: Option<ResourcePressure>,
    /// The number of processes that were OOM-killed during the current run.
    pub oom_kills: u64,
}

impl Task {
    /// Removes the reason, unless the task merely waits for a node. This is for a user who may not read the job.
    pub fn hide_failure(&mut self) {
        if self.symptom.is_some() || !self.condition.is(Condition::Pending) {
            self.reason = None;
        }
    }
}

/// The state of a task together with its health. The CLI and the page show this word. Worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The task keeps failing and being restarted.
    Failing,
    Failed,
    Lost,
    Unknown,
    /// The task is running, but a health check is failing or none of its ports is open.
    Unhealthy,
    Pending,
    /// The task is starting, or is running but has not yet passed its checks or run for its `settle` time.
    Starting,
    Stopping,
    Running,
    /// The task was stopped for being idle, and its next connection starts it.
    Sleeping,
    Succeeded,
    /// A user has stopped the task.
    Stopped,
}

/// How a run of a task ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub cause: OpenEnum<Cause>,
}

impl From<&task::Exit> for Exit {
    fn from(exit: &task::Exit) -> Exit {
        Exit { code: exit.code, signal: exit.signal, cause: exit.cause.into() }
    }
}
