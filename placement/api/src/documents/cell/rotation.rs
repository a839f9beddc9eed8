//! The output of `covey cell rotate`.

use ledger::RotationStage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::OpenEnum;

/// The newest rotation of the cell's authority. Times are RFC 3339.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Rotation {
    /// An id that increases with each rotation, or 0 if there has been none.
    pub id: u64,
    pub stage: Option<OpenEnum<RotationStage>>,
    /// The admin who started the rotation.
    pub by: Option<String>,
    pub started: Option<String>,
    /// During the `switch` stage, the old authority is accepted at least until this time.
    pub grace_ends: Option<String>,
    pub ended: Option<String>,
    /// The fingerprint of the new authority.
    pub authority: Option<String>,
    /// The number of members.
    pub nodes: usize,
    /// Names of the nodes that have not completed this stage.
    pub waiting: Vec<String>,
    /// Names of the nodes that have missed this or an earlier rotation, and need a new token.
    pub missed: Vec<String>,
    /// How many values are still sealed to the old authority.
    pub sealed_to_old: usize,
}
