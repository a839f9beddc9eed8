//! `covey advise`.

use std::collections::BTreeMap;

use placement::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum};

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Advice {
    #[serde(flatten)]
    pub list: List<JobAdvice>,
    /// The risk that was asked for, from 0 to 1: see `calls::Advise`.
    pub risk: f64,
    /// With less history, in seconds, nothing is advised.
    pub enough_s: u64,
}

/// Limits that would fit a job.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobAdvice {
    pub job: String,
    pub owner: String,
    pub band: OpenEnum<Band>,
    /// The number of the version that it is about.
    pub version: u64,
    /// How many tasks are wanted.
    pub count: u32,
    pub advice: OpenEnum<Verdict>,
    /// For how long its tasks were measured, in seconds.
    pub measured_s: u64,
    /// How much is known, from 0 to 1.
    pub confidence: f64,
    /// How often tasks were killed at their memory limit, each counted half a day later.
    pub kills: f64,
    /// In thousandths of a core.
    pub cpu: LimitAdvice,
    /// In bytes.
    pub memory: LimitAdvice,
    /// What all its tasks together would give back, by resource; below 0: what they would need more.
    pub saved: BTreeMap<String, i64>,
}

impl JobAdvice {
    /// Whether other limits are advised.
    pub fn has_changes(&self) -> bool {
        self.cpu.set.is_some() || self.memory.set.is_some()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    NotEnoughHistory,
    Keep,
    Lower,
    Raise,
    /// One limit up, the other down.
    Change,
}

/// Of one resource, for one task.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LimitAdvice {
    pub limit: u64,
    pub advised: u64,
    /// Of CPU all but the share of time that the risk allows, of memory the most.
    pub used: u64,
    /// The risk at the present limit, from 0 to 1. None: no use is known yet.
    pub risk_now: Option<f64>,
    /// The risk at the advised limit, from 0 to 1. None: it is higher than anything that was measured.
    pub risk: Option<f64>,
    /// The advised limit as a job file has it. None: the limit stays.
    pub set: Option<String>,
}
