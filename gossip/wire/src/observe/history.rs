//! History messages between nodes: replicated rows, queries, and partial results.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    EventRecord, EventsCall,
    observe::series::{SeriesCall, UsageSinceCall},
};
use model::{ids::NodeId, job::Band};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// The usage during one minute. It is sent again whenever measurements are added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Minute {
    pub seq: u64,
    /// The start of the minute, in seconds since the Unix epoch.
    pub time_s: u64,
    pub rows: Vec<(Subject, Measured)>,
}

/// What a usage row describes: one task, or all tasks of a band if `owner` and `job` are empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    pub owner: String,
    pub job: String,
    pub index: u32,
    pub band: Band,
    /// Whether the task runs in an alloc. The alloc's row already includes its usage, so sums over several
    /// jobs skip it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_alloc: bool,
}

/// The usage in a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Measured {
    /// A bitmap of the period's 10 s slots that have measurements. The lowest bit is the first slot.
    pub slots: u64,
    /// CPU, in thousandths of a core.
    pub cpu: Figures,
    /// Memory, in bytes.
    pub memory: Figures,
}

/// Amounts of one resource. Except for `peak`, they are averages in stored rows and sums over slots in query
/// results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Figures {
    pub usage: u64,
    pub peak: u64,
    pub reservation: u64,
    /// The request, which is the limit unless the resource is automatic.
    pub limit: u64,
}

/// A query against history files. Job names include their owner, and nodes are given by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// Reads events. `owners` lists whose jobs the reader may see, and `None` means everyone's.
    Events {
        call: EventsCall,
        owners: Option<BTreeSet<String>>,
    },
    /// Reads a usage series. The times are in seconds since the Unix epoch, and the end is exclusive.
    Series {
        call: SeriesCall,
        start_s: u64,
        end_s: u64,
    },
    Totals(UsageSinceCall),
    /// Lists all files and copies without reading them.
    Files,
}

/// The result of a query against some of the history files.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Answer {
    /// The nodes that responded.
    pub nodes: BTreeSet<NodeId>,
    /// The files that were read.
    pub files: BTreeSet<FileId>,
    /// The copies of other files that the responding nodes hold.
    pub copies: Vec<KeptCopy>,
    /// The matching events, oldest first.
    pub events: Vec<EventRecord>,
    /// Usage by step number.
    pub steps: BTreeMap<u32, Measured>,
    /// Totals by group name.
    pub totals: BTreeMap<String, api::observe::series::PastUsageItem>,
}

/// A copy of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct KeptCopy {
    pub file: FileId,
    pub position: Position,
    pub keeper: NodeId,
}
