//! How a job gets from one version to the next: the keys `max_unavailable` and `update`. Both belong to the job, not to a
//! version.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

use super::{
    DEFAULT_WATCH_MS,
    monitoring::{Endpoint, ProxyLimits},
    quantity::format_duration,
};
use crate::util::text::thousandths;

/// A number of a job's tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    Tasks(u32),
    /// Percent of the job's count.
    Percent(u32),
}

/// The share of a job's tasks that covey may take down at once, unless the job file sets `max_unavailable`.
pub(crate) const DEFAULT_MAX_UNAVAILABLE: Share = Share::Percent(10);

impl Share {
    /// Converts the share to a number of tasks out of `count`, rounded down but at least 1.
    pub fn of(self, count: u32) -> u32 {
        let tasks = match self {
            Share::Tasks(tasks) => tasks,
            Share::Percent(percent) => (u64::from(count) * u64::from(percent) / 100) as u32,
        };
        tasks.max(1)
    }
}

/// Formats the share as `3 tasks` or `10%`.
impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Share::Tasks(1) => f.write_str("1 task"),
            Share::Tasks(tasks) => write!(f, "{tasks} tasks"),
            Share::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// A stage of an update. When the last one is complete, the remaining tasks follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// Updates tasks until this many in total have the new version.
    Tasks(Share),
    /// Updates the tasks on nodes with this label, up to `most` if it is set.
    Label { most: Option<u32>, label: String, value: String },
    /// Pauses for this many milliseconds.
    Wait(u64),
    /// Pauses until a user runs `covey job promote`.
    Approve,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stage::Tasks(share) => share.fmt(f),
            Stage::Label { most: None, label, value } => write!(f, "{label}={value}"),
            Stage::Label { most: Some(most), label, value } => write!(f, "{most} of {label}={value}"),
            Stage::Wait(ms) => f.write_str(&format_duration(*ms)),
            Stage::Approve => f.write_str("approve"),
        }
    }
}

/// The table `update` of a job file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdatePolicy {
    pub stages: Vec<Stage>,
    /// The percentages of the stages that set `traffic`, by their position in `stages`.
    pub traffic: BTreeMap<u32, u8>,
    /// How long a task of the new version must stay ready to pass, in milliseconds.
    pub watch_ms: u64,
    /// The pause after an updated task has become ready, before the next task is taken down, in milliseconds.
    pub delay_ms: u64,
    /// How often a task of the new version may fail before its index counts as failed.
    pub retries: u32,
    /// How many indexes may fail before the update is given up.
    pub failures: u32,
    /// Whether a failed update rolls back automatically. Otherwise it halts and waits for a user.
    pub rollback: bool,
    /// How long the update may go without progress, in milliseconds.
    pub deadline_ms: u64,
    /// Whether the old task keeps running until its successor is ready. If unset, it does so wherever that is
    /// safe.
    pub start_first: Option<bool>,
    pub gate: Option<Gate>,
    pub proxy_gate: Option<ProxyGate>,
}

/// Judges a new version by the requests that the proxies send to it (`update.gate` with `errors` or `latency`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProxyGate {
    pub limits: ProxyLimits,
    /// How long a limit must be exceeded, in milliseconds. Requests are counted over at least this time.
    pub for_ms: u64,
}

/// Judges a new version by a metric of its own tasks (`update.gate`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gate {
    /// Replaces the endpoint of `task.metrics`. Job files can no longer set it, but jobs from covey 2.0.0 may have one.
    #[serde(flatten)]
    pub endpoint: Option<Endpoint>,
    /// The selector, as the user wrote it. A node that runs another version of covey may fail to parse it,
    /// and then reports the error.
    pub metric: String,
    /// The selector for the denominator, if the gate watches a ratio.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
    /// The threshold, in thousandths.
    pub above: u64,
    /// Whether the threshold and the measured value are percentages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub percent: bool,
    /// How long the threshold must be exceeded before the task counts as failed, in milliseconds. The
    /// increase of a counter is measured over the same window.
    pub for_ms: u64,
}

impl Gate {
    /// Describes how a measured value, in thousandths, compares with the threshold.
    pub fn describe(&self, figure: i64) -> String {
        let unit = if self.percent { "%" } else { "" };
        let number = |value: i64| {
            format!("{}{}{unit}", if value < 0 { "-" } else { "" }, thousandths(value.unsigned_abs()))
        };
        let of = self.of.as_ref().map_or(String::new(), |of| format!(" of {of}"));
        let limit = i64::try_from(self.above).unwrap_or(i64::MAX);
        let than = if figure > limit { "above" } else { "not above" };
        format!("{} is {}{of}, {than} {}", self.metric, number(figure), number(limit))
    }
}

impl UpdatePolicy {
    /// The percentage of the domains' requests that the new version gets during a stage. A share applies until
    /// another stage sets one, and ends with the last stage.
    pub fn traffic_at(&self, stage: u32) -> Option<u8> {
        self.stages.get(stage as usize)?;
        self.traffic.range(..=stage).next_back().map(|(_, percent)| *percent)
    }

    /// Describes each stage, with the share of the traffic that it sets.
    pub fn stage_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (position, stage) in (0_u32..).zip(&self.stages) {
            names.push(match self.traffic.get(&position) {
                Some(percent) => format!("{stage} with {percent}% of the traffic"),
                None => stage.to_string(),
            });
        }
        names
    }
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        UpdatePolicy {
            stages: Vec::from([Stage::Tasks(Share::Tasks(1))]),
            traffic: BTreeMap::new(),
            watch_ms: DEFAULT_WATCH_MS,
            delay_ms: 0,
            retries: 2,
            failures: 0,
            rollback: true,
            deadline_ms: 600_000,
            start_first: None,
            gate: None,
            proxy_gate: None,
        }
    }
}
