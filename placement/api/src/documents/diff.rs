//! What a change of jobs would do: `covey diff`.

pub use placement::plan::{TaskChange, TaskDiff};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The output of `covey diff`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diff {
    pub jobs: Vec<JobDiff>,
    /// What the user should know before they submit, such as volumes that would start empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The changes of a stack's Compose files and variables, as the lines of a patch. Only `covey diff` sets it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source: Vec<String>,
}

/// What a submission would change in one job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobDiff {
    pub job: String,
    pub owner: String,
    /// The current version, while `to` is the version that the change would create. Each is null if there is
    /// no such version.
    pub from: Option<u64>,
    pub to: Option<u64>,
    /// What changes in the job file: a list of keys with their values.
    pub changed: String,
    /// The stages of the update, as in the job file. Empty if there is no update.
    pub stages: Vec<String>,
    pub tasks: Vec<TaskDiff>,
}
