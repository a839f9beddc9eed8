//! The JSON documents that nodes return and that `covey … --json` prints.
//!
//! Fields may be added but never changed, because clients talk to agents of other versions. Readers ignore
//! unknown fields, use defaults for missing fields, and keep unknown enum values as text (`OpenEnum`).

pub mod advice;
pub mod attach;
pub mod backups;
pub mod cell;
pub mod change;
pub mod copies;
pub mod diff;
pub mod doctor;
pub mod domains;
pub mod endpoint;
pub mod following;
pub mod images;
pub mod job;
pub mod mirrors;
pub mod node;
pub mod operations;
mod public;
pub mod schedule;
pub mod secrets;
pub mod sign_in;
pub mod sources;
pub mod stack;
pub mod task;
pub mod usage;
pub mod volumes;
pub mod whatif;
pub mod why;

pub use model::util::open_enum::OpenEnum;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::cell::freeze;

/// A list, as `covey ps --json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct List<T> {
    /// When the list was assembled (RFC 3339).
    #[serde(default)]
    pub as_of: String,
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(default = "Vec::<T>::new")]
    pub items: Vec<T>,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        List { as_of: String::new(), coverage: Coverage::default(), items: Vec::new() }
    }
}

/// A single item instead of a list, as `covey show --json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Single{T}")]
pub struct Single<T> {
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub document: T,
}

/// How much of the cell a response covers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Coverage {
    /// Whether the nodes responded individually because no placer was reachable.
    pub stale: bool,
    /// Names of the nodes that did not respond.
    pub missing: Vec<String>,
    /// Whether the responding node was removed from its cell and therefore only knows about itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Present while the cell is frozen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub frozen: Option<Box<freeze::Frozen>>,
}

impl Coverage {
    /// Creates the coverage for a query that does not involve the placer, and to which the `missing` nodes
    /// did not respond.
    pub fn without(missing: Vec<String>) -> Coverage {
        Coverage { missing, ..Coverage::default() }
    }
}

#[cfg(test)]
mod tests;
