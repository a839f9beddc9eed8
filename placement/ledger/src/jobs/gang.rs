//! The attempts of a gang. Each attempt ends with one entry, which decides for all members
//! (PROTOCOL gang-attempts).

use derive_more::Display;
use model::task::{Cause, Exit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{BatchFailure, Completion, JobRecord, context::Context};

/// The backoff before the next attempt. It doubles from the minimum to the maximum.
const MIN_BACKOFF_MS: u64 = 500;
const MAX_BACKOFF_MS: u64 = 60_000;
/// The backoff starts from the minimum again if no attempt has ended for this long.
const BACKOFF_RESET_MS: u64 = 600_000;

/// The attempts of a gang that have ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GangHistory {
    pub attempts: u32,
    /// The attempts that count against `retries`.
    pub failures: u32,
    pub last: GangEnd,
    /// When the last attempt ended, in milliseconds since 1970.
    pub ended_ms: u64,
    pub backoff_ms: u64,
}

/// Why an attempt has ended. `index` is the member that caused it, and `why` quotes that member's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GangEnd {
    #[display("all {size} tasks succeeded")]
    Succeeded { size: u32 },
    /// Only this end counts against `retries`.
    #[display("task {index} failed on {node}: {why}")]
    Failed { index: u32, node: String, why: String, exit: Exit },
    /// The member was evicted, preempted or stopped, or its node could not start it.
    #[display("task {index} was interrupted on {node}: {why}")]
    Interrupted { index: u32, node: String, why: String },
    #[display("task {index} could not be placed on {node}: {why}")]
    Refused { index: u32, node: String, why: String },
    #[display("task {index} was on {node}, which is gone")]
    NodeGone { index: u32, node: String },
    #[display("task {index} was on {node}, which was shut down")]
    Shutdown { index: u32, node: String },
    #[display("task {index} was on {node} at the deadline of its drain")]
    Drained { index: u32, node: String },
    /// No node has the member, and this placer has not seen why.
    #[display("task {index} was lost")]
    Lost { index: u32 },
    #[display("a restart was requested")]
    Restarted,
    /// The job has another count, or a version that needs a restart.
    #[display("the job was changed")]
    Changed,
}

impl JobRecord {
    /// Returns the number of a gang's current attempt, counting from 0.
    pub fn gang_attempt(&self) -> u32 {
        self.gang.as_ref().map_or(0, |gang| gang.attempts)
    }

    /// Tells users why the previous attempt of a gang has ended. Returns `None` once the job has ended.
    pub fn gang_retry_text(&self) -> Option<String> {
        let gang = self.gang.as_ref().filter(|_| !self.is_ended())?;
        Some(format!("attempt {} of the gang ended because {}", gang.attempts, gang.last))
    }

    /// Returns when the backoff of a gang ends, if it lasts at `wall_ms`. A user's change ends it early, and a time in
    /// the future came from a placer with another clock.
    pub fn gang_backoff_until(&self, wall_ms: u64) -> Option<u64> {
        let gang = self.gang.as_ref().filter(|gang| self.changed_ms <= gang.ended_ms)?;
        let until_ms = gang.ended_ms.saturating_add(gang.backoff_ms);
        (gang.ended_ms..until_ms).contains(&wall_ms).then_some(until_ms)
    }

    /// Ends the current attempt of a gang. Returns false if the step is outdated.
    pub(crate) fn end_attempt(
        &mut self,
        at: &Context<'_>,
        attempt: u32,
        retries: u32,
        end: &GangEnd,
    ) -> bool {
        let was_scaled = matches!(end, GangEnd::Succeeded { size } if *size != self.count());
        if attempt != self.gang_attempt() || was_scaled {
            return false;
        }
        let mut failures = self.gang.as_ref().map_or(0, |gang| gang.failures);
        let recent = self.gang.as_ref().filter(|gang| at.ms.saturating_sub(gang.ended_ms) < BACKOFF_RESET_MS);
        let doubled_ms = recent.map_or(0, |gang| gang.backoff_ms.saturating_mul(2));
        let mut backoff_ms = doubled_ms.clamp(MIN_BACKOFF_MS, MAX_BACKOFF_MS);
        match end {
            GangEnd::Succeeded { size } => {
                let exit = Exit { code: Some(0), signal: None, cause: Cause::Exited };
                for index in 0..*size {
                    self.complete_member(index, &exit, true);
                }
                self.changed_ms = at.ms;
            }
            GangEnd::Failed { index, exit, .. } => {
                failures = failures.saturating_add(1);
                if failures > retries {
                    self.complete_member(*index, exit, false);
                    self.fail(at, &BatchFailure::Gang { last: Box::new(end.clone()) });
                }
            }
            _ => {}
        }
        // Whatever a user starts begins with all its retries.
        if self.is_finished() || matches!(end, GangEnd::Restarted | GangEnd::Changed) {
            failures = 0;
            backoff_ms = 0;
        }
        self.gang = Some(Box::new(GangHistory {
            attempts: attempt.wrapping_add(1),
            failures,
            last: end.clone(),
            ended_ms: at.ms,
            backoff_ms,
        }));
        true
    }

    /// Returns the result of the member that has made a gang fail for good.
    pub(crate) fn failed_member(&self) -> Option<&Completion> {
        let Some(BatchFailure::Gang { last }) = &self.failure else { return None };
        let GangEnd::Failed { index, .. } = &**last else { return None };
        self.finished.get(index)
    }

    fn complete_member(&mut self, index: u32, exit: &Exit, success: bool) {
        let restart_at = self.restart_at(index);
        let done = Completion { uid: self.uid, index, exit: exit.clone(), success, restart_at };
        self.complete(&done);
    }
}
