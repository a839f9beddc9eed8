//! What a change of jobs would do: `covey diff`.

pub use placement::plan::{TaskChange, TaskDiff};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
