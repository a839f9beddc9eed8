//! The ledger's state machine: the replicated record of what users have requested. Applying an entry is
//! deterministic, so every voter computes the same state and the same response.
//!
//! Start at `Ledger::apply`. The module `apply` handles the cell itself, `roster` its nodes, `access` tokens
//! and principals, `settings` the cell's settings, and `change` and `update` the jobs. `record` has queries
//! on jobs, `requests` remembers responses for retries, and `service_address` assigns an address to each job.

mod access;
mod alerts;
mod allocs;
mod answer;
mod apply;
mod backups;
mod bounds;
mod change;
mod command;
mod domains;
mod freeze;
pub mod grants;
mod held;
mod identity;
mod index;
mod leases;
pub mod level;
mod moved_ports;
mod origin;
mod pairs;
mod published;
mod quota;
mod record;
mod recovery;
mod refusal;
mod removal;
mod requests;
mod restore;
mod rights;
mod roster;
mod rotation;
mod schedule;
mod sealed;
mod secret_rollback;
mod secrets;
mod service_address;
mod settings;
mod several;
mod stored_document;
mod summary;
mod system;
mod update;
mod upgrade;
mod volumes;
mod workers;

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    string::String,
    sync::Arc,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::error::Refusal;
pub use crate::text::truncate;
pub use access::{Login, MAX_TOKEN_TTL_MS, PrincipalRecord, ROOT, Role, TokenRecord};
pub use alerts::{
    ActiveRule, Alert, AlertKey, AlertSettings, AlertState, DeliveryFailure, Episode, Monitoring,
    PendingAlert, Receiver, RuleSource, Subject,
};
pub use answer::{Access, Answer, AnsweredRequest};
pub use backups::{BackupSettings, BackupStep, BackupStore, SnapshotSchedule};
pub use bounds::{NewBounds, Share};
pub use command::{Command, Expect};
pub use domains::{
    Certificate, DomainRecord, DomainSettings, DomainStep, JobRoute, MAX_CELL_ROUTES, MAX_CHAIN_BYTES, Order,
    OrderFailure,
};
pub use freeze::{Asked, Freeze};
pub use held::{Held, HeldChange, Item, Surplus};
pub use index::JobIndex;
pub use leases::{Holder, IndexName, Lease, LeaseChanges, Leases};
pub use origin::{MAX_ORIGIN_BYTES, Origin};
pub use quota::{EarlierQuotas, NewQuota, Quota};
pub use record::{Completion, JobRecord, VersionRecord};
pub use recovery::{CellGeneration, Recoveries, RecoveryProof, RecoveryStep};
pub use refusal::Rejection;
pub use restore::{
    AppliedKeyChange, KEY_CHANGES, KeyChange, KeyChangeKind, RestorePart, RestorePlan, RestoredCell,
    RestoredJob, RestoredUser,
};
pub use roster::Member;
pub use rotation::{NewAuthority, Rotation, RotationStage, RotationStep};
pub use schedule::{
    BatchFailure, PredecessorEnd, RunTime, ScheduleState, ScheduledRun, SkipCause, Skipped, TimedAction,
    TimedStep,
};
pub use secret_rollback::{EarlierValue, JobVersion};
pub use secrets::{MAX_SECRET_BYTES, Sealed, SecretKey, SecretRecord, Secrets};
pub use settings::{HostNetwork, NodeLossSettings, Settings};
pub use several::Submission;
pub use stored_document::StoredDocument;
pub use summary::Summary;
pub use system::{NodeUse, SystemNodes};
pub use update::{StuckTask, Update, UpdateCause, UpdateState, UpdateStep, UpdateVerb};
pub use upgrade::{Binary, Release, Turn, Upgrade, UpgradeFailure, UpgradeState, UpgradeStep};
pub use volumes::{VolumeChange, VolumeCopy, VolumeKey, VolumeRecord, VolumeStep, VolumeUpdate, Volumes};
pub use workers::{Entrusted, EntrustedTask, MAX_WORKER_RESOURCES, Worker, WorkerStep};

use crate::{
    ids::{Activation, CellId, JobKey, NodeId, Principal, RequestId},
    job::Band,
    shared_map::SharedMap,
};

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
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub settings: Settings,
    /// Whether a node is or was away and the jobs' spreads have not been restored yet. This lets a new placer
    /// continue rebalancing (PROTOCOL 106).
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub rebalancing: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<Freeze>,
    /// When the last freeze ended, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "crate::is_default")]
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
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub fencing_offset: u64,
    #[serde(default, skip_serializing_if = "Secrets::is_empty")]
    pub secrets: Secrets,
    #[serde(default, skip_serializing_if = "crate::is_default")]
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
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub clock_ms: u64,
    /// The most recently assigned service address, or 0 if there is none yet (see `service_address`).
    #[serde(default, skip_serializing_if = "crate::is_default")]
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
