//! Usage profiles: what the tasks of a job have used. Nodes send them to the placer, which adds them to offers of
//! further tasks of the job. Pairs are CPU and memory, in millionths of the task's limit. They carry ages instead
//! of times, since clocks differ.

use placement::ids::JobKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The profile of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobProfile {
    pub job: JobKey,
    /// The usage that a task is rarely above.
    pub peak: [u32; 2],
    /// The mean usage of its tasks.
    pub mean: [u32; 2],
    /// Time since the last sample, in seconds.
    pub age_s: u32,
    /// For how long its tasks were measured, in seconds.
    pub observed_s: u32,
}

impl JobProfile {
    pub fn new(job: JobKey) -> Self {
        JobProfile { job, peak: [0; 2], mean: [0; 2], age_s: 0, observed_s: 0 }
    }
}
