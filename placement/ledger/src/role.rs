//! The roles of principals.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::Display;

/// The role that a token gives to its user. The certificate contains it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema, Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// A node: a machine that runs an agent.
    Node,
    /// A node that is trusted less: it gets only what its own tasks need, and never votes.
    Worker,
    /// May change its own jobs.
    User,
    /// May change everything.
    Admin,
}

impl Role {
    /// Whether a token with this role lets a machine join, rather than a person log in.
    pub(crate) fn is_for_nodes(self) -> bool {
        matches!(self, Role::Node | Role::Worker)
    }
}
