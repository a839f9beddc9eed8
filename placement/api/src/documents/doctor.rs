//! The output of `covey cell doctor`.

use model::{
    ids::NodeId,
    problem::{Problem, ProblemKind, Severity, SeverityWord},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{List, OpenEnum, cell::tolerance::Tolerance};

/// The diagnosis of a cell: the findings, the state of each node, and the connectivity between nodes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Doctor {
    /// The findings, most severe first.
    #[serde(flatten)]
    pub list: List<Finding>,
    /// True if no finding has the severity `wrong`.
    pub healthy: bool,
    /// The level of the ledger: entries and rules above it wait until every voter knows them.
    pub ledger_level: u32,
    /// How many nodes the cell can lose. Absent on a worker, and on a node that is not part of a cell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerance: Option<Tolerance>,
    pub nodes: Vec<ExaminedNode>,
    pub pairs: Vec<Connection>,
}

/// A problem, in the format of `covey cell doctor --json`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Finding {
    pub severity: OpenEnum<SeverityWord>,
    #[schemars(with = "OpenEnum<ProblemKind>")]
    pub kind: ProblemKind,
    /// Names of the affected nodes.
    pub nodes: Vec<String>,
    /// A description of what was found.
    pub text: String,
    /// The consequences of the finding.
    pub means: String,
    /// The suggested fix.
    pub hint: String,
}

impl From<Problem> for Finding {
    fn from(Problem { severity, kind, nodes, cause, effect, mut hint, fixes, .. }: Problem) -> Finding {
        if hint.is_empty() {
            let fixes: Vec<String> =
                fixes.iter().map(|fix| format!("`{}`: {}", fix.command, fix.text)).collect();
            hint = fixes.join("; or ");
        }
        let severity = OpenEnum::Known(SeverityWord::from(severity));
        Finding { severity, kind, nodes, text: cause, means: effect, hint }
    }
}

impl From<Finding> for Problem {
    fn from(Finding { severity, kind, nodes, text, means, hint }: Finding) -> Problem {
        let severity = severity.known().map_or(Severity::Note, |word| Severity::from(*word));
        Problem { nodes, effect: means, hint, ..Problem::new(severity, kind, text) }
    }
}

/// A member and its self-diagnosis. The diagnosed values are null if the node did not respond.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExaminedNode {
    pub id: NodeId,
    pub name: String,
    pub answers: bool,
    /// Whether the membership protocol considers the node alive.
    pub alive: bool,
    pub voter: bool,
    /// Whether the node is a worker. Absent for a full node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    pub placer: bool,
    /// The version of covey on the node.
    pub version: Option<String>,
    /// The newest ledger level that the node supports.
    pub ledger_level: Option<u32>,
    /// The index of the last ledger entry that the node has applied.
    pub applied: Option<u64>,
    /// How many ledger entries the node is behind.
    pub behind: Option<u64>,
    /// How far the node's wall clock is ahead of the node that received the request.
    pub clock_ahead_ms: Option<i64>,
    /// The file system that holds the node's data directory.
    pub disk: Option<Disk>,
    pub warnings: Option<Vec<Warning>>,
    /// When the node's certificate expires (RFC 3339).
    pub certificate_ends: Option<String>,
}

/// The size and free space of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Disk {
    pub free_bytes: u64,
    pub size_bytes: u64,
    /// Whether the kernel schedules the disk's IO by weight. Absent if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub io_weights: Option<bool>,
}

/// A warning that something on a node is not working properly.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Warning {
    /// The warning message.
    pub text: String,
    /// When the problem was last seen (RFC 3339).
    pub time: String,
}

/// Whether one node reaches another.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Connection {
    /// The name of the source node.
    pub from: String,
    /// The name of the target node.
    pub to: String,
    /// The round-trip time in microseconds. Null if the target is unreachable.
    pub rtt_us: Option<u64>,
    /// Why the target is unreachable.
    pub why: Option<String>,
    /// How packets travel to the target. Null if there is no working path.
    pub path: Option<OpenEnum<PathKind>>,
    /// The name of the node that forwards the packets of a relayed path.
    pub relay: Option<String>,
}

/// How packets travel from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PathKind {
    Direct,
    /// A third node forwards the encrypted packets.
    Relayed,
}
