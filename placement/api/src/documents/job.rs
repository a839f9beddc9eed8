//! The output of `covey ps` and `covey show`.

use std::collections::BTreeMap;

use ledger::{Origin, UpdateState};
use model::{
    error::Refusal,
    ids::{JobKey, Principal, Uid, base_name},
    job::{Band, Kind, scaling::Hold, stack::STACK_LABEL},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Coverage, OpenEnum, public::public, task::Task};
use crate::ReadVersion;

/// An item of `covey ps`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSummary {
    pub name: String,
    pub owner: String,
    pub uid: Option<Uid>,
    pub band: OpenEnum<Band>,
    pub priority: u32,
    pub kind: OpenEnum<Kind>,
    /// The desired number of tasks.
    pub count: u32,
    pub running: u32,
    /// The number of tasks that are ready. The short runs of a crash loop do not count.
    pub ready: u32,
    pub pending: u32,
    /// The sum of the restarts of the job's tasks.
    pub restarts: u32,
    /// The image as the job file names it. Empty for an alloc set.
    pub image: String,
    /// Where clients outside the cell reach the job: first its domains, then its published ports at the address of
    /// one node. The scheme is `https`, `http`, `tcp` or `udp`. Only users who may read the job see its domains.
    pub urls: Vec<String>,
    /// Where the other tasks of the job's owner reach the job, as `NAME:PORT`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cell_addresses: Vec<String>,
    /// The stack that the job belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// If the job's stack is a copy, the name of its original.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// Whether that copy is the preview of a branch, which has none of the original's data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_preview: bool,
    /// The release that the job's stack is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// A release of the job's stack that has failed or was rolled back, unless a later one is done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_release: Option<u64>,
    /// The number of tasks that a user has stopped individually.
    #[serde(skip_serializing_if = "model::is_default")]
    pub stopped: u32,
    /// Whether `covey run --prune` has stopped the job. Starting its stack leaves it stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pruned: bool,
    /// The job's newest version number.
    pub version: u64,
    pub state: OpenEnum<JobState>,
    /// An explanation, if the job is not running normally.
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The ports that the job has on every node, as `[ADDRESS:]PORT:TARGET[/udp]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<String>,
    /// Why the last backup of a task was refused, and what to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_problem: Option<String>,
    /// For a system job, sentences explaining why some nodes have no task.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// When the job was created (RFC 3339).
    pub created: String,
    /// When the job's newest version was committed (RFC 3339).
    pub changed: String,
}

impl JobSummary {
    /// Removes the domains and the details of failures, for a user who may not read the job. They can name secret
    /// paths, programs and registries.
    pub fn hide_private(&mut self) {
        if !matches!(self.state.known(), Some(JobState::Waiting | JobState::Blocked)) {
            self.reason = None;
        }
        if let Some(problem) = &mut self.backup_problem {
            *problem = "a backup is missing or has failed".to_owned();
        }
        // Only the URL of a published port has a second colon.
        self.urls.retain(|url| url.matches(':').count() > 1);
    }

    /// Whether a command that names the stack applies to this job. Scheduled runs are handled together with their job.
    pub fn is_member_of(&self, stack: &JobKey) -> bool {
        self.owner == stack.owner
            && self.labels.get(STACK_LABEL) == Some(&stack.name)
            && base_name(&self.name) == self.name
    }

    /// Whether the job has succeeded, failed or been stopped.
    pub fn has_ended(&self) -> bool {
        matches!(self.state.known(), Some(JobState::Succeeded | JobState::Failed | JobState::Stopped))
    }
}

/// The overall state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    Running,
    /// The service is scaled to zero, and its next connection starts a task.
    Sleeping,
    /// No task has finished starting yet.
    Starting,
    /// A task keeps failing and being restarted.
    Failing,
    /// A task is running, but a health check is failing or none of its ports is open.
    Unhealthy,
    Updating,
    Paused,
    Halted,
    /// A task cannot be placed at the moment.
    Waiting,
    /// A task cannot be placed until someone intervenes.
    Blocked,
    Succeeded,
    /// All tasks of a service with `restart = "on-failure"` have exited with 0. A restart or a change runs them again.
    Finished,
    Failed,
    Stopped,
}

impl JobState {
    /// All states, starting with the one that most needs attention.
    pub const BY_URGENCY: [JobState; 14] = [
        JobState::Failed,
        JobState::Failing,
        JobState::Blocked,
        JobState::Halted,
        JobState::Unhealthy,
        JobState::Waiting,
        JobState::Paused,
        JobState::Updating,
        JobState::Starting,
        JobState::Running,
        JobState::Sleeping,
        JobState::Stopped,
        JobState::Finished,
        JobState::Succeeded,
    ];
}

/// `covey show`: one job with its versions and tasks.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobDetails {
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub job: JobSummary,
    /// What a client sends back with a change (compare-and-set).
    pub read: Option<ReadVersion>,
    /// The job file of the newest version.
    pub document: Value,
    /// The job's versions, oldest first.
    pub versions: Vec<JobVersion>,
    pub tasks: Vec<Task>,
    pub settled: Settled,
    /// The update in progress, or else the most recent one.
    pub update: Option<JobUpdate>,
    /// What uses the disruption budget of a service. Only present while some of its tasks are down and others are up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Unavailable>,
    /// The number of tasks that are down because of preemption, by preempting job (`OWNER/NAME`).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub preempted_by: BTreeMap<String, u32>,
    /// The number of tasks that have succeeded. Only present for batch jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub succeeded: Option<usize>,
    /// The job's schedule, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<super::schedule::JobSchedule>,
    /// The summary that replaces the document and versions of a job that has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<ledger::Summary>,
    /// Why an autoscaled service has its count. Only present for users who may read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scaling: Option<ScalingStatus>,
    /// The mirrored volumes of up to 100 tasks, starting with those that need attention.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<super::mirrors::TaskMirror>,
}

/// The range and the load of an autoscaled service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScalingStatus {
    pub min: u32,
    pub max: u32,
    /// The load that each task should carry, in thousandths of a core, of the metric, or of a request per second.
    pub target_milli: u64,
    /// The load of all tasks, in the unit of the target.
    pub load_milli: Option<u64>,
    /// The count that this load needs, regardless of the range and the quota.
    pub needed: Option<u32>,
    /// What keeps the count from following the load.
    pub hold: Option<OpenEnum<Hold>>,
    /// The highest count that the owner's quota and bounds allow, if that is below `max`.
    pub quota_allows: Option<u32>,
    /// The same information as lines of text. The first line has the count, the range and the target.
    pub explanation: Vec<String>,
}

/// The part of `JobDetails` needed to wait for a job. It leaves out the tasks, of which there may be
/// thousands.
#[derive(Debug, Clone, Deserialize)]
pub struct JobSettled {
    pub settled: Settled,
    /// The tasks are only counted.
    #[serde(default)]
    pub tasks: Vec<serde::de::IgnoredAny>,
}

/// One version of a job.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobVersion {
    pub version: u64,
    /// When the version was committed (RFC 3339).
    pub time: String,
    /// Who submitted the version.
    pub by: Option<Principal>,
    /// The digest of each image, by the name in the job file.
    pub images: BTreeMap<String, String>,
    /// The job file.
    pub document: Value,
    /// The configuration that the version was rendered from (`covey job render`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// An update of a job from one version to another.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobUpdate {
    pub from: u64,
    pub to: u64,
    pub state: OpenEnum<UpdateState>,
    /// A sentence describing the update's progress.
    pub text: String,
    /// Why the update was halted or rolled back.
    pub why: Option<String>,
    /// The index of the task that had failed when the update was rolled back. `covey logs --previous
    /// JOB/INDEX` shows its output.
    pub failed: Option<u32>,
    /// The current stage, counting from 1. A number past the end of `stages` means that the remaining tasks
    /// are being updated.
    pub stage: u32,
    /// The stages, as written in the job file.
    pub stages: Vec<String>,
    /// How many tasks have been released to run the new version.
    pub released: u32,
    /// When the current wait ends, or when the update times out unless it makes progress (RFC 3339).
    pub until: Option<String>,
    pub unavailable: Unavailable,
}

/// The tasks of a job that are down for any reason.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Unavailable {
    /// How many tasks may be taken down at once.
    pub max: u32,
    pub now: u32,
    /// The first few unavailable tasks, each with its reason.
    pub by: Vec<String>,
}

/// An item of `covey job history`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HistoryItem {
    pub version: u64,
    pub state: OpenEnum<VersionState>,
    /// Who submitted the version.
    pub by: Option<Principal>,
    /// When the version was committed (RFC 3339).
    pub time: String,
    /// The node through which the version was submitted. Null if that node is unknown or has left the cell.
    pub node: Option<String>,
    /// The changes from the previous version, as a list of keys and values.
    pub changed: String,
    /// Why the version was rolled back.
    pub reason: Option<String>,
    /// Whether the version ran successfully, so that the job can be rolled back to it.
    pub passed: bool,
    /// The job file.
    pub document: Value,
}

/// The state of a version in a job's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VersionState {
    Running,
    /// An update to this version is in progress.
    Updating,
    Replaced,
    RolledBack,
}

/// Whether a job has reached the state that its newest version describes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Settled {
    pub state: OpenEnum<SettledState>,
    /// Why the job has not settled.
    pub reason: Option<String>,
}

/// Whether a job has settled or still can.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettledState {
    Yes,
    NotYet,
    /// The job will not settle without intervention.
    Never,
}

impl JobUpdate {
    /// Removes the texts that can quote a failure, for a user who may not read the job.
    pub fn hide_failure(&mut self) {
        self.text = format!("an update from v{} to v{}", self.from, self.to);
        self.why = None;
        self.unavailable.by.clear();
    }
}

impl Settled {
    /// Whether a client can stop waiting, because the job has settled or never will.
    pub fn is_decided(&self) -> bool {
        self.state.is(SettledState::Yes) || self.state.is(SettledState::Never)
    }
}

impl JobDetails {
    /// Whether a service's task has failed, and is not restarted.
    pub fn has_crashed(&self, task: &Task) -> bool {
        !self.job.kind.is(Kind::Batch)
            && task.condition.is(super::task::Condition::Failed)
            && task.exit.is_some()
    }

    /// What users may see of a job that they have no right to read. A field is hidden unless it is listed here.
    /// `public.rs` lists the fields of the nested parts.
    ///
    /// `summary` must stay hidden, because a short password could be guessed from its hash of the document.
    pub fn public_view(mut self) -> JobDetails {
        self.job.hide_private();
        self.settled.reason = None;
        self.tasks.iter_mut().for_each(Task::hide_failure);
        self.update.iter_mut().for_each(JobUpdate::hide_failure);
        for run in self.schedule.iter_mut().flat_map(|schedule| &mut schedule.runs) {
            run.reason = None;
        }
        JobDetails {
            coverage: public(self.coverage),
            job: public(self.job),
            read: public(self.read),
            tasks: public(self.tasks),
            settled: public(self.settled),
            update: public(self.update),
            preempted_by: public(self.preempted_by),
            succeeded: public(self.succeeded),
            schedule: public(self.schedule),
            ..JobDetails::default()
        }
    }

    /// Checks that `user` can change individual values in the job's document. With `again`, a job that has
    /// ended is accepted too.
    ///
    /// # Errors
    /// Fails with `conflict` if the job has ended or is a scheduled run, and with `denied` if the response
    /// does not include the document.
    pub fn check_settable(&self, name: &str, user: &str, again: bool) -> Result<(), Refusal> {
        let base = base_name(name);
        if base != name {
            let hint = format!("`covey set {base}` changes later runs, `covey stop {name}` ends this one");
            return Err(Refusal::conflict(format_args!("{name} is a run of a schedule"), &hint));
        }
        if self.summary.is_some() {
            let message = format_args!("{name} has ended, and the cell keeps only a summary of it");
            return Err(Refusal::conflict(message, "`covey run FILE` creates it again"));
        }
        if !self.document.is_object() {
            let owner = &self.job.owner;
            // Only a token for another stack is refused a job of its own owner.
            let hint = match user == owner {
                true => "an API token for a stack reaches only the jobs of that stack".to_owned(),
                false => format!("an admin can grant it: covey user grant {user} jobs:{owner}"),
            };
            let message = format_args!("you may not change the jobs of `{owner}`");
            return Err(Refusal::denied(message, &hint));
        }
        let stays_stopped = self.job.state.is(JobState::Stopped) && !self.job.kind.is(Kind::Batch);
        if self.job.has_ended() && !stays_stopped && !again {
            let hint = "with --again it is recreated with these values, and all its tasks run again";
            return Err(Refusal::conflict(format_args!("{name} has ended"), hint));
        }
        Ok(())
    }
}
