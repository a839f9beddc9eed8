//! The audit log: who has changed what, and who was denied.

use std::str::FromStr;

use model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::OpenEnum;

/// Maximum number of entries in one response.
pub const MAX_ENTRIES: u32 = 4_000;

/// Where the audit log is streamed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditSink {
    Stdout,
    Syslog,
}

impl FromStr for AuditSink {
    type Err = String;

    fn from_str(text: &str) -> Result<AuditSink, String> {
        match text {
            "stdout" => Ok(AuditSink::Stdout),
            "syslog" => Ok(AuditSink::Syslog),
            _ => Err(format!("the audit log can be sent to stdout or syslog, not to `{text}`")),
        }
    }
}

/// An item of `covey report audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// When the request was made (RFC 3339), by the clock of `node`. For a repeated request, this is the
    /// latest occurrence.
    pub time: String,
    /// The user, the task (`OWNER/JOB/INDEX`), or the node that joined. Empty for a client without a valid
    /// token.
    pub user: String,
    /// The id of the user's login or of the task's run. Absent for root on the node, and when there is no
    /// user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<String>,
    /// The node that received the request and wrote the entry.
    pub node: String,
    pub node_id: NodeId,
    /// The verb as written on the command line, such as `stop` or `quota set`.
    pub verb: String,
    /// The request's arguments, without documents, environment variables or passwords. Long arguments are
    /// truncated.
    pub arguments: String,
    pub outcome: OpenEnum<Outcome>,
    /// The error message, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// How many times the request was made.
    pub count: u64,
    /// Identifies the entry on its node. A later entry with the same id has a higher count and replaces this
    /// one.
    pub id: u64,
    /// A sequence number that increases with each entry the node writes.
    pub seq: u64,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AuditOutcome")]
pub enum Outcome {
    Done,
    /// The request was allowed, and was recorded before it started. Used for `exec`, `cp`, `port-forward` and
    /// `leave`.
    Allowed,
    /// A right is missing, or the login or token is not valid.
    Denied,
    /// The request failed for a reason other than access control, such as a quota.
    Refused,
    /// The client disconnected or no placer responded. The change may still have been applied.
    Unknown,
}

/// Selects entries of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditFilter {
    pub user: Option<String>,
    /// Start of the time range, in milliseconds since the Unix epoch. Both ends of the range are inclusive.
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
    /// How many of the newest entries to return, up to [`MAX_ENTRIES`].
    pub limit: u32,
}
