//! Usage profiles, which describe what a job's tasks have used. Nodes send them to the placer, which attaches
//! them to offers for more tasks of the same job.
//!
//! Each pair holds CPU and memory, in millionths of the task's limit. Profiles carry ages instead of
//! timestamps, because clocks differ.

use model::ids::JobKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The profile of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobProfile {
    pub job: JobKey,
    /// The usage that a task rarely exceeds.
    pub peak: [u32; 2],
    /// The mean usage of the job's tasks.
    pub mean: [u32; 2],
    /// Time since the last sample, in seconds.
    pub age_s: u32,
    /// How long the job's tasks were measured, in seconds.
    pub observed_s: u32,
}
