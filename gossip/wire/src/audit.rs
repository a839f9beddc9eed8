//! The audit log: who has changed what, and who was denied.

use std::collections::BTreeMap;

use placement::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::OpenEnum;

/// Most entries in one answer.
pub const MAX_ENTRIES: u32 = 4_000;

/// For each node the `seq` of the last of its entries.
pub type Positions = BTreeMap<NodeId, u64>;

/// An item of `covey audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// RFC 3339, by the clock of `node`. Of a repeated request: the last time.
    pub time: String,
    /// The user, the task (`OWNER/JOB/INDEX`), or the node that joined. Empty: a client without a valid token.
    pub user: String,
    /// The id of the user's login, or the task's run. None: root on the node, or no user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
    /// The node that was asked, and wrote the entry.
    pub node: String,
    pub node_id: NodeId,
    /// As on the command line: `stop`, `quota set`.
    pub verb: String,
    /// Without documents, variables and passwords. Long ones are truncated.
    pub arguments: String,
    pub outcome: OpenEnum<Outcome>,
    /// The error.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// How often it happened.
    pub count: u64,
    /// Names the entry among those of its node. A later one with this id has a higher count, and replaces it.
    pub id: u64,
    /// Grows with each entry that the node writes.
    pub seq: u64,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AuditOutcome")]
pub enum Outcome {
    Done,
    /// It was allowed, and is recorded before it begins: `exec`, `cp`, `port-forward`, `leave`.
    Allowed,
    /// A right is missing, or the login or token is not valid.
    Denied,
    /// It has failed for another reason, such as a quota.
    Refused,
    /// The client went away, or no placer answered. The change may have been made.
    Unknown,
}

/// Which entries are wanted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditFilter {
    pub user: Option<String>,
    /// Milliseconds since 1970, both inclusive.
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
    /// Only so many of the newest, and at most [`MAX_ENTRIES`].
    pub limit: u32,
}
