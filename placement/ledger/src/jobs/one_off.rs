//! A one-off command runs at most once (PROTOCOL at-most-once).
//!
//! A placer claims the job here before it sends the task to a node. A later placer thereby knows that the command may have run,
//! even if its node is gone.

use model::ids::{Activation, Uid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Answer, BatchFailure, JobRecord, Ledger,
    answer::{CHANGED, UNCHANGED},
    context::Context,
};

/// The placer's step for a one-off command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OneOffStep {
    /// This placer is about to send the task to a node.
    Claim(Activation),
    /// The task has left its node without a result, for this reason.
    Lose(String),
}

impl JobRecord {
    /// Whether the job is a single command that must not be repeated.
    pub fn runs_at_most_once(&self) -> bool {
        self.stored().is_one_off() && self.runs_once() && self.count() == 1 && self.document["retries"] == 0
    }
}

impl Ledger {
    pub(crate) fn step_one_off(&mut self, at: &Context<'_>, uid: Uid, step: &OneOffStep) -> Answer {
        let Some(key) = self.update_index().by_uid.get(&uid).cloned() else { return UNCHANGED };
        let Some(record) = self.job_mut(&key).filter(|record| !record.is_ended()) else { return UNCHANGED };
        match (step, record.claimed_by) {
            (OneOffStep::Claim(activation), None) => {
                record.claimed_by = Some(*activation);
                self.note_one_off_image(&key, at.ms);
            }
            (OneOffStep::Lose(why), Some(_)) => {
                record.fail(at, &BatchFailure::Interrupted { why: why.clone() })
            }
            _ => return UNCHANGED,
        }
        CHANGED
    }
}
