//! Messages that nodes exchange about the usage of their tasks.

use model::{job::Band, task::Cause};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Runs of a band's tasks that were ended on a node, by cause. Runs that exited by themselves are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndedRuns {
    pub band: Band,
    pub cause: Cause,
    /// Number in the last hour.
    pub hour: u32,
    /// Number in the last day.
    pub day: u32,
    /// How many of the runs counted in `day` received SIGTERM.
    #[serde(default)]
    pub told: u32,
    /// How many of the runs counted in `told` exited on their own or got their full grace period before
    /// SIGKILL.
    #[serde(default)]
    pub notified: u32,
}
