//! `covey freeze` and `covey thaw`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The freeze of a cell. Times are RFC 3339.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Frozen {
    pub since: String,
    /// None: until `covey thaw`.
    pub until: Option<String>,
    /// The user who began it.
    pub by: Option<String>,
}

/// The answer to both commands.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FreezeChanged {
    /// None: the cell is not frozen now.
    pub frozen: Option<Box<Frozen>>,
    pub changed: bool,
}
