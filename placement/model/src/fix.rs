//! Commands that covey suggests.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A command that solves a problem, or that shows more about it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ProblemFix")]
pub struct Fix {
    /// The command line, in which jobs are written as `OWNER/NAME`.
    pub command: String,
    /// What the command does, or when to use it.
    pub text: String,
}
