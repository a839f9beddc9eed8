//! `covey jobs` and `covey job`.

use std::collections::BTreeMap;

use placement::{
    error::ErrorCode,
    ids::{Principal, Uid},
    job::{Band, Kind},
    ledger::{Origin, Refusal, UpdateState},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Coverage, OpenEnum, task::Task};
use crate::ReadVersion;

/// An item of `covey jobs`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSummary {
    pub name: String,
    pub owner: String,
    pub uid: Option<Uid>,
    pub band: OpenEnum<Band>,
    pub priority: u32,
    pub kind: OpenEnum<Kind>,
    /// How many tasks are wanted.
    pub count: u32,
    pub running: u32,
    pub pending: u32,
    /// How many of its tasks a user has stopped by their index.
    #[serde(skip_serializing_if = "placement::is_default")]
    pub stopped: u32,
    /// The number of its newest version.
    pub version: u64,
    pub state: OpenEnum<JobState>,
    /// Why it is not simply running: a sentence.
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The ports of its tasks answer clients outside the cell.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// Of a system job: why some nodes have no task. Sentences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// RFC 3339.
    pub created: String,
    /// When its newest version was committed, RFC 3339.
    pub changed: String,
}

impl JobSummary {
    pub fn has_ended(&self) -> bool {
        matches!(self.state.known(), Some(JobState::Succeeded | JobState::Failed | JobState::Stopped))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    Running,
    Updating,
    Paused,
    Halted,
    /// A task finds no node now.
    Waiting,
    /// A task will find no node until somebody changes something.
    Blocked,
    Succeeded,
    Failed,
    Stopped,
}

/// An item of `covey stack ls`: made by the command line from the list of jobs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackSummary {
    pub name: String,
    pub owner: String,
    /// That of its job which most needs attention.
    pub state: OpenEnum<JobState>,
    /// How many tasks its jobs want, and how many run.
    pub count: u32,
    pub running: u32,
    pub jobs: Vec<String>,
}

/// `covey job`: one job with its versions and tasks.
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
    /// Oldest first.
    pub versions: Vec<JobVersion>,
    pub tasks: Vec<Task>,
    pub settled: Settled,
    /// The update that is open, or the last one.
    pub update: Option<JobUpdate>,
    /// How many of its tasks are down since they were preempted, by the preempting job (`OWNER/NAME`).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub preempted_by: BTreeMap<String, u32>,
    /// How many indexes have succeeded. Of batch jobs only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub succeeded: Option<usize>,
    /// Of a job with a schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<super::schedule::JobSchedule>,
    /// The job has ended, and this is kept instead of its document and versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<placement::ledger::Summary>,
}

/// As much of `JobDetails` as a reader needs who waits for the job: its tasks may be thousands.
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
    /// When it was committed, RFC 3339.
    pub time: String,
    /// Who submitted it.
    pub by: Option<Principal>,
    /// The digest of each image, by the name in the job file.
    pub images: BTreeMap<String, String>,
    /// The job file.
    pub document: Value,
    /// The configuration that it was rendered from (`covey render`).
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
    /// How it stands: a sentence.
    pub text: String,
    /// Why it was halted or went back.
    pub why: Option<String>,
    /// The index that had failed when it went back. `covey logs --previous JOB/INDEX` shows its output.
    pub failed: Option<u32>,
    /// The number of the present stage, from 1. Beyond `stages`: the remaining tasks follow.
    pub stage: u32,
    /// As in the job file.
    pub stages: Vec<String>,
    /// How many tasks are to have the new version.
    pub released: u32,
    /// When the wait ends, or when the update is given up if it makes no progress, RFC 3339.
    pub until: Option<String>,
    pub unavailable: Unavailable,
}

/// The tasks of a job that are down, whatever for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Unavailable {
    /// How many may be taken down at a time.
    pub max: u32,
    pub now: u32,
    /// The first of them, with the reasons.
    pub by: Vec<String>,
}

/// An item of `covey history`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HistoryItem {
    pub version: u64,
    pub state: OpenEnum<VersionState>,
    /// Who submitted it.
    pub by: Option<Principal>,
    /// When it was committed, RFC 3339.
    pub time: String,
    /// The node through which it was submitted. None: unknown, or not in the cell any more.
    pub node: Option<String>,
    /// What it changes of the version before: a list of keys with their values.
    pub changed: String,
    /// Why it was taken back.
    pub reason: Option<String>,
    /// Whether it ran as it should, so that the job can go back to it.
    pub passed: bool,
    /// The job file.
    pub document: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VersionState {
    Running,
    /// An update to it is open.
    Updating,
    Replaced,
    TakenBack,
}

/// Whether a job is as its newest version asks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Settled {
    pub state: OpenEnum<SettledState>,
    /// What is missing: a sentence.
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettledState {
    Yes,
    NotYet,
    /// It will not settle by itself.
    Never,
}

impl Settled {
    /// Whether waiting has an end: it is settled, or never will be.
    pub fn is_decided(&self) -> bool {
        self.state.is(SettledState::Yes) || self.state.is(SettledState::Never)
    }
}

impl JobDetails {
    /// What users may see of a job that they have no right to read. A field is hidden unless it is listed here.
    ///
    /// `summary` must stay hidden, because a short password could be guessed from its hash of the document.
    pub fn public_view(self) -> JobDetails {
        JobDetails {
            coverage: self.coverage,
            job: self.job,
            read: self.read,
            tasks: self.tasks,
            settled: self.settled,
            update: self.update,
            preempted_by: self.preempted_by,
            succeeded: self.succeeded,
            schedule: self.schedule,
            ..JobDetails::default()
        }
    }

    /// Checks that `user` can change single values of the document. `again`: also if the job has ended.
    ///
    /// # Errors
    /// `conflict`: it has ended, or is a scheduled run. `denied`: the answer lacks the document.
    pub fn check_settable(&self, name: &str, user: &str, again: bool) -> Result<(), Refusal> {
        let base = placement::ids::base_name(name);
        if base != name {
            let hint = format!("`covey set {base}` changes later runs, `covey stop {name}` ends this one");
            return Err(Refusal::new(
                ErrorCode::Conflict,
                format_args!("{name} is a run of a schedule"),
                Some(&hint),
            ));
        }
        if self.summary.is_some() {
            let message = format_args!("{name} has ended, and the cell keeps only a summary of it");
            return Err(Refusal::new(
                ErrorCode::Conflict,
                message,
                Some("`covey run FILE` creates it again"),
            ));
        }
        if !self.document.is_object() {
            let owner = &self.job.owner;
            let hint = format!("an admin can grant it: covey grant {user} jobs:{owner}");
            let message = format_args!("you may not change the jobs of `{owner}`");
            return Err(Refusal::new(ErrorCode::Denied, message, Some(&hint)));
        }
        if self.job.has_ended() && !again {
            let hint = "with --again it is created anew with these values, and all its tasks run again";
            return Err(Refusal::new(ErrorCode::Conflict, format_args!("{name} has ended"), Some(hint)));
        }
        Ok(())
    }
}
