//! Changes of jobs: `covey run`, `stop`, `restart` and `scale`.

use placement::ids::Uid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `covey run`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Submitted {
    pub name: String,
    pub owner: String,
    pub uid: Option<Uid>,
    /// The number of the version that counts now.
    pub version: u64,
    /// The version before. None: the job was created.
    pub was: Option<u64>,
    pub changed: bool,
    /// What the user should know about the submission, such as volumes that covey has added.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// `covey run FILE FILE`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SubmittedAll {
    pub jobs: Vec<Submitted>,
    /// Names of jobs of an earlier run of the same configuration, which does not describe them any more.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
    /// What the user should know about the submission, such as volumes that covey has added.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// `covey stop`, `restart` and `scale`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Changed {
    pub name: String,
    pub owner: String,
    /// The number of the version that counts now.
    pub version: Option<u64>,
    /// The job has a schedule.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
    /// The job has volumes, and they are kept. Only for `stop` and `rm`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_volumes: bool,
    /// False: it was so before.
    pub changed: bool,
}

/// `covey stop --here`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StoppedHere {
    pub name: String,
    pub owner: String,
    pub node: String,
    /// The tasks whose copies have ended.
    pub indexes: Vec<u32>,
}
