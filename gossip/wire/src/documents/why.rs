//! `covey why`.

use placement::{job::Band, resources::Resources, task::State};
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum};

/// `covey why JOB`: the tasks, and the job's name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WhyJob {
    #[serde(flatten)]
    pub list: List<Why>,
    /// What keeps others from reaching the job by its name.
    pub names: Vec<NameProblem>,
    /// Of a system job: why some nodes have no task. Sentences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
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
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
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

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Obstacle {
    /// A sentence.
    pub text: String,
    /// Names of the nodes that it concerns. None: it concerns all.
    pub nodes: Vec<String>,
}

/// A change that would make the task run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fix {
    pub command: String,
    /// What the command does, and what it costs.
    pub text: String,
    /// To sort by; no unit.
    pub cost: u32,
}

/// An item of `covey why --fit`: limits that one more task without constraints can have, all at once.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fit {
    pub band: OpenEnum<Band>,
    /// The default of the band.
    pub priority: u32,
    pub limit: Resources,
    /// A node that has this much.
    pub node: String,
    /// Tasks of lower priority would end for it.
    pub evicts: bool,
}
