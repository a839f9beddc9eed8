//! The file of `covey snapshot save`: one JSON document with the jobs, settings and rights of the ledger. One that a command
//! saves without secrets also describes the machines, with numbers in place of their ids.
//!
//! Its last field is `sha256`, the checksum of all bytes before that field's comma.

use placement::ledger::Ledger;
use serde::{Deserialize, Serialize};

use crate::peer_request::NodeSnapshot;

/// Raised when older readers would misread a file. New optional fields leave it as it is.
///
/// Format 1 is that of covey 1.x, and must stay readable: `cli/tests/from-1.0.0` has such a file.
pub const FORMAT: u32 = 2;
/// The largest file that is written or read.
pub const MAX_SNAPSHOT_BYTES: u64 = 1 << 30;

/// What every format has. It is read first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub format: u32,
    /// The version of covey that wrote it.
    pub version: String,
}

/// The state of a cell at one time. It contains the environment variables of jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CellSnapshot {
    pub covey_snapshot: SnapshotHeader,
    /// Milliseconds since 1970.
    pub taken_ms: u64,
    /// Without tokens, logins, remembered requests, and all that is sealed to the authority.
    pub ledger: Ledger,
    /// Of the machines that answered. A restore uses neither these nor the ledger's roster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<NodeSnapshot>,
    /// None: they were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<SavedSecrets>,
    /// The secrets that the cell had, and the file has not.
    #[serde(default)]
    pub omitted_secrets: usize,
}

/// The values of secrets, sealed to a key of age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSecrets {
    pub count: usize,
    /// The private key, as a file of age with a passphrase, in base64. None: the user has it.
    pub key: Option<String>,
    /// Files of age, in base64. Each has a list of `SavedSecret` in JSON.
    pub parts: Vec<String>,
    /// One more, with the receivers of alerts as a document of `covey alert set`. None: the cell had none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receivers: Option<String>,
}

/// A secret with its value in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSecret {
    pub owner: String,
    pub name: String,
    pub value: crate::Secret,
}

impl CellSnapshot {
    /// The names of the members without a report.
    pub fn missing(&self) -> Vec<String> {
        let mut members = self.ledger.roster.clone();
        self.reports.iter().for_each(|report| drop(members.remove(&report.node.id)));
        members.values().map(|member| member.name.clone()).collect()
    }
}
