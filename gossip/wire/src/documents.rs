//! The documents that nodes answer with (JSON): what `covey … --json` prints.
//!
//! Fields may be added, never changed. Readers meet agents of other versions. So a field that is not known is ignored, one that
//! is absent has its default, and a word that is not known is kept as text (`OpenEnum`).

pub mod advice;
pub mod attach;
pub mod backup;
pub mod cell;
pub mod change;
pub mod diff;
pub mod doctor;
pub mod endpoint;
pub mod freeze;
pub mod image;
pub mod job;
pub mod node;
pub mod recovery;
pub mod rotation;
pub mod schedule;
pub mod secret;
pub mod task;
pub mod tolerance;
pub mod upgrade;
pub mod usage;
pub mod volume;
pub mod whatif;
pub mod why;

pub use placement::open_enum::OpenEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A list, as `covey jobs --json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct List<T> {
    /// When it was put together, RFC 3339.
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

/// One document of what could be a list, as `covey task --json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Single{T}")]
pub struct Single<T> {
    #[serde(flatten)]
    pub coverage: Coverage,
    #[serde(flatten)]
    pub document: T,
}

/// How much of the cell an answer covers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Coverage {
    /// No placer could be asked: the nodes answered by themselves.
    pub stale: bool,
    /// Names of the nodes that could not answer.
    pub missing: Vec<String>,
    /// The node that answers was removed from its cell: it knows only itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Present while the cell is frozen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub frozen: Option<Box<freeze::Frozen>>,
}

impl Coverage {
    /// Of a question that no placer is asked, and that `missing` nodes did not answer.
    pub fn without(missing: Vec<String>) -> Coverage {
        Coverage { missing, ..Coverage::default() }
    }
}

#[cfg(test)]
mod tests;
