//! The output of `covey report advise`.

use std::collections::BTreeMap;

use model::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum};

/// Suggested limits for a set of jobs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Advice {
    #[serde(flatten)]
    pub list: List<JobAdvice>,
    /// The risk that was asked for, from 0 to 1: see `calls::Advise`.
    pub risk: f64,
    /// The minimum usage history needed for a suggestion, in seconds.
    pub enough_s: u64,
}

/// Limits that would fit a job.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobAdvice {
    pub job: String,
    pub owner: String,
    pub band: OpenEnum<Band>,
    /// The job version that the advice applies to.
    pub version: u64,
    /// The desired number of tasks.
    pub count: u32,
    pub advice: OpenEnum<Verdict>,
    /// How long the job's tasks were measured, in seconds.
    pub measured_s: u64,
    /// Confidence in the advice, from 0 to 1.
    pub confidence: f64,
    /// How often tasks were killed at their memory limit. The count decays with a half-life of one day.
    pub kills: f64,
    /// Advice for the CPU limit, in thousandths of a core.
    pub cpu: LimitAdvice,
    /// Advice for the memory limit, in bytes.
    pub memory: LimitAdvice,
    /// The total savings across the job's tasks, by resource. A negative value means that they need more.
    pub saved: BTreeMap<String, i64>,
}

impl JobAdvice {
    /// Whether the advice changes any limit.
    pub fn has_changes(&self) -> bool {
        self.cpu.set.is_some() || self.memory.set.is_some()
    }
}

/// The overall recommendation for a job's limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    NotEnoughHistory,
    Keep,
    Lower,
    Raise,
    /// Raise one limit and lower the other.
    Change,
    /// CPU and memory are both automatic, so there is nothing to advise.
    Automatic,
}

/// The advice for one resource, per task.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitAdvice {
    /// Whether the resource is automatic. It then gets no advice, and `limit` is its `max`, or 0.
    pub automatic: bool,
    pub limit: u64,
    pub advised: u64,
    /// The measured usage. For CPU, this is the percentile that corresponds to the risk. For memory, it is
    /// the peak.
    pub used: u64,
    /// The risk at the current limit, from 0 to 1. Null if no usage has been measured yet.
    pub risk_now: Option<f64>,
    /// The risk at the advised limit, from 0 to 1. Null if that limit is above all measurements.
    pub risk: Option<f64>,
    /// The advised limit in job file syntax. Null if the limit should stay as it is.
    pub set: Option<String>,
}
