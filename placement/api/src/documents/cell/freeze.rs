//! The output of `covey cell freeze` and `covey cell thaw`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The freeze of a cell. Times are RFC 3339.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Frozen {
    pub since: String,
    /// When the freeze ends. Null if it lasts until `covey cell thaw`.
    pub until: Option<String>,
    /// The user who froze the cell.
    pub by: Option<String>,
}

/// The response to `covey cell freeze` and `covey cell thaw`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FreezeChanged {
    /// The current freeze. Null if the cell is not frozen.
    pub frozen: Option<Box<Frozen>>,
    pub changed: bool,
}
