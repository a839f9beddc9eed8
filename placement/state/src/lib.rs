//! The ledger's state machine: the replicated record of what users have requested. Applying an entry is
//! deterministic, so every voter computes the same state and the same response.
//!
//! Start at `Ledger::apply`. The module `apply` handles the cell itself, `roster` its nodes, `access` tokens
//! and principals, `settings` the cell's settings, and `change` and `update` the jobs. `record` has queries
//! on jobs, `requests` remembers responses for retries, and `service_address` assigns an address to each job.
#![no_std]
extern crate alloc;

pub mod access;
mod addons;
mod answer;
mod apply;
mod cell;
mod command;
mod jobs;
pub mod level;
mod pairs;
mod refusal;
mod requests;
mod volumes;

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    string::String,
    sync::Arc,
};

use model::{
    ids::{Activation, CellId, JobKey, NodeId, Principal, RequestId},
    job::Band,
    shared_map::SharedMap,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::access::bounds::{NewBounds, Share};
pub use crate::access::principals::{Login, MAX_TOKEN_TTL_MS, PrincipalRecord, ROOT, Role, TokenRecord};
pub use crate::access::quota::{EarlierQuotas, NewQuota, Quota};
pub use crate::addons::alerts::{
    ActiveRule, Alert, AlertKey, AlertSettings, AlertState, DeliveryFailure, Episode, Monitoring,
    PendingAlert, Receiver, RuleSource, Subject,
};
pub use crate::addons::backups::{BackupSettings, BackupStep, BackupStore, SnapshotSchedule};
pub use crate::addons::domains::{
    Certificate, DomainRecord, DomainSettings, DomainStep, JobRoute, MAX_CELL_ROUTES, MAX_CHAIN_BYTES, Order,
    OrderFailure,
};
pub use crate::addons::restore::{
    AppliedKeyChange, KEY_CHANGES, KeyChange, KeyChangeKind, RestorePart, RestorePlan, RestoredCell,
    RestoredJob, RestoredUser,
};
pub use crate::addons::secret_rollback::{EarlierValue, JobVersion};
pub use crate::addons::secrets::{MAX_SECRET_BYTES, Sealed, SecretKey, SecretRecord, Secrets};
pub use crate::answer::{Access, Answer, AnsweredRequest};
pub use crate::cell::freeze::{Asked, Freeze};
pub use crate::cell::held_changes::{Held, HeldChange, Item, Surplus};
pub use crate::cell::recovery::{CellGeneration, Recoveries, RecoveryProof, RecoveryStep};
pub use crate::cell::roster::Member;
pub use crate::cell::rotation::{NewAuthority, Rotation, RotationStage, RotationStep};
pub use crate::cell::settings::{HostNetwork, NodeLossSettings, Settings};
pub use crate::cell::upgrades::{Binary, Release, Turn, Upgrade, UpgradeFailure, UpgradeState, UpgradeStep};
pub use crate::cell::workers::{Entrusted, EntrustedTask, MAX_WORKER_RESOURCES, Worker, WorkerStep};
pub use crate::command::{Command, Expect};
pub use crate::jobs::index::JobIndex;
pub use crate::jobs::leases::{Holder, IndexName, Lease, LeaseChanges, Leases};
pub use crate::jobs::origin::{MAX_ORIGIN_BYTES, Origin};
pub use crate::jobs::record::{Completion, JobRecord, VersionRecord};
pub use crate::jobs::schedule::{
    BatchFailure, PredecessorEnd, RunTime, ScheduleState, ScheduledRun, SkipCause, Skipped, TimedAction,
    TimedStep,
};
pub use crate::jobs::stored_document::StoredDocument;
pub use crate::jobs::submit_all::Submission;
pub use crate::jobs::summary::Summary;
pub use crate::jobs::system::{NodeUse, SystemNodes};
pub use crate::jobs::update::{StuckTask, Update, UpdateCause, UpdateState, UpdateStep, UpdateVerb};
pub use crate::refusal::Rejection;
pub use crate::volumes::{VolumeChange, VolumeCopy, VolumeRecord, VolumeStep, VolumeUpdate, Volumes};
pub use model::volume::VolumeKey;

/// One entry of the log. Written as JSON with named fields. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// Set on every client request, to make retries idempotent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestStamp>,
    /// The proposer's wall clock, milliseconds since 1970. Only for display and expiry, never for ordering.
    pub at_ms: u64,
    /// The ledger level that a voter must support to apply this entry.
    #[serde(default = "level::first", skip_serializing_if = "level::is_first")]
    pub level: u32,
    pub command: Command,
}

/// Identifies a client request, so that a retry gets the original response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestStamp {
    pub principal: Principal,
    #[serde(deserialize_with = "RequestId::deserialize_bounded")]
    pub id: RequestId,
    /// The node that received the client's request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// The state that results from applying the entries. Clones share their jobs, members and requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Ledger {
    pub cell: Option<Cell>,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Entries and rules up to this level may be used (see [`level`]).
    #[serde(default = "level::first", skip_serializing_if = "level::is_first")]
    pub level: u32,
    /// The newest upgrade of the agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Arc<Upgrade>>,
    /// The latest rotation of the cell's certificate authority. The record contains no secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Arc<Rotation>>,
    /// The activation of the latest placer.
    pub activation: Activation,
    pub placer: Option<NodeId>,
    pub roster: SharedMap<NodeId, Member>,
    /// Nodes that were removed. They can never be members again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed: BTreeSet<NodeId>,
    /// The authority's signature for each removal, in hex. A node accepts its removal only with this proof.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<NodeId, String>,
    /// The tasks entrusted to each worker. A removed worker keeps an empty record.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub entrusted: SharedMap<NodeId, Arc<Entrusted>>,
    /// If set, this is only the given worker's part of the ledger, and entries cannot be applied to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_of: Option<NodeId>,
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub settings: Settings,
    /// Whether a node is or was away and the jobs' spreads have not been restored yet. This lets a new placer
    /// continue rebalancing (PROTOCOL 106).
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub rebalancing: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<Freeze>,
    /// When the last freeze ended, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub thawed_ms: u64,
    #[serde(default, skip_serializing_if = "Recoveries::is_empty")]
    pub recoveries: Arc<Recoveries>,
    /// Which copies of strict singletons may run.
    #[serde(default, skip_serializing_if = "Leases::is_empty")]
    pub leases: Leases,
    /// Which node has the volumes of each task.
    #[serde(default, skip_serializing_if = "Volumes::is_empty")]
    pub volumes: Volumes,
    /// Added to fencing tokens, so that they keep increasing after a cell is restored from a snapshot.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub fencing_offset: u64,
    #[serde(default, skip_serializing_if = "Secrets::is_empty")]
    pub secrets: Secrets,
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub alerts: Arc<AlertState>,
    /// ACME orders and certificates, by domain name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub domains: Arc<BTreeMap<String, DomainRecord>>,
    /// Tokens by the SHA-256 of their secrets, in hex. Bounded.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tokens: BTreeMap<String, TokenRecord>,
    /// Users and admins who have logged in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub principals: BTreeMap<Principal, PrincipalRecord>,
    /// Users whose access was revoked. Their names stay reserved while they still own anything.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_users: BTreeSet<Principal>,
    /// Resource quotas, by owner and band.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quotas: BTreeMap<String, BTreeMap<Band, Quota>>,
    /// The bounds of each owner who does not have the defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bounds: BTreeMap<String, Share>,
    /// The latest timestamp of any entry, in milliseconds since 1970. It never decreases, so an expired quota
    /// stays expired.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub clock_ms: u64,
    /// The most recently assigned service address, or 0 if there is none yet (see `service_address`).
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub last_service_address: u16,
    /// The newest job of each name, including ended ones until they are deleted.
    #[serde(with = "pairs")]
    pub jobs: SharedMap<JobKey, Arc<JobRecord>>,
    #[serde(skip)]
    pub index: JobIndex,
    /// A bounded list of each principal's recent requests and their responses, oldest first.
    pub requests: BTreeMap<Principal, Arc<VecDeque<Arc<AnsweredRequest>>>>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl Default for Ledger {
    /// The state before the first entry.
    fn default() -> Ledger {
        Ledger {
            cell: None,
            applied: 0,
            level: level::first(),
            upgrade: None,
            rotation: None,
            activation: Activation::default(),
            placer: None,
            roster: SharedMap::new(),
            removed: BTreeSet::new(),
            removals: BTreeMap::new(),
            entrusted: SharedMap::new(),
            part_of: None,
            settings: Settings::default(),
            rebalancing: false,
            freeze: None,
            thawed_ms: 0,
            recoveries: Arc::default(),
            leases: Leases::default(),
            volumes: Volumes::default(),
            fencing_offset: 0,
            secrets: Secrets::default(),
            alerts: Arc::default(),
            domains: Arc::default(),
            tokens: BTreeMap::new(),
            principals: BTreeMap::new(),
            removed_users: BTreeSet::new(),
            quotas: BTreeMap::new(),
            bounds: BTreeMap::new(),
            clock_ms: 0,
            last_service_address: 0,
            jobs: SharedMap::new(),
            index: JobIndex::default(),
            requests: BTreeMap::new(),
            unknown_fields: UnknownFields::new(),
        }
    }
}

/// The identity of a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    pub id: CellId,
    pub name: String,
    /// The cell generation. Each recovery increases it.
    pub generation: u64,
}

/// Fields of a stored record that this build does not know. They are written back unchanged (docs/design.md, Formats).
pub type UnknownFields = BTreeMap<String, Value>;
