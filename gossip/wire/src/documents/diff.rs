//! What a change of jobs would do: `covey diff`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// `covey diff`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diff {
    pub jobs: Vec<JobDiff>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobDiff {
    pub job: String,
    pub owner: String,
    /// The version that counts now, and the one that the change would create. None: there is none.
    pub from: Option<u64>,
    pub to: Option<u64>,
    /// What changes in the job file: a list of keys with their values.
    pub changed: String,
    /// The stages of the update, as in the job file. Empty: there is none.
    pub stages: Vec<String>,
    pub tasks: Vec<TaskDiff>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskDiff {
    pub index: u32,
    pub change: OpenEnum<TaskChange>,
    /// The node on which it runs.
    pub node: Option<String>,
    /// The node on which it will run. None: no node has a place for it.
    pub to: Option<String>,
    /// The tasks that it would evict: `OWNER/JOB/INDEX`.
    pub evicts: Vec<String>,
    /// The change, or what prevents it: a sentence.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskChange {
    None,
    InPlace,
    Restart,
    Move,
    Create,
    Stop,
}
