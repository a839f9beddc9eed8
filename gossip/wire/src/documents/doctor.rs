//! `covey doctor`.

use placement::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum, tolerance::Tolerance};

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Doctor {
    /// The worst finding first.
    #[serde(flatten)]
    pub list: List<Finding>,
    /// No finding is `wrong`.
    pub healthy: bool,
    /// The level of the ledger: entries and rules above it wait until every voter knows them.
    pub ledger_level: u32,
    /// How many nodes the cell can lose. Absent on a worker, and on a node that is not part of a cell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerance: Option<Tolerance>,
    pub nodes: Vec<ExaminedNode>,
    pub pairs: Vec<Connection>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Finding {
    pub severity: OpenEnum<Severity>,
    /// One word, for programs.
    pub kind: String,
    /// Names of the nodes that it concerns.
    pub nodes: Vec<String>,
    /// What was found: a sentence.
    pub text: String,
    /// What follows from it.
    pub means: String,
    /// What to do.
    pub hint: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Somebody should do something.
    Wrong,
    /// Good to know.
    Note,
    /// Could be better, and does no harm.
    Hint,
}

/// A member, and what it found out about itself. Where it does not answer, its findings are null.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExaminedNode {
    pub id: NodeId,
    pub name: String,
    pub answers: bool,
    /// Membership sees it.
    pub alive: bool,
    pub voter: bool,
    /// Absent: it is a full node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    pub placer: bool,
    /// covey's version there.
    pub version: Option<String>,
    /// The newest ledger level that it knows.
    pub ledger_level: Option<u32>,
    /// The index of the last ledger entry that it has applied.
    pub applied: Option<u64>,
    /// How many ledger entries it lacks.
    pub behind: Option<u64>,
    /// By how much its wall clock is ahead of the asked node's.
    pub clock_ahead_ms: Option<i64>,
    /// Of the file system with its data directory.
    pub disk: Option<Disk>,
    pub warnings: Option<Vec<Warning>>,
    /// When its certificate expires, RFC 3339.
    pub certificate_ends: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Disk {
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// Whether the kernel shares its time by weight. None: that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub io_weights: Option<bool>,
}

/// Something that a node cannot do as it should.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Warning {
    /// A sentence.
    pub text: String,
    /// When it was last noticed, RFC 3339.
    pub time: String,
}

/// Whether one node reaches another.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Connection {
    /// A node's name.
    pub from: String,
    /// A node's name.
    pub to: String,
    /// Round trip, in microseconds. None: it is not reached.
    pub rtt_us: Option<u64>,
    /// Why it is not reached.
    pub why: Option<String>,
}
