//! Stacks that follow a git branch.

use ledger::stacks::Following;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a stack follows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FollowingShown {
    /// Null unless the stack follows a branch.
    pub following: Option<Following>,
    /// If the stack is a preview, the name of the stack whose branch it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview_of: Option<String>,
    pub previews: Vec<PreviewItem>,
}

/// The preview of one branch.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PreviewItem {
    /// The name of the preview's stack.
    pub stack: String,
    pub branch: String,
    /// The domain at which the preview is served.
    pub host: String,
    /// What its own follower has reported.
    pub following: Option<Following>,
}

/// The result of a change of what a stack follows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FollowingChanged {
    pub owner: String,
    pub stack: String,
    /// The record after the change. Null if the stack follows nothing.
    pub following: Option<Following>,
}
