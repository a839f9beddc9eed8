//! SQL queries against the history: the calls, their responses, and the rows that nodes send to the node
//! running a statement. See docs/sql.md.

use std::collections::{BTreeMap, BTreeSet};

use placement::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{documents::Coverage, history::FileId, series::Amounts};

/// Maximum length of a statement, in bytes.
pub(crate) const MAX_SQL_BYTES: usize = 64 << 10;

/// A read-only SQL statement.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SqlCall {
    pub sql: String,
    /// The statement's timeout. If absent, the node's default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

/// The result of a statement.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SqlAnswer {
    /// When the statement was run (RFC 3339).
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// The column names, in statement order. Duplicate names are numbered.
    pub columns: Vec<String>,
    /// The rows, each a map from column name to value.
    pub items: Vec<BTreeMap<String, Value>>,
    /// Whether rows were omitted to stay within the response limit.
    pub truncated: bool,
}

/// A batch of exported rows. An empty batch ends the export.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExportPart {
    /// The number of rows in earlier parts.
    pub offset: u64,
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
    /// The nodes that have not responded so far.
    pub missing: Vec<String>,
}

/// The tables that can be queried, and example statements.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[serde(default)]
pub struct SqlCatalog {
    pub tables: Vec<SqlTable>,
    pub examples: Vec<SqlExample>,
}

/// A table of the history.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[serde(default)]
pub struct SqlTable {
    pub name: &'static str,
    pub about: &'static str,
    pub columns: Vec<SqlColumn>,
}

/// A column of a history table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[serde(default)]
pub struct SqlColumn {
    pub name: &'static str,
    /// `integer`, `real` or `text`.
    pub kind: &'static str,
    pub about: &'static str,
}

/// A statement that answers a common question.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[serde(default)]
pub struct SqlExample {
    pub name: &'static str,
    pub title: &'static str,
    pub sql: &'static str,
}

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
