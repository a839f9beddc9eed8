//! `covey whatif`.

pub use placement::whatif::{More, Outcome};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// What a change would do, once the cell is at rest.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WhatIf {
    /// The tasks to which it makes a difference, the worst outcomes first.
    pub tasks: Vec<TaskOutcome>,
    /// Number of further such tasks, for which the answer has no room.
    pub omitted: usize,
    /// Number of tasks without a place in the whole cell: without the change, and with it.
    pub pending_before: usize,
    pub pending: usize,
    /// The majority of voters would be lost. Nothing is placed until it is back.
    pub loses_quorum: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskOutcome {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub change: OpenEnum<Outcome>,
    /// The node on which it runs without the change, and with it.
    pub node: Option<String>,
    pub to: Option<String>,
    /// `OWNER/JOB/INDEX` of the task for which it is evicted.
    pub evicted_by: Option<String>,
    /// Why it has no place, or a remark about its start.
    pub text: String,
}
