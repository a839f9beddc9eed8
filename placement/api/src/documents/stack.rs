//! The output of `covey stack ls`, `show` and `history`.

use std::collections::BTreeMap;

use ledger::stacks::{FOLLOWER_SUFFIX, Outcome, ReleaseKind, ReleaseState};
use model::job::{builder, stack::STACK_LABEL};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    List, OpenEnum,
    change::Changed,
    following::FollowingShown,
    job::{JobState, JobSummary},
    operations::OperationItem,
    volumes::VolumesRemoved,
};

/// An item of `covey stack ls`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackSummary {
    pub name: String,
    pub owner: String,
    /// The state of the job in the stack that most needs attention.
    pub state: OpenEnum<JobState>,
    /// The desired number of tasks across the stack's jobs.
    pub count: u32,
    pub running: u32,
    pub jobs: Vec<String>,
    /// The published ports of the stack's jobs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<String>,
    /// If the stack is a copy, the name of its original.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// Whether that copy is the preview of a branch, which has none of the original's data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_preview: bool,
    /// The release that the stack is on.
    pub release: Option<u64>,
    /// A release that has failed or was rolled back, unless a later one is done.
    pub failed_release: Option<u64>,
}

impl StackSummary {
    /// Groups a list of jobs by their stacks. A follower or a build makes its stack appear, but does not count as its job.
    pub fn of_jobs(jobs: List<JobSummary>) -> List<StackSummary> {
        let List { as_of, coverage, items } = jobs;
        let mut by_stack = BTreeMap::<_, Vec<JobSummary>>::new();
        // Skip scheduled runs, which are handled together with their job.
        for job in items.into_iter().filter(|job| !job.name.contains('.')) {
            let label = job.labels.get(STACK_LABEL).map(String::as_str);
            let Some(stack) = label.or(job.name.strip_suffix(FOLLOWER_SUFFIX)) else { continue };
            let is_member = label.is_some() && job.name != builder::name(stack);
            let members = by_stack.entry((job.owner.clone(), stack.to_owned())).or_default();
            members.extend(is_member.then_some(job));
        }
        let items = by_stack.into_iter().map(|((owner, name), jobs)| StackSummary::new(owner, name, &jobs));
        List { as_of, coverage, items: items.collect() }
    }

    fn new(owner: String, name: String, jobs: &[JobSummary]) -> StackSummary {
        use JobState::*;
        let state =
            JobState::BY_URGENCY.into_iter().find(|state| jobs.iter().any(|job| job.state.is(*state)));
        let active = || {
            jobs.iter().filter(|job| ![Stopped, Finished, Succeeded].iter().any(|state| job.state.is(*state)))
        };
        StackSummary {
            name,
            owner,
            state: state.unwrap_or(if jobs.is_empty() { Waiting } else { Running }).into(),
            count: active().map(|job| job.count).sum(),
            running: active().map(|job| job.running).sum(),
            jobs: jobs.iter().map(|job| job.name.clone()).collect(),
            published: jobs.iter().flat_map(|job| job.published.clone()).collect(),
            copy_of: jobs.iter().find_map(|job| job.copy_of.clone()),
            is_preview: jobs.iter().any(|job| job.is_preview),
            release: jobs.iter().find_map(|job| job.release),
            failed_release: jobs.iter().find_map(|job| job.failed_release),
        }
    }
}

/// The output of `covey stack show`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackDetails {
    pub name: String,
    pub owner: String,
    /// What the stack follows, and its previews.
    #[serde(skip_serializing_if = "model::is_default")]
    pub git: FollowingShown,
    /// The release that was asked for, or else the latest one. Its number is 0 if a followed stack has none yet.
    pub release: ReleaseItem,
    /// The newest release that is done, to which a failed release returns.
    pub last_done: Option<u64>,
    /// The tags that the stack's running jobs follow.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<TagItem>,
    /// The stack's jobs as they are now.
    pub jobs: Vec<JobSummary>,
    /// The jobs for which a running release or its rollback waits, each with the reason.
    pub waiting: BTreeMap<String, String>,
    /// The stops, removals and restores that have not ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<OperationItem>,
}

/// An item of `covey stack history`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReleaseItem {
    /// The number of the release.
    pub release: u64,
    pub state: OpenEnum<ReleaseState>,
    pub kind: OpenEnum<ReleaseKind>,
    /// Who made the release.
    pub by: Option<String>,
    /// When the release began (RFC 3339).
    pub time: String,
    /// When the release ended (RFC 3339).
    pub ended: Option<String>,
    pub message: Option<String>,
    /// The commit of the repository that the source was in.
    pub commit: Option<String>,
    /// Whether the cell keeps the Compose files of the release.
    pub has_source: bool,
    /// The names of its images that no node has any more. Only in a stack's history.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gone_images: Vec<String>,
    /// The version of each job, by the job's name.
    pub versions: BTreeMap<String, u64>,
    /// The jobs that had to start or restart tasks.
    pub changed: Vec<String>,
    /// The keys that were changed outside the source, by the job's name.
    pub edited: BTreeMap<String, Vec<String>>,
    pub failure: Option<ReleaseFailure>,
    /// The release to which the stack returns or has returned.
    pub rolled_back_to: Option<u64>,
    /// What the rollback has done with each job.
    pub outcomes: BTreeMap<String, OpenEnum<Outcome>>,
    /// What the release has changed, in one line.
    pub summary: String,
    /// Sentences that describe the release, its failure and its rollback.
    pub explanation: Vec<String>,
}

/// A tag that a stack follows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TagItem {
    pub image: String,
    /// The jobs that follow it.
    pub jobs: Vec<String>,
    pub every_ms: u64,
    /// When the last check succeeded (RFC 3339).
    pub checked: Option<String>,
    /// The tag's digest, if its release has failed or was undone.
    pub held: Option<String>,
    /// Why the last check has failed, or has made no release.
    pub trouble: Option<String>,
    /// When the checks began to fail (RFC 3339).
    pub trouble_since: Option<String>,
}

/// Why a release has failed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReleaseFailure {
    /// The name of the job that has failed the release.
    pub job: String,
    /// The task whose log shows the failure, if a single task is to blame.
    pub index: Option<u32>,
    pub cause: String,
}

/// The result of stopping, starting, restarting or removing a stack.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StackChanged {
    /// One item for each job that the change applied to.
    pub jobs: Vec<Changed>,
    /// The volumes that were deleted.
    pub volumes: Vec<VolumesRemoved>,
    /// Sentences that name what was left as it is.
    pub notes: Vec<String>,
    /// The id of the operation that a stop or a removal has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<u64>,
}
