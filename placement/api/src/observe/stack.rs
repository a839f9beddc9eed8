//! The overview of a stack, for the web page.

use std::collections::BTreeMap;

use model::{job::stack::Condition, problem::Problem};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::summary::{JobLine, UpdateProgress};
use crate::documents::{
    Coverage,
    job::JobSummary,
    stack::{ReleaseItem, StackDetails},
    task::Task,
};

/// The answer to `calls::SummarizeStack`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackOverview {
    /// When the overview was computed (RFC 3339).
    pub as_of: String,
    /// How long to wait before polling again, in milliseconds.
    pub refresh_ms: u64,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The stack with its latest release. Its `git` has the follower's commit and failure, and the previews.
    #[serde(flatten)]
    pub stack: StackDetails,
    /// The releases, newest first.
    pub releases: Vec<ReleaseItem>,
    /// The stack's jobs, sorted by name.
    pub services: Vec<StackService>,
    /// The problems that affect the stack's jobs or its follower, most severe first.
    pub problems: Vec<Problem>,
    pub activity: StackActivity,
}

/// One job of a stack. Its addresses are in `urls`, `published` and `cell_addresses`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackService {
    /// The job's name without the stack's prefix. For a Compose file, this is the service's name in lowercase, with
    /// hyphens for underscores and dots.
    pub service: String,
    #[serde(flatten)]
    pub job: JobLine,
    /// What the job waits for before it starts, by the name of the other job.
    pub depends_on: BTreeMap<String, Condition>,
    /// Whether the job runs once, as a migration does.
    pub is_step: bool,
    /// The job's current or most recent update.
    pub update: Option<UpdateProgress>,
    /// Up to 20 tasks, sorted worst first and then by index. `conditions` counts all tasks.
    pub tasks: Vec<Task>,
}

/// What is happening on the way to a stack's next release.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackActivity {
    /// The job that is building the stack's images.
    pub build: Option<JobSummary>,
    /// The job that follows the stack's branch. Its log has the output of each commit's build and release.
    pub follower: Option<JobSummary>,
    /// The copy in which a release is being rehearsed.
    pub rehearsal: Option<Rehearsal>,
    /// The variables for lack of which the follower's last commit has failed. Setting them retries the commit.
    pub missing_variables: Vec<String>,
}

/// A temporary copy of a stack.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Rehearsal {
    /// The name of the copy.
    pub stack: String,
    /// Empty while the data is being copied.
    pub jobs: Vec<JobSummary>,
}
