//! How much of the ledger the jobs of one owner occupy.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The bytes charged for a job or version, excluding its document. This and `INDEX_BYTES`, the charge for the
/// state of one index, are constants so that all voters agree, whichever fields they know.
pub(crate) const RECORD_BYTES: u64 = 512;

/// How much of the ledger an owner has, or may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Share {
    /// Jobs that have not ended.
    pub jobs: u64,
    /// The total task count of the jobs that have not ended.
    pub tasks: u64,
    /// The size of the job documents, across all versions. An ended job is charged only for its summary,
    /// because it shrinks to that when space is needed.
    pub ledger_bytes: u64,
}

impl Share {
    /// The bounds that apply unless an admin sets others.
    pub const DEFAULT_BOUNDS: Share = Share { jobs: 1_000, tasks: 200_000, ledger_bytes: 64 << 20 };
}
