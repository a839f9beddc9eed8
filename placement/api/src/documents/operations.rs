//! Stops, removals and restores, which the cell finishes without their client.

use ledger::operations::OperationState;
use model::error::{ErrorCode, Refusal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    List, OpenEnum,
    backups::VolumesCopied,
    volumes::{Volumes, VolumesRemoved},
};

/// An operation, and how far it has come.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OperationItem {
    pub id: u64,
    pub owner: String,
    /// Set if the operation covers a whole stack.
    pub stack: Option<String>,
    /// The names of the jobs that it covers.
    pub jobs: Vec<String>,
    pub kind: OpenEnum<OperationKind>,
    pub state: OpenEnum<OperationState>,
    /// When it began (RFC 3339).
    pub time: String,
    /// Who does what, as in `ann is stopping ann/shop`.
    pub headline: String,
    /// What an open operation is doing now.
    pub progress: String,
    /// Whether it has yet to stop some of its jobs.
    pub has_stages_left: bool,
    /// Why it has failed or was replaced. If it is open, why it is stuck.
    pub trouble: Option<String>,
    /// What to do about an open operation.
    pub hint: String,
    /// The volumes that it has deleted so far.
    pub deleted: Vec<VolumesRemoved>,
    /// The volumes that it has restored so far.
    pub restored: Vec<VolumesCopied>,
    /// What the user should know about the result.
    pub notes: Vec<String>,
}

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    Stop,
    Remove,
    Restore,
}

impl OperationItem {
    pub fn is_open(&self) -> bool {
        self.state.known().is_some_and(|state| state.is_open())
    }

    /// Returns whether the operation is done.
    ///
    /// # Errors
    /// Fails if it has ended in another way, or is stuck.
    pub fn is_done(&self) -> Result<bool, Refusal> {
        let Some(why) = &self.trouble else { return Ok(self.state.is(OperationState::Done)) };
        Err(match self.state.known() {
            Some(OperationState::Failed) => Refusal::failed(format!("{why}; no data was changed")),
            Some(OperationState::Replaced) => {
                Refusal::new(ErrorCode::Conflict, format!("another command has taken over: {why}"), None)
            }
            _ => Refusal::failed(&self.progress).with_hint(&self.hint),
        })
    }
}

/// What a removal with volumes would delete.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RemovalPlan {
    #[serde(flatten)]
    pub list: List<Volumes>,
    /// Sentences that name what stays.
    pub notes: Vec<String>,
}
