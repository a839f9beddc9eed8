//! Types for the usage reports.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How tasks are grouped in a usage report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(strum::Display, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum UsageBy {
    #[default]
    Band,
    Owner,
    Job,
    Node,
    /// No grouping.
    Task,
}
