//! SQL over the history: the calls and their answers, and the rows that nodes send to the node that runs a statement. See
//! docs/sql.md.

use std::collections::{BTreeMap, BTreeSet};

use placement::job::Band;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{documents::Coverage, history::FileId, series::Amounts};

/// The longest statement, in bytes.
pub(crate) const MAX_SQL_BYTES: usize = 64 << 10;

/// A statement that only reads.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SqlCall {
    pub sql: String,
    /// After this time it is ended. None: the node's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

/// The result of a statement.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SqlAnswer {
    /// RFC 3339.
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    /// In the order of the statement. A name that occurs again gets a number.
    pub columns: Vec<String>,
    /// The rows, with their values by the names of the columns.
    pub items: Vec<BTreeMap<String, Value>>,
    /// There are more rows than an answer may have.
    pub truncated: bool,
}

/// Some rows of an export. The last part has none.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExportPart {
    /// The number of rows in earlier parts.
    pub offset: u64,
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
    /// The nodes that have not answered so far.
    pub missing: Vec<String>,
}

/// What can be asked.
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

/// A column of such a table.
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

/// The columns that a statement needs of a table, and conditions that all needed rows fulfil.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Scan {
    pub table: String,
    pub columns: Vec<String>,
    /// With the names of their columns.
    pub conditions: Vec<(String, Condition)>,
}

/// A condition on a value. Null fulfils none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    OneOf(Vec<String>),
    /// Both ends are included.
    Between(i64, i64),
}

/// Asks a node for the next rows of a scan. The node keeps no state, so another holder of the file can continue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PageRequest {
    pub scan: Scan,
    /// Those whose jobs the reader may see. None: all.
    pub owners: Option<BTreeSet<String>>,
    /// None: the node's daily sums.
    pub file: Option<FileId>,
    /// `next` of the previous page.
    pub from: Option<i64>,
}

/// Some rows of a scan. `query::page` writes and reads them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Page {
    /// All different texts of the rows.
    pub texts: Vec<String>,
    /// The values, as numbers of variable length, in base64.
    pub cells: String,
    /// Where the next page begins. None: this is the last.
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
    /// Of two versions of a sum, the one with more seconds is the newer.
    pub task_seconds: u64,
    pub cpu_core_hours: Amounts,
    pub memory_gib_hours: Amounts,
}
