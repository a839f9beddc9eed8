//! Messages that nodes exchange about the rows that `covey report sql` reads.

use std::collections::{BTreeMap, BTreeSet};

use api::observe::series::Amounts;
use model::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::observe::history::FileId;

/// The columns that a statement needs from a table, and the conditions that the needed rows satisfy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Scan {
    pub table: String,
    pub columns: Vec<String>,
    /// Pairs of a column name and the condition on that column.
    pub conditions: Vec<(String, Condition)>,
}

/// A condition on a value. Null never matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    OneOf(Vec<String>),
    /// An inclusive range.
    Between(i64, i64),
}

/// Asks a node for the next rows of a scan. The node keeps no state, so another holder of the file can continue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PageRequest {
    pub scan: Scan,
    /// The owners whose jobs the reader may see. `None` means all owners.
    pub owners: Option<BTreeSet<String>>,
    /// Omits the events of these owners from before the given times, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hidden_before: BTreeMap<String, u64>,
    /// The history file to read, or `None` for the node's daily sums.
    pub file: Option<FileId>,
    /// The `next` cursor from the previous page.
    pub from: Option<i64>,
}

/// Some rows of a scan. `query::page` writes and reads them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Page {
    /// The distinct strings that occur in the rows.
    pub texts: Vec<String>,
    /// The values, as base64-encoded variable-length integers.
    pub cells: String,
    /// The cursor for the next page, or `None` on the last page.
    pub next: Option<i64>,
}

/// What the tasks of an owner in a band have used on one day (UTC), according to one history file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DailySum {
    pub file: FileId,
    /// The name of the file's node.
    pub node: String,
    /// The beginning of the day, in seconds since 1970.
    pub time_s: u64,
    pub owner: String,
    pub band: Band,
    /// The total running time of the tasks. When two versions of a sum differ, the one with more seconds is
    /// newer.
    pub task_seconds: u64,
    pub cpu_core_hours: Amounts,
    pub memory_gib_hours: Amounts,
}
