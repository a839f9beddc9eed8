//! The output of `covey why`.

use model::task::{State, symptom::SymptomKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum, task::Condition};

pub use placement::why::{Fit, Fix};

/// The output of `covey why JOB`: problems with the job's tasks and with reaching the job by name.
#[serde_with::apply(Vec => #[serde(skip_serializing_if = "Vec::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WhyJob {
    #[serde(flatten)]
    pub list: List<Why>,
    /// What keeps others from reaching the job by its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<NameProblem>")]
    pub names: Option<Vec<NameProblem>>,
    /// For a system job, sentences explaining why some nodes have no task.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    pub excluded: Option<Vec<String>>,
    /// Why tasks fail, with one item for each cause. Only present for users who may read the job.
    pub diagnoses: Vec<Diagnosis>,
    /// Why an autoscaled service has its count. Only present for users who may read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scaling: Option<super::job::ScalingStatus>,
    /// The mirrored volumes of up to 100 tasks, starting with those that need attention.
    pub mirrors: Vec<super::mirrors::TaskMirror>,
}

/// The cause of a failure, and what would help.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diagnosis {
    pub kind: OpenEnum<FailureKind>,
    /// A description of the cause.
    pub cause: String,
    /// The service, key and line in the Compose file, if the job's stack has a source that the user may read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// The tasks that fail in this way.
    pub indexes: Vec<u32>,
    /// The current condition of the first of these tasks.
    pub condition: OpenEnum<Condition>,
    /// The job version that fails.
    pub version: u64,
    pub stage: OpenEnum<FailureStage>,
    /// The task runs, but waiting longer is unlikely to make it ready.
    pub persistent: bool,
    /// Possible fixes, best first.
    pub fixes: Vec<Fix>,
}

impl Why {
    /// Removes what describes a failure, for a user who may not read the job.
    pub fn hide_failure(&mut self) {
        self.diagnosis = None;
        if !self.condition.is(Condition::Pending) {
            self.reason = None;
            self.obstacles.clear();
            self.fixes.clear();
        }
    }
}

impl Diagnosis {
    /// Whether this explains the current state of a task.
    pub fn explains(&self, index: u32) -> bool {
        !self.stage.is(FailureStage::RolledBack) && self.indexes.contains(&index)
    }
}

/// How a task fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    Crash,
    MissingProgram,
    OutOfMemory,
    FailedCheck,
    OtherPort,
    FailedPull,
    MissingSecret,
}

impl FailureKind {
    /// Classifies the symptom that a node has reported.
    pub fn of(symptom: &SymptomKind) -> FailureKind {
        match symptom {
            SymptomKind::Crash => FailureKind::Crash,
            SymptomKind::MissingProgram { .. } => FailureKind::MissingProgram,
            SymptomKind::OutOfMemory => FailureKind::OutOfMemory,
            SymptomKind::FailedCheck { .. } => FailureKind::FailedCheck,
            SymptomKind::OtherPort { .. } | SymptomKind::OnlyLocalhost => FailureKind::OtherPort,
            SymptomKind::FailedPull { .. } => FailureKind::FailedPull,
        }
    }
}

/// Whether a failing version is the task's current one, is about to replace that, or was rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailureStage {
    Current,
    Updating,
    RolledBack,
}

/// A reason why a job cannot be reached by its name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NameProblem {
    /// A description of the problem.
    pub text: String,
    /// Names of the affected nodes. Empty if all nodes are affected.
    pub nodes: Vec<String>,
    /// How to fix the problem.
    pub hint: String,
}

/// Why a task does not run, and what would help.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Why {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub state: OpenEnum<State>,
    /// The word that `covey task ls` shows for the task.
    pub condition: OpenEnum<Condition>,
    /// Why the task is in this state.
    pub reason: Option<String>,
    pub obstacles: Vec<Obstacle>,
    /// Possible fixes, cheapest first.
    pub fixes: Vec<Fix>,
    /// The search for fixes ended early: there may be more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
    /// Why the task fails. Only present in the response for a single task, for users who may read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diagnosis: Option<Diagnosis>,
    /// The task's mirrored volumes. Only present in the response for a single task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<super::mirrors::TaskMirror>,
}

/// A reason why a task cannot run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Obstacle {
    /// A description of the obstacle.
    pub text: String,
    /// The dotted key of the job that asks for what is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Where a Compose file sets that key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// Names of the affected nodes. Empty if all nodes are affected.
    pub nodes: Vec<String>,
}
