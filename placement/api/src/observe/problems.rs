//! The output of `covey why` without an argument: everything that is wrong in a cell, with one item per
//! cause.

use model::problem::Problem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::Coverage;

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
