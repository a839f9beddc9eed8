//! The output of `covey why` without an argument: everything that is wrong in a cell, with one item per
//! cause.

use model::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::{Coverage, OpenEnum};

/// The answer to `calls::ListProblems`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problems {
    /// When the list was computed (RFC 3339).
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// Counts of all problems, including those omitted from `items`.
    pub counts: ProblemCounts,
    /// Up to 100 problems, most severe first.
    pub items: Vec<Problem>,
    /// Up to 20 informational items that do not count as problems: tasks that are starting or were stopped,
    /// and the notes and hints of `covey cell doctor`.
    pub notes: Vec<Problem>,
}

/// The number of problems of each severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProblemCounts {
    pub broken: u32,
    pub waiting: u32,
}

/// One cause, with all tasks and nodes that it affects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    pub severity: OpenEnum<ProblemSeverity>,
    pub kind: OpenEnum<ProblemKind>,
    /// A short, human-readable name such as `web`, `h3`, `rack r07` or `voters`.
    pub subject: String,
    /// The name of the job, if the subject is one.
    pub job: Option<String>,
    /// The owner of the affected job.
    pub owner: Option<String>,
    /// The index of the job's first affected task.
    pub index: Option<u32>,
    /// The band of the affected job.
    pub band: Option<OpenEnum<Band>>,
    /// The names of the first affected nodes, at most 8.
    pub nodes: Vec<String>,
    /// The number of affected nodes.
    pub node_count: u32,
    /// The number of affected tasks.
    pub tasks: u32,
    /// What is wrong, and why. Begins in lower case and has no full stop.
    pub cause: String,
    /// The earliest time at which the problem is known to have existed, RFC 3339.
    pub since: Option<String>,
    /// The last line of output of the task's last failed run. Only for users who may read the job's logs.
    pub last_line: Option<String>,
    /// Suggested fixes, most useful first. Never empty.
    pub fixes: Vec<ProblemFix>,
}

/// How serious a problem is, from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProblemSeverity {
    /// Something has failed, or cannot run until somebody acts.
    Broken,
    /// Something waits for resources, for time or for a decision, or is at risk.
    Waiting,
    /// Worth knowing. Only in `notes`.
    Note,
    /// A possible improvement. Only in `notes`.
    Hint,
}

/// The kinds of problems, in the order used to list problems of equal severity and band.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// At most half of the voters respond.
    NoMajority,
    /// A majority of the voters responds, but no placer does.
    NoPlacer,
    NodesGone,
    /// Nodes are not responding, but the placer has not declared them gone yet.
    NodesSuspect,
    /// Tasks wait because the node with their data is gone, or does not have the data any more.
    VolumeUnavailable,
    /// Tasks fail repeatedly and do not run.
    Failing,
    /// Tasks of a batch job have failed and are not started again.
    Failed,
    /// A scheduled run has not ended, and later runs were missed because of it.
    ScheduleBlocked,
    /// Tasks have no node.
    Pending,
    /// Tasks run, but their health checks fail.
    Unhealthy,
    /// Tasks run, but have failed repeatedly.
    Restarting,
    /// Mirrored volumes have only one current copy, or their copies differ.
    VolumeDegraded,
    /// Mirrored volumes lack acknowledged writes, and the copy that has them was set aside.
    VolumeDiverged,
    /// Mirrored volumes are at least 80 % full.
    VolumeFull,
    /// An update has failed, and was halted or rolled back.
    UpdateFailed,
    /// An update is paused, or waits for `covey job promote`.
    UpdateWaits,
    /// Tasks cannot leave a node that is being drained.
    DrainBlocked,
    /// A tenant has reached one of their limits on a node.
    TenantLimit,
    /// A finding of `covey cell doctor`.
    Finding,
}

/// A command that solves a problem, or that shows more about it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProblemFix {
    /// The command line, in which jobs are written as `OWNER/NAME`.
    pub command: String,
    /// What the command does, or when to use it.
    pub text: String,
}
