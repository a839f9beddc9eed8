//! What a node reports about itself.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    capacity::FreeCapacity,
    ids::{Generation, NodeId, TaskKey, Version},
    job::{Band, eligibility::ROLE},
    mirror::{CopyReport, MirrorId},
    network::NodeNetwork,
    problem::{Problem, ProblemKind, Severity},
    resources::{CPU, MEMORY, Resources},
    task::symptom::Symptom,
};

/// The label with the IPv4 address that a cloud or a router forwards to a node.
pub const PUBLIC_ADDRESS_LABEL: &str = "public.address";

/// Labels that the agent detects. `node` is the node's name. Operators set all others.
pub const DETECTED_LABELS: [&str; 16] = [
    "node",
    ROLE,
    "arch",
    "kernel",
    "os",
    "cgroup",
    "cores",
    "cpu",
    "memory",
    "disk.rotating",
    "net.speed",
    "net.public",
    "net.public.ipv4",
    "net.public.ipv6",
    "gpu.model",
    HTTPS,
];

/// The label with the `HOST:PORT` at which a node serves the HTTP API and the web UI.
pub const HTTPS: &str = "net.https";

/// Properties of a node that rarely change while its agent runs.
#[serde_with::apply(Vec => #[serde(default, skip_serializing_if = "Vec::is_empty")])]
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Default)]
pub struct NodeInfo {
    pub id: NodeId,
    pub name: String,
    pub addr: String,
    /// The version of covey.
    pub version: String,
    /// The highest ledger level that the agent supports (`raft::level`).
    pub ledger_level: u32,
    /// Detected by the agent: arch, kernel, cgroup, …
    pub labels: BTreeMap<String, String>,
    pub capacity: Resources,
    /// Digests of the images that are complete on the node. Among equally suitable nodes, those with the image are
    /// preferred.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub images: BTreeSet<String>,
    /// Named volumes, by job (`OWNER/NAME`) and index.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, BTreeMap<u32, IndexVolumes>>,
    /// All copies of mirrored volumes on the node.
    pub mirrors: Vec<CopyReport>,
    /// Why the node cannot hold copies of mirrored volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_obstacle: Option<String>,
    /// Tasks that failed repeatedly on this node, including those that have moved since. Each record expires.
    pub failures: Vec<FailureRecord>,
    /// The problems that the node has found in its self-checks. Placement uses only `ProblemKind::SlowNode`.
    #[serde(with = "crate::problem::report")]
    #[schemars(with = "Vec<crate::problem::report::ReportedProblem>")]
    pub findings: Vec<Problem>,
    /// Whether the machine is shutting down, so that the node stops its tasks and accepts no new ones. The
    /// next agent reports without the flag.
    pub shutting_down: bool,
    /// Whether the disk with the data directory has failed, so that the node gives up its work. The next agent
    /// reports without the flag.
    pub disk_failed: bool,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub network: NodeNetwork,
}

/// The largest plausible capacity: 65,536 cores and 256 TiB of memory.
const MAX_CAPACITY: [(&str, u64); 2] = [(CPU, 65_536_000), (MEMORY, 1 << 48)];

impl NodeInfo {
    /// Sanitises a report for the placer. A node that reports an impossible capacity gets zero capacity and a
    /// problem that explains why (PROTOCOL node-admits). `wall_ms` is in milliseconds since 1970.
    pub fn sanitized(mut self, wall_ms: u64) -> NodeInfo {
        if let Some((resource, _)) = MAX_CAPACITY.iter().find(|(name, most)| self.capacity.get(name) > *most)
        {
            let amount = self.capacity.get(resource);
            let name = &self.name;
            let cause = format!(
                "{name} reports a capacity that no machine has ({resource} {amount}), and gets no tasks"
            );
            let hint = format!(
                "restart its agent with --capacity; if others may control it, give it up with its volumes: covey node rm {name} --force"
            );
            let problem = Problem::new(Severity::Broken, ProblemKind::Capacity, cause);
            self.findings.push(Problem { hint, since_ms: Some(wall_ms), ..problem });
            self.capacity = Resources::new(0, 0);
        }
        self
    }
}

/// The volumes of one index on a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct IndexVolumes {
    /// The generation of the newest copy that used the volumes. If two nodes have volumes for one index, the
    /// later generation wins.
    pub generation: Generation,
    pub names: BTreeSet<String>,
    /// Disk usage in bytes, as last measured.
    #[serde(default)]
    pub bytes: u64,
    /// Whether the node is moving the volumes to another node. It will delete them or make them current again
    /// by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moving: bool,
    /// The disk image that holds the volumes, if they are mirrored. The ledger then decides which copy is
    /// current, whatever the generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorId>,
}

/// A task that failed several times in a row on a node. The node stores the record, so that every placer knows it, and
/// deletes it when it expires.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureRecord {
    pub key: TaskKey,
    /// The copy that failed. While it exists, it should move to another node.
    pub generation: Generation,
    /// The version and restart that failed. The record does not apply to later ones.
    pub version: Version,
    pub restart_at: u64,
    /// Number of consecutive failures.
    pub count: u32,
    /// How long the last failed run had lasted.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub failed_run_ms: u64,
    /// The reason for the last failure.
    pub reason: String,
    /// The failure that `reason` describes, if it is of a known kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<Box<Symptom>>,
    /// When the record expires, in milliseconds since 1970. For display only.
    pub until_ms: u64,
    /// The task did not fail, but was evicted.
    pub reclaimed: bool,
    /// The last failure was not caused by the task: for instance an image that could not be fetched, or a port in use.
    pub external: bool,
    /// The task cannot start on any node until the job is changed.
    pub everywhere: bool,
}

impl FailureRecord {
    /// Formats the expiry time as RFC 3339, which the command line turns into a relative time.
    pub fn until_text(&self) -> String {
        let time = jiff::Timestamp::from_second((self.until_ms / 1_000) as i64).unwrap_or_default();
        format!("{time}")
    }
}

/// Sums over the tasks of a band that hold resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct BandAllocation {
    pub request: Resources,
    pub reservation: Resources,
}

/// The allocated resources of a node: limits and reservations by band.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Allocations {
    pub bands: BTreeMap<Band, BandAllocation>,
    /// The node's usage prediction. Without one, every task counts with its full limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predicted: Option<PredictedUsage>,
    /// The resources that have fallen below the node's reserve for production, with the size of that reserve.
    /// Meanwhile the node accepts no new tasks of other bands.
    #[serde(default, skip_serializing_if = "Resources::is_empty")]
    pub reserved_for_prod: Resources,
}

/// The predicted peak usage of all tasks of a node together, for CPU and memory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PredictedUsage {
    /// The peak within the prediction horizon. Less than the sum of the reservations, since the tasks' peaks do not
    /// coincide.
    pub peak: Resources,
    /// The part of the CPU in `peak` that prod is not using now, in thousandths of a core. Batch and free
    /// tasks that fit nowhere else can borrow it, and are throttled when prod needs it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub idle_cpu: u64,
    /// The highest usage that was measured. `peak` is above it by a margin.
    #[serde(default, skip_serializing_if = "Resources::is_empty")]
    pub measured: Resources,
    /// The part of `peak` that allows for tasks that have not been observed for long.
    #[serde(default, skip_serializing_if = "Resources::is_empty")]
    pub untested: Resources,
    /// The mean time for which the tasks, or earlier tasks of their jobs, have been observed, in seconds.
    #[serde(default)]
    pub observed_s: u64,
    /// The share of earlier predictions that were high enough, in thousandths.
    #[serde(default)]
    pub confidence_permille: Resources,
    /// Extra headroom that the node keeps free for spikes in production demand.
    #[serde(default)]
    pub kept: Resources,
}

impl Allocations {
    /// Adds a task's limit and reservation to its band's totals.
    pub fn add(&mut self, band: Band, limit: &Resources, reservation: &Resources) {
        let sums = self.bands.entry(band).or_default();
        sums.request.add(limit);
        sums.reservation.add(reservation);
    }

    /// The sum of all limits.
    pub fn limits(&self) -> Resources {
        self.bands.values().map(|band| &band.request).sum()
    }

    /// The sum of all reservations.
    pub fn reserved(&self) -> Resources {
        self.bands.values().map(|band| &band.reservation).sum()
    }

    /// Returns the capacity that is available to new tasks.
    pub fn free_capacity(&self, capacity: &Resources) -> FreeCapacity {
        let mut free = FreeCapacity::new(capacity);
        free.set_reserved_for_prod(&self.reserved_for_prod);
        for (band, sums) in &self.bands {
            free.allocate(*band, &sums.request);
        }
        if let Some(predicted) = &self.predicted {
            let mut held = predicted.peak.clone();
            held.add(&predicted.kept);
            held.decrease(CPU, predicted.idle_cpu);
            free.set_predicted(&held);
        }
        free
    }

    /// Removes a task, as if it had ended.
    pub fn remove(&mut self, band: Band, limit: &Resources, reservation: &Resources) {
        if let Some(sums) = self.bands.get_mut(&band) {
            sums.request.sub(limit);
            sums.reservation.sub(reservation);
        }
        if let Some(predicted) = self.predicted.as_mut() {
            predicted.peak.sub(reservation);
            if band.is_prod() {
                predicted.idle_cpu = predicted.idle_cpu.saturating_sub(reservation.get(CPU));
            }
        }
    }
}
