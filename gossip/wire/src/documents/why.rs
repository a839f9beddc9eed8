//! `covey why`.

use placement::task::State;
pub use placement::why::{Fit, Fix};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum};

/// `covey why JOB`: the tasks, and the job's name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WhyJob {
    #[serde(flatten)]
    pub list: List<Why>,
    /// What keeps others from reaching the job by its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<NameProblem>")]
    pub names: Option<Vec<NameProblem>>,
    /// Of a system job: why some nodes have no task. Sentences.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    pub excluded: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NameProblem {
    /// A sentence.
    pub text: String,
    /// Names of the nodes that it concerns. None: it concerns all.
    pub nodes: Vec<String>,
    /// What mends it.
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
    /// A sentence.
    pub reason: Option<String>,
    pub obstacles: Vec<Obstacle>,
    /// Cheapest first.
    pub fixes: Vec<Fix>,
    /// The search for fixes ended early: there may be more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Obstacle {
    /// A sentence.
    pub text: String,
    /// Names of the nodes that it concerns. None: it concerns all.
    pub nodes: Vec<String>,
}
