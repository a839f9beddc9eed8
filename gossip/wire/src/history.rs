//! The history between nodes: copies of its rows, queries, and their partial answers. See docs/history.md.

use std::collections::{BTreeMap, BTreeSet};

use placement::{ids::NodeId, job::Band};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    EventRecord, EventsCall,
    series::{SeriesCall, UsageSinceCall},
};

/// Names a history file and its copies. A node begins a new file if it cannot continue its last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FileId {
    pub node: NodeId,
    pub number: u64,
}

/// The sequence numbers of the last minute and the last event in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
pub struct Position {
    pub minute: u64,
    pub event: u64,
}

/// The rows of a file that follow a position.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Batch {
    /// The number of the sender's file.
    pub file: u64,
    pub after: Position,
    pub events: Vec<EventRecord>,
    pub minutes: Vec<Minute>,
}

/// The usage in one minute. It is sent again when it has grown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Minute {
    pub seq: u64,
    /// Its beginning, in seconds since 1970.
    pub time_s: u64,
    pub rows: Vec<(Subject, Measured)>,
}

/// A task; with an empty owner and job, all tasks of a band.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    pub owner: String,
    pub job: String,
    pub index: u32,
    pub band: Band,
    /// The row of its alloc includes it, so sums over several jobs leave it out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_alloc: bool,
}

/// The usage in a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Measured {
    /// One bit for each 10 s of the period that have measurements, beginning with the lowest.
    pub slots: u64,
    /// In thousandths of a core.
    pub cpu: Figures,
    /// In bytes.
    pub memory: Figures,
}

/// Amounts of one resource. Except for `peak`, they are means in rows, and sums over slots in answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Figures {
    pub usage: u64,
    pub peak: u64,
    pub reservation: u64,
    pub limit: u64,
}

/// A question to history files. Jobs are named with their owners, and nodes by their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// `owners`: those whose jobs the reader may see. None: all.
    Events {
        call: EventsCall,
        owners: Option<BTreeSet<String>>,
    },
    /// The times are in seconds since 1970; the end is not included.
    Series {
        call: SeriesCall,
        start_s: u64,
        end_s: u64,
    },
    Totals(UsageSinceCall),
    /// Reads nothing. The answer lists all files, and all copies.
    Files,
}

/// The answer of some files to a query.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Answer {
    /// The nodes that have answered.
    pub nodes: BTreeSet<NodeId>,
    /// The files that were read.
    pub files: BTreeSet<FileId>,
    /// Copies that these nodes have of other files.
    pub copies: Vec<KeptCopy>,
    /// Oldest first.
    pub events: Vec<EventRecord>,
    /// By the number of the step.
    pub steps: BTreeMap<u32, Measured>,
    /// By the name of the group.
    pub totals: BTreeMap<String, crate::series::PastUsageItem>,
}

/// A copy of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct KeptCopy {
    pub file: FileId,
    pub position: Position,
    pub keeper: NodeId,
}
