//! The file format of `covey cell snapshot save`: one JSON document with the ledger's jobs, settings and rights. A
//! snapshot that a command saves without secrets also describes the machines, with their ids replaced by
//! numbers.
//!
//! The last field is `sha256`, the checksum of all bytes before the comma that precedes it.

use ledger::Ledger;
use serde::{Deserialize, Serialize};

use crate::peer_request::NodeSnapshot;

/// The format version. Increase it when older readers would misread a file, but not for new optional fields.
pub const FORMAT: u32 = 2;
/// The largest file that is written or read.
pub const MAX_SNAPSHOT_BYTES: u64 = 1 << 30;

/// The header that all format versions share. It is read first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub format: u32,
    /// The version of covey that wrote the file.
    pub version: String,
}

/// The state of a cell at one time. It contains the environment variables of jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CellSnapshot {
    pub covey_snapshot: SnapshotHeader,
    /// When the snapshot was taken, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The ledger, without tokens, logins, remembered requests or anything sealed to the authority.
    pub ledger: Ledger,
    /// Reports from the machines that responded. A restore ignores both these and the ledger's roster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<NodeSnapshot>,
    /// The secrets, unless they were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<SavedSecrets>,
    /// The number of the cell's secrets that are not in the file.
    #[serde(default)]
    pub omitted_secrets: usize,
}

/// Secret values, encrypted to an age key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSecrets {
    pub count: usize,
    /// The private key as a passphrase-protected age file in base64, or `None` if the user holds the key.
    pub key: Option<String>,
    /// Base64-encoded age files, each containing a JSON list of `SavedSecret`.
    pub parts: Vec<String>,
    /// A base64-encoded age file with the alert receivers, in the format of `covey cell alert set`. `None` if the
    /// cell had no receivers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receivers: Option<String>,
}

/// A secret with its value in base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSecret {
    pub owner: String,
    pub name: String,
    pub value: api::Secret,
}

impl CellSnapshot {
    /// The names of the members without a report.
    pub fn missing(&self) -> Vec<String> {
        let mut members = self.ledger.roster.clone();
        self.reports.iter().for_each(|report| drop(members.remove(&report.node.id)));
        members.values().map(|member| member.name.clone()).collect()
    }
}
