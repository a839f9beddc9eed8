//! The session between the placer and an agent (PROTOCOL ordered-session).

use model::{
    ids::{Activation, Generation, NodeId, TaskKey, Version},
    node::{Allocations, NodeInfo},
    preemption::Victim,
    resources::Resources,
    sizing::QuotaShare,
    task::{Exit, Report, TaskSpec},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{profile, service::ServiceChanges};

/// Identifies a session, by a random number from each side. Both sides ignore messages of other sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct SessionId {
    pub placer: u64,
    pub agent: u64,
}

/// The placer's first frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hello {
    pub protocol: String,
    pub placer: NodeId,
    pub activation: Activation,
    /// The placer's part of the session id.
    pub nonce: u64,
}

/// The agent's response to `Hello`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Welcome {
    Open {
        session: SessionId,
        epoch: u64,
    },
    /// The agent refuses the session because it has made a promise to a newer placer
    /// (PROTOCOL agent-promise).
    Promised(Activation),
}

/// A message from the placer to an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ToAgent {
    pub session: SessionId,
    pub command: PlacerCommand,
    /// Usage profiles from other nodes for jobs that also run on this node, without per-index data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profiles: Vec<profile::JobProfile>,
    /// What has changed in the list of services.
    #[serde(default, skip_serializing_if = "ServiceChanges::is_empty")]
    pub services: ServiceChanges,
    /// The node defers the command until its copy of the ledger has the entry with this index
    /// (PROTOCOL forget-after-commit). With 0, it acts immediately.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub needs_entry: u64,
}

impl ToAgent {
    /// A command without profiles and services.
    pub fn new(session: SessionId, command: PlacerCommand) -> Self {
        ToAgent {
            session,
            command,
            profiles: Vec::new(),
            services: ServiceChanges::default(),
            needs_entry: 0,
        }
    }
}

/// What the placer tells an agent to do.
#[serde_with::apply(bool => #[serde(default, skip_serializing_if = "std::ops::Not::not")])]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PlacerCommand {
    /// Start this task.
    Offer(Box<Offer>),
    /// Stop all generations of this task up to the given one. A stop is irrevocable (PROTOCOL final-stop).
    Stop {
        key: TaskKey,
        generation: Generation,
        reason: String,
        /// Only stop the task if it is down, and leave a ready task running (PROTOCOL stop-if-down).
        if_down: bool,
    },
    /// This is the only copy, so it may start or restart (PROTOCOL keep-before-start).
    Keep { key: TaskKey, generation: Generation },
    /// All members of this copy's gang are prepared, so it may start (PROTOCOL gang-barrier).
    Release { key: TaskKey, generation: Generation },
    /// Delete the record of an ended task: its completion is committed, or not needed
    /// (PROTOCOL forget-after-commit).
    Forget { key: TaskKey },
    /// Keeps the session alive.
    Heartbeat,
    /// Restart in place, unless a restart at least as new as `at` (a ledger index) was done already.
    Restart {
        key: TaskKey,
        generation: Generation,
        at: u64,
        /// Only restart the task if it is down, and leave a ready task running (PROTOCOL stop-if-down).
        if_down: bool,
    },
    /// Update a running copy to a newer version. It keeps its generation and its process.
    UpdateInPlace(Box<Offer>),
    /// End the successor of this generation that was started beside a copy, unless it has taken over already.
    CancelSuccessor { key: TaskKey, generation: Generation },
    /// Stop reading this copy's gate metrics, because the update that needed them is over.
    EndGate { key: TaskKey, generation: Generation },
    /// The owner's quota now allows this copy a different automatic request. `None` means that there is no quota.
    SetQuotaShare { key: TaskKey, generation: Generation, share: Option<QuotaShare> },
    /// Grants a lease in response to `AskLease`. The lease is measured from `asked_ms`, the time of the
    /// request (PROTOCOL singleton-lease).
    Lease { key: TaskKey, generation: Generation, token: u64, asked_ms: u64 },
}

/// The placer's proposal that a node run a task. The node may refuse it.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Offer {
    pub key: TaskKey,
    pub generation: Generation,
    pub version: Version,
    pub spec: TaskSpec,
    /// A one-sentence remark about this start, for the job's owner.
    pub remark: Option<String>,
    /// Set if the index ran on another node before.
    pub moved: Option<TaskMove>,
    /// If set, the new copy starts alongside the copy of this generation, which is stopped once the new one
    /// is ready.
    pub beside: Option<Generation>,
    /// The usage profile of the index, or of other indexes of its job.
    pub profile: Option<Box<profile::JobProfile>>,
    /// The copies to preempt, in order. The node only preempts as many as it needs to make room.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub victims: Vec<Victim>,
    /// The alternatives that the placer considered before choosing victims, as a clause for the event text.
    pub alternatives: Option<String>,
    /// Set if this task of a service has finished on another node. The node stores that outcome and runs nothing.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub finished: bool,
    /// The restarts of the task's earlier copies with the same version, for example on other nodes.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub earlier_restarts: u32,
}

/// Where a task ran before it was offered to this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskMove {
    /// The name of the previous node, or its id if it was removed.
    pub from: String,
    /// The explanation for users: `from n1, which was gone`.
    pub text: String,
}

impl Offer {
    /// An offer without any of the optional fields.
    pub fn new(key: TaskKey, generation: Generation, version: Version, spec: TaskSpec) -> Self {
        Offer {
            key,
            generation,
            version,
            spec,
            remark: None,
            moved: None,
            beside: None,
            profile: None,
            victims: Vec::new(),
            alternatives: None,
            finished: false,
            earlier_restarts: 0,
        }
    }
}

/// A message from an agent to the placer. `number` counts from 0 without gaps, and message 0 is the full
/// report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FromAgent {
    pub session: SessionId,
    pub number: u64,
    pub report: AgentReport,
    /// The usage profiles that changed since they were last sent, or all of them in a full report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profiles: Vec<profile::JobProfile>,
}

/// What an agent reports to the placer or requests from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AgentReport {
    /// The full report.
    Full {
        node: NodeInfo,
        allocations: Allocations,
        usage: Resources,
        tasks: Vec<Report>,
        /// Digests of the parts of the node's service list, so that the placer only sends the parts that
        /// differ. Empty if the node pulls the list from a voter.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        services: Vec<u32>,
    },
    /// What changed since the last report.
    Delta(Delta),
    /// The offer was accepted and stored, and the task will be started. It is in `delta`.
    Accepted { key: TaskKey, generation: Generation, delta: Delta },
    /// The offer was refused. `delta` has the present allocations, so that the next offer fits.
    Refused { key: TaskKey, generation: Generation, refused: OfferRefusal, delta: Delta },
    /// A stop or restart with `if_down` was skipped because the task is ready.
    StillReady { key: TaskKey, delta: Delta },
    /// An update in place was refused. The copy is unchanged. (An updated copy reports its new version in a delta.)
    UpdateRefused { key: TaskKey, generation: Generation, version: Version, why: UpdateRefusal, delta: Delta },
    /// Sent repeatedly while a strict singleton is waiting to start or is running. The placer responds with
    /// `Lease` or not at all.
    AskLease(LeaseRequest),
}

/// A node's request to acquire or renew the lease of a strict singleton.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseRequest {
    pub key: TaskKey,
    pub generation: Generation,
    pub lease_ms: u64,
    /// The node's monotonic time, which the response echoes.
    pub asked_ms: u64,
    /// The copy was started already, so it cannot get another token.
    pub is_renewal: bool,
}

/// Why a node refuses an update in place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpdateRefusal {
    /// The node has too little free capacity for the additional resources.
    Short { resource: String, wanted: u64, free: u64 },
    /// The record could not be written. A later attempt may succeed.
    Store { why: String },
    /// The change needs a restart.
    NeedsRestart { why: String },
    /// The kernel refused the new limits, usually because the running process already uses more.
    Impossible { why: String },
}

/// The changes on a node since its previous report, with its current allocations and usage.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Delta {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeInfo>,
    pub allocations: Allocations,
    #[serde(default)]
    pub usage: Resources,
    /// New or changed tasks.
    pub tasks: Vec<Report>,
    /// Deleted tasks.
    #[serde(default)]
    pub gone: Vec<TaskKey>,
}

/// Why a node refuses an offer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OfferRefusal {
    /// The node has too little free capacity.
    Short {
        resource: String,
        wanted: u64,
        free: u64,
    },
    NoPort {
        free: u64,
    },
    /// The generation or its placer is older than one that the node has already responded to.
    Stale {
        seen: Generation,
    },
    /// An older copy of this index has not ended yet.
    Busy {
        generation: Generation,
    },
    /// The alloc that the offer names is not on the node, or is ending (PROTOCOL alloc-moves-whole).
    NoAlloc,
    /// The node's machine is shutting down (PROTOCOL shutdown).
    ShuttingDown,
    /// The index has already succeeded here (PROTOCOL final-success).
    Succeeded {
        exit: Exit,
    },
    /// The record could not be written.
    Store {
        why: String,
    },
}
