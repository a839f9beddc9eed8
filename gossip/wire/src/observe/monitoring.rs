//! Messages that nodes exchange about metrics and alerts.

use model::ids::JobKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of evaluating one rule for some tasks of its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RuleFigures {
    pub job: JobKey,
    pub rule: String,
    /// The number of tasks whose metric is above the threshold. `within` counts the tasks at or below it, and
    /// neither counts tasks without data.
    pub above: u32,
    pub within: u32,
    /// The longest time that any task has been above the threshold, in milliseconds.
    pub held_ms: u64,
    /// Describes the task that has been above the threshold the longest, or else why a task has no data. May
    /// be empty.
    pub text: String,
}

impl RuleFigures {
    /// Merges in the results for other tasks of the same job.
    pub fn add(&mut self, other: RuleFigures) {
        let rank = |it: &RuleFigures| (it.above > 0, it.held_ms, !it.text.is_empty());
        if rank(&other) > rank(self) {
            self.held_ms = other.held_ms;
            self.text = other.text;
        }
        self.above = self.above.saturating_add(other.above);
        self.within = self.within.saturating_add(other.within);
    }
}
