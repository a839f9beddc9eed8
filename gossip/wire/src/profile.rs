//! Usage profiles: what the tasks of a job have used. Nodes send them to the placer, which adds them to offers of
//! further tasks of the job. Pairs are CPU and memory, in millionths of the task's limit. They carry ages instead
//! of times, since clocks differ.

use std::collections::BTreeMap;

use placement::ids::JobKey;
use serde::{Deserialize, Serialize};

/// The profile of a job. Version 0.1.0 also used the correlation, the ended runs and the indexes: they are read, and never written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobProfile {
    pub job: JobKey,
    /// The usage that a task is rarely above.
    pub peak: [u32; 2],
    /// The mean usage of its tasks.
    pub mean: [u32; 2],
    /// Correlation of its tasks' CPU usage with that of other tasks on their nodes, in millionths.
    #[serde(default, skip_serializing_if = "placement::is_default")]
    pub cpu_correlation: u32,
    /// Time since the last sample, in seconds.
    pub age_s: u32,
    /// For how long its tasks were measured, in seconds.
    pub observed_s: u32,
    /// Runs that have ended, and how long they lasted together.
    #[serde(default, skip_serializing_if = "placement::is_default")]
    pub ended_runs: u32,
    #[serde(default, skip_serializing_if = "placement::is_default")]
    pub total_lifetime_s: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub indexes: BTreeMap<u32, IndexProfile>,
}

impl JobProfile {
    pub fn new(job: JobKey) -> Self {
        JobProfile {
            job,
            peak: [0; 2],
            mean: [0; 2],
            cpu_correlation: 0,
            age_s: 0,
            observed_s: 0,
            ended_runs: 0,
            total_lifetime_s: 0,
            indexes: BTreeMap::new(),
        }
    }
}

/// The profile of an index: of its present run, or of the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexProfile {
    pub peak: [u32; 2],
    pub mean: [u32; 2],
    pub age_s: u32,
    pub observed_s: u32,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_fields_of_the_first_version_are_not_written() {
        let job = JobKey { owner: "ann".into(), name: "web".into() };
        let expected = json!({"job": job, "peak": [0, 0], "mean": [0, 0], "age_s": 0, "observed_s": 0});
        assert_eq!(json!(JobProfile::new(job)), expected);
    }
}
