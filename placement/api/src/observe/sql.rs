//! SQL queries against the history: the calls, their responses, and the rows that nodes send to the node
//! running a statement. See docs/sql.md.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::documents::Coverage;

/// Maximum length of a statement, in bytes.
pub(crate) const MAX_SQL_BYTES: usize = 64 << 10;

/// A read-only SQL statement.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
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
