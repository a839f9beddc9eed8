//! The results of changing jobs with `covey run`, `stop`, `restart` and `scale`.

use model::ids::Uid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of submitting a job with `covey run`.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Submitted {
    pub name: String,
    pub owner: String,
    pub uid: Option<Uid>,
    /// The job's current version number.
    pub version: u64,
    /// The previous version. Null if the job is new.
    pub was: Option<u64>,
    pub changed: bool,
    /// The published ports that the cell has chosen for the job, as `[ADDRESS:]PORT:TARGET[/udp]`.
    pub chosen_ports: Vec<String>,
    /// What the user should know about the submission, such as volumes that covey has added.
    pub notes: Vec<String>,
    /// The release that the submission has begun, or else the one that is still running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseName>,
}

/// Names a release. Its stack has the same owner as the jobs that were changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReleaseName {
    pub stack: String,
    pub number: u64,
}

/// The result of submitting several jobs, as in `covey run FILE FILE`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SubmittedAll {
    pub jobs: Vec<Submitted>,
    /// Names of jobs that this configuration defined in an earlier run but no longer defines.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
    /// What the user should know about the submission, such as volumes that covey has added.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The release that the submission has begun, or else the one that is still running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseName>,
}

impl SubmittedAll {
    /// Returns the result of the only job, with the notes and the release of the submission.
    pub fn into_only_job(self) -> Submitted {
        Submitted {
            notes: self.notes,
            release: self.release,
            ..self.jobs.into_iter().next().unwrap_or_default()
        }
    }
}

/// The output of `covey stop`, `restart` and `scale`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Changed {
    pub name: String,
    pub owner: String,
    /// The job's current version number.
    pub version: Option<u64>,
    /// The job has a schedule.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
    /// The job has volumes, and they are kept. Only for `stop` and `rm`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_volumes: bool,
    /// Whether `covey scale` has pinned the count of an autoscaled service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// False if the job was already in the requested state.
    pub changed: bool,
    /// The release that the change has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseName>,
}

/// The result of starting several jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StartedAll {
    /// One item for each job, in the order of the request. The dependencies that were started follow.
    pub items: Vec<Changed>,
}

/// The output of `covey stop --here`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StoppedHere {
    pub name: String,
    pub owner: String,
    pub node: String,
    /// The tasks whose copies have ended.
    pub indexes: Vec<u32>,
}
