//! `covey replay`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A part of a node's record of decisions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecordPart {
    /// The number of bytes before it.
    pub offset: u64,
    pub base64: String,
}

/// The result of a replay. Times are RFC 3339.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Replayed {
    /// How many decisions were planned again, and how many of them came out differently.
    pub decisions: u64,
    pub differences: u64,
    /// Decisions in this time that their placer could not record.
    pub unrecorded: u64,
    /// The times of the first and the last decision.
    pub from: Option<String>,
    pub to: Option<String>,
    /// The nodes that made them, each as `NAME (covey VERSION)`.
    pub placers: Vec<String>,
    /// The earliest one.
    pub first_difference: Option<Difference>,
    /// The recorded orders for the job or task that was named, oldest first. At most the newest 1,000.
    pub orders: Vec<ShownOrder>,
    /// Why the rest of the file could not be read.
    pub damage: Option<String>,
}

/// A decision that came out differently. Each list has at most 20 orders.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Difference {
    pub time: String,
    pub placer: String,
    /// The orders that only the record has, and those that only the replay has. If just their sequence differs: the first two that do.
    pub recorded: Vec<ShownOrder>,
    pub replayed: Vec<ShownOrder>,
}

/// One thing that a placer has decided.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ShownOrder {
    pub time: String,
    pub placer: String,
    /// `start`, `stop`, `restart`, `update`, `step` and others: see docs/replay.md.
    pub kind: String,
    /// The job's uid, if its name is not known.
    pub job: String,
    pub owner: String,
    pub index: Option<u32>,
    pub node: Option<String>,
    /// The reason, or what the order contains.
    pub text: String,
    /// All fields of the order, as they are compared.
    pub detail: serde_json::Value,
}
