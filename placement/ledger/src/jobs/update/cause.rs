//! Why an update was halted or rolled back. The ledger stores the cause, and the node that shows it chooses the words.

use std::fmt;

use crate::level::LEVEL_2_2;
use model::{
    job::quantity::format_duration,
    task::symptom::{Symptom, SymptomKind},
    util::text::truncate,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Update;

/// The longest text of a cause, and the longest quote that a stored cause contains.
const MAX_REASON_BYTES: usize = 400;
/// Notes about secrets are no longer appended to a rollback's reason once it is this long.
const MAX_NOTED_REASON_BYTES: usize = 600;

/// Why an update was halted or rolled back. `name` is the name of the job, and `by` is the user who gave the command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateCause {
    /// A task of the new version failed. `why` quotes the report of its node.
    TaskFailed {
        name: String,
        index: u32,
        times: u32,
        why: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        symptom: Option<Box<Symptom>>,
    },
    /// These nodes were lost while they ran the new version for the first time.
    NodesLost { nodes: Vec<String> },
    /// The update made no progress within its deadline.
    NoProgress { deadline_ms: u64, task: Option<StuckTask> },
    /// The label of a stage matches the node of no task. `number` counts from 1.
    EmptyStage { name: String, stage: String, number: u32 },
    /// A job that was submitted together with this job was rolled back.
    OtherJob { job: String },
    /// A user submitted the old version during the update.
    Resubmitted { by: String },
    /// A user aborted the update.
    Aborted { by: String },
    /// A user rolled the job back. The update itself names the versions.
    RolledBack { by: String },
    /// A user replaced this version with the earlier version `number`.
    RolledBackTo { by: String, number: u64 },
    /// The new version exceeded a limit on the proxy's metrics. `why` quotes the measurement.
    ProxyGateFailed { why: String },
    /// A job that a release has changed without an update cannot become ready. `why` quotes the status of its rollout.
    NotReady { name: String, why: String },
}

/// The task for which an update was waiting when its deadline passed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, derive_more::Display)]
#[display("{name}/{index}: {}", reason.as_deref().unwrap_or("it is not ready"))]
pub struct StuckTask {
    /// The name of its job.
    pub name: String,
    pub index: u32,
    /// Quotes the planner's obstacle or the report of the task's node, if there was one.
    pub reason: Option<String>,
    /// The failure that `reason` describes, if it is of a known kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<Box<Symptom>>,
}

impl UpdateCause {
    /// Returns the cause as a sentence of limited length.
    pub fn text(&self) -> String {
        truncate(self.to_string(), MAX_REASON_BYTES)
    }

    /// Leaves out how a check has failed below the level of 2.2, as the voters of 2.1 do.
    pub(super) fn at_level(&self, level: u32) -> UpdateCause {
        let mut cause = self.clone();
        if let Self::TaskFailed { symptom: Some(symptom), .. }
        | Self::NoProgress { task: Some(StuckTask { symptom: Some(symptom), .. }), .. } = &mut cause
            && let SymptomKind::FailedCheck { how, .. } = &mut symptom.kind
            && level < LEVEL_2_2
        {
            *how = None;
        }
        cause
    }

    /// Returns a copy for the ledger's state, in which long quotes are truncated.
    pub(crate) fn bounded(&self) -> UpdateCause {
        let mut cause = self.clone();
        if let Self::TaskFailed { why: quote, .. }
        | Self::NoProgress { task: Some(StuckTask { reason: Some(quote), .. }), .. }
        | Self::NotReady { why: quote, .. }
        | Self::ProxyGateFailed { why: quote } = &mut cause
        {
            *quote = truncate(std::mem::take(quote), MAX_REASON_BYTES);
        }
        if let Self::TaskFailed { symptom: Some(symptom), .. }
        | Self::NoProgress { task: Some(StuckTask { symptom: Some(symptom), .. }), .. } = &mut cause
        {
            symptom.truncate(MAX_REASON_BYTES);
        }
        cause
    }
}

impl fmt::Display for UpdateCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TaskFailed { name, index, times: 0 | 1, why, .. } => {
                write!(f, "{name}/{} failed: {why}", index)
            }
            Self::TaskFailed { name, index, times, why, .. } => {
                write!(f, "{name}/{} failed {times} times: {why}", index)
            }
            Self::ProxyGateFailed { why } => write!(f, "the gate failed: {why}"),
            Self::NotReady { name, why } => write!(f, "{name}: {why}"),
            Self::NodesLost { nodes } => {
                let names = nodes.join(", ");
                write!(f, "nodes were lost soon after the new version had started on them: {names}")
            }
            Self::NoProgress { deadline_ms, task } => {
                let for_ms = format_duration(*deadline_ms);
                let why = task.as_ref().map_or(String::new(), |task| format!(": {task}"));
                write!(f, "no progress for {for_ms}{why}")
            }
            Self::EmptyStage { name, stage, number } => write!(
                f,
                "no task of {name} runs on a node with {stage}: stage {} would update no task. \"covey job promote {name}\" skips it",
                number
            ),
            Self::OtherJob { job } => write!(f, "{job}, which was submitted with it, was rolled back"),
            Self::Resubmitted { by } => write!(f, "{by} submitted the old version again"),
            Self::Aborted { by } => write!(f, "{by} aborted the update"),
            Self::RolledBack { by } => write!(f, "{by} requested a rollback"),
            Self::RolledBackTo { by, number } => write!(f, "{by} rolled back to version {}", number),
        }
    }
}

impl Update {
    /// Explains why the update was halted or rolled back, and which secrets the rollback has restored.
    pub fn reason_text(&self) -> Option<String> {
        let mut text = self.reason.as_ref()?.text();
        for secret in &self.restored_secrets {
            if text.len() < MAX_NOTED_REASON_BYTES {
                text += &format!("; the secret {} has its earlier value again", secret);
            }
        }
        Some(text)
    }

    pub(super) fn set_reason(&mut self, cause: Option<&UpdateCause>) {
        self.reason = cause.map(UpdateCause::bounded);
        self.restored_secrets.clear();
    }
}
