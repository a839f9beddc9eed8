//! The ledger's state machine: the replicated record of what users have requested. Applying an entry is
//! deterministic, so every voter computes the same state and the same response.
//!
//! This file defines the two types that bring all features together: the state ([`Ledger`]) and the changes
//! ([`Command`]). Start reading at [`Ledger::apply`]. The rules are in `jobs`, `stacks`, `operations`, `volumes`, `access` (users,
//! rights and quota), `addons` (secrets, domains, alerts and backups) and `cell` (members, settings, upgrades and recovery).
//!
//! This crate must not know how entries are replicated or where tasks are placed. It has no I/O and no clock.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod access;
mod addons;
mod answer;
mod apply;
mod cell;
mod context;
mod entry_format;
mod followed;
mod jobs;
pub mod level;
mod new_release;
pub mod operations;
mod pairs;
mod rejection;
mod requests;
mod role;
mod sealed;
mod stack_copy;
pub mod stacks;
mod volumes;
mod wording;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use model::{
    ceilings::Ceilings,
    error::Refusal,
    ids::{Activation, CellId, JobKey, NodeId, Principal, RequestId, Uid},
    job::{Band, keys::JOB},
    network::{Ipv4Net, NodeNetwork, Reach},
    util::shared_map::SharedMap,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    access::principals::NewToken,
    addons::alerts::rules::level_of_rules,
    answer::{UNCHANGED, store},
    context::Context,
    level::{TEST_LABEL, TEST_LEVEL},
    operations::{NewOperation, Operation, OperationId, OperationStep},
    stacks::{CopyStep, FollowStep, Following, ReleaseStep, Stack, StackKey},
};

pub use crate::{
    access::{
        api_tokens::ApiToken,
        bounds::NewBounds,
        default_band::DefaultBands,
        measured::Resize,
        owner_ids::Reissue,
        principals::{Login, MAX_TOKEN_TTL_MS, PrincipalRecord, ROOT, TokenDates, TokenRecord},
        quota::{EarlierQuotas, NewQuota, Quota},
        rights::check_cell_name,
        sign_in::{BROWSER_TTL_MS, LINK_TTL_MS, SignInStep},
        teams::Team,
    },
    addons::{
        alerts::{
            ActiveRule, Alert, AlertKey, AlertSettings, AlertState, DeliveryFailure, Episode, Monitoring,
            PendingAlert, Receiver, RuleSource, Subject,
        },
        backups::{BackupSettings, BackupStore, SnapshotSchedule},
        checkers::CheckerFault,
        domains::{
            Certificate, DomainRecord, DomainSettings, DomainStep, JobRoute, MAX_CELL_ROUTES,
            MAX_CHAIN_BYTES, Order, OrderFailure,
        },
        joint_rollback::{EarlierValue, JobVersion},
        secrets::{MAX_SECRET_BYTES, SecretKey, SecretRecord, Secrets},
    },
    answer::{Access, Answer, AnsweredRequest},
    cell::{
        clock::{ClockStep, RETENTION_MS},
        freeze::Freeze,
        held_changes::{Held, HeldChange, Item, Surplus},
        image_settings::ImageSettings,
        log_forwarding::{LogForwarding, LogSettings},
        network::{CellNetwork, MemberNetwork},
        recovery::{CellGeneration, Recoveries, RecoveryProof, RecoveryStep},
        restore::{BackupStep, RestorePart, RestorePlan, RestoredCell, RestoredJob, RestoredUser},
        roster::Member,
        rotation::{NewAuthority, Rotation, RotationStage, RotationStep},
        settings::{NodeLossSettings, Settings},
        upgrades::{Binary, Release, Turn, Upgrade, UpgradeFailure, UpgradeState, UpgradeStep},
        workers::{Entrusted, EntrustedTask, MAX_WORKER_RESOURCES, Worker, WorkerStep},
    },
    jobs::{
        autoscale::{Autoscale, CountChange, CurrentCount},
        change::Expect,
        current_document::CurrentDocument,
        gang::{GangEnd, GangHistory},
        index::JobIndex,
        leases::{Holder, IndexName, Lease, LeaseChanges, Leases},
        one_off::OneOffStep,
        origin::{MAX_ORIGIN_BYTES, Origin},
        record::{Asked, Completion, FinishedRun, JobRecord, Measured, VersionRecord},
        schedule::{
            BatchFailure, PredecessorEnd, RunTime, ScheduleState, ScheduledRun, SkipCause, Skipped,
            TimedAction, TimedStep,
        },
        share::Share,
        stored_document::StoredDocument,
        submit_all::{Submission, Submissions},
        summary::Summary,
        system::{NodeUse, SystemNodes},
        update::{StuckTask, Update, UpdateCause, UpdateState, UpdateStep, UpdateVerb},
    },
    rejection::Rejection,
    role::Role,
    sealed::Sealed,
    volumes::{
        EarlierName, ImageUse, VolumeChange, VolumeCopy, VolumeRecord, VolumeStep, VolumeUpdate, Volumes,
        mirrors::{self, Mirror, MirrorChange, MirrorStep, Pair, PairChange},
        replicas,
        seeds::Seeds,
    },
};

/// One entry of the log. Written as JSON with named fields. Unknown fields are ignored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Entry {
    /// Set on every client request, to make retries idempotent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestStamp>,
    /// The cell's time on the proposer, milliseconds since 1970. Only for display and expiry, never for ordering.
    pub at_ms: u64,
    /// The ledger level that a voter must support to apply this entry.
    #[serde(default = "level::first", skip_serializing_if = "level::is_first")]
    pub level: u32,
    #[serde(serialize_with = "entry_format::serialize")]
    pub command: Command,
}

/// Identifies a client request, so that a retry gets the original response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct RequestStamp {
    pub principal: Principal,
    #[serde(deserialize_with = "RequestId::deserialize_bounded")]
    pub id: RequestId,
    /// The node that received the client's request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// The state that results from applying the entries. Clones share their jobs, members and requests.
#[serde_with::apply(BTreeSet => #[serde(default, skip_serializing_if = "BTreeSet::is_empty")])]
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
    /// The full nodes that were removed or demoted, and may have kept the current authority's key. Each name has the
    /// value of `applied` at that time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_key_holders: BTreeMap<String, u64>,
    /// The activation of the latest placer.
    pub activation: Activation,
    pub placer: Option<NodeId>,
    pub roster: SharedMap<NodeId, Member>,
    /// Nodes that were removed. They can never be members again.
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
    /// continue rebalancing (PROTOCOL rebalance).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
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
    /// The domain at which the proxy serves the web page and the HTTP API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page_domain: Option<String>,
    /// When `page_domain` last changed, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub page_changed_ms: u64,
    /// Tokens by the SHA-256 of their secrets, in hex. Bounded.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tokens: BTreeMap<String, TokenRecord>,
    /// Users and admins who have logged in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub principals: BTreeMap<Principal, PrincipalRecord>,
    /// Users whose access was revoked. Their names stay reserved while they still own anything.
    pub removed_users: BTreeSet<Principal>,
    /// The owners that are not users, from their first job until they are removed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub teams: Arc<BTreeMap<String, Team>>,
    /// When the name of a removed user or a former team was last freed for a new owner.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reissued_names: BTreeMap<String, Reissue>,
    /// Resource quotas, by owner and band.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quotas: BTreeMap<String, BTreeMap<Band, Quota>>,
    /// The bounds of each owner who does not have the defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bounds: BTreeMap<String, Share>,
    /// The ceilings of each tenant who does not have the defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ceilings: BTreeMap<String, Ceilings>,
    /// The latest timestamp of any entry, in milliseconds since 1970. Only [`ClockStep::Correct`] sets it back.
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub clock_ms: u64,
    /// What had ended by this time has been kept long enough (PROTOCOL running-time).
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub expired_ms: u64,
    /// The most recently assigned service address, or 0 if there is none yet (see `service_address`).
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub last_service_address: u16,
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub network: CellNetwork,
    /// The newest job of each name, including ended ones until they are deleted.
    #[serde(with = "pairs")]
    pub jobs: SharedMap<JobKey, Arc<JobRecord>>,
    /// The releases of each stack.
    #[serde(default, with = "pairs", skip_serializing_if = "SharedMap::is_empty")]
    pub stacks: SharedMap<StackKey, Arc<Stack>>,
    /// The stacks that follow a git branch. Such a stack may have no jobs and no releases yet.
    #[serde(default, with = "pairs", skip_serializing_if = "SharedMap::is_empty")]
    pub followed: SharedMap<StackKey, Arc<Following>>,
    /// The stops, removals and restores that are open or have ended lately.
    #[serde(default, with = "pairs", skip_serializing_if = "SharedMap::is_empty")]
    pub operations: SharedMap<OperationId, Arc<Operation>>,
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
            former_key_holders: BTreeMap::new(),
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
            page_domain: None,
            page_changed_ms: 0,
            tokens: BTreeMap::new(),
            principals: BTreeMap::new(),
            removed_users: BTreeSet::new(),
            teams: Arc::default(),
            reissued_names: BTreeMap::new(),
            quotas: BTreeMap::new(),
            bounds: BTreeMap::new(),
            ceilings: BTreeMap::new(),
            clock_ms: 0,
            expired_ms: 0,
            last_service_address: 0,
            network: CellNetwork::default(),
            jobs: SharedMap::new(),
            stacks: SharedMap::default(),
            followed: SharedMap::default(),
            operations: SharedMap::default(),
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

/// The operation of an entry.
#[serde_with::apply(BTreeSet => #[serde(default, skip_serializing_if = "BTreeSet::is_empty")])]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// The first entry of a cell.
    CreateCell {
        cell: CellId,
        name: String,
        generation: u64,
    },
    /// Adds a node to the roster. Its name must be unused.
    Admit {
        node: NodeId,
        name: String,
    },
    /// Permanently removes a node from the roster. `proof` is the authority's signature in hex, which proves
    /// the removal to the node itself.
    Remove {
        node: NodeId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proof: Option<String>,
    },
    /// Starts a drain, or ends it if `on` is false. A draining node's tasks move to other nodes, and it gets
    /// no new ones.
    #[serde(alias = "drain_within")]
    Drain {
        node: NodeId,
        #[serde(default = "entry_format::drain_is_on")]
        on: bool,
        /// The node is about to leave the cell and gives up its vote.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        leaves: bool,
        /// Starts or continues the drain with a deadline, this long after the entry's `at_ms`. `on` and `leaves`
        /// are then ignored.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        within_ms: Option<u64>,
    },
    /// Sets labels of a node. A label without a value is removed.
    Label {
        node: NodeId,
        labels: BTreeMap<String, Option<String>>,
    },
    /// The last known address of a member: shown for nodes that are off, and used to find the cell again after all
    /// nodes were off.
    Address {
        node: NodeId,
        addr: String,
        /// Sets `Member::key_hash`, if the member has none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key_hash: Option<String>,
    },
    /// Records a node's mesh key and routes, and assigns the blocks of addresses that it needs.
    Network {
        node: NodeId,
        report: NodeNetwork,
    },
    /// Records how other nodes can reach a node.
    Reach {
        node: NodeId,
        reach: Reach,
    },
    /// Changes the role of a node, or what is entrusted to a worker.
    Worker(NodeId, WorkerStep),
    /// Creates a token. `hash` is the SHA-256 of its secret. It expires `ttl_ms` after the entry's `at_ms`.
    Token {
        hash: String,
        role: Role,
        /// The principal's name, for users and admins.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        uses: u32,
        ttl_ms: u64,
    },
    /// Atomically checks a token, counts its use and admits a new node. A retry by the same node with the
    /// same token gets the same response.
    Join {
        node: NodeId,
        name: String,
        token_hash: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        addr: Option<String>,
    },
    /// The holder of the key with this SHA-256 logs in as the principal that the token names.
    Login {
        key_hash: String,
        token_hash: String,
    },
    /// Adds a user, creates a sign-in link for them, or signs one of their browsers in or out.
    SignIn {
        user: Principal,
        step: SignInStep,
    },
    /// Grants rights to a user, or revokes them.
    Grant {
        principal: Principal,
        give: BTreeSet<String>,
        take: BTreeSet<String>,
    },
    /// Sets an owner's resource quota in a band.
    SetQuota {
        owner: String,
        band: Band,
        quota: NewQuota,
    },
    RemoveQuota {
        owner: String,
        band: Band,
    },
    /// Changes how much of the ledger an owner may have.
    SetBounds {
        owner: String,
        bounds: NewBounds,
    },
    /// Revokes a user's access. Their jobs keep running, and their name stays reserved while any job exists.
    RemoveUser {
        principal: Principal,
        /// Revokes only the login whose key hash starts with this prefix.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        login: Option<String>,
    },
    /// Creates an API token, which is stored by the hash of its secret.
    ApiToken {
        hash: String,
        token: ApiToken,
        ttl_ms: u64,
    },
    /// Revokes a token.
    RemoveToken {
        hash: String,
    },
    /// Changes settings of the cell. Absent ones keep their value.
    Set {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost_after_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        range: Option<Ipv4Net>,
        #[serde(default, skip_serializing_if = "model::is_default")]
        node_loss: NodeLossSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        domains: DomainSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        images: ImageSettings,
        #[serde(default, skip_serializing_if = "model::is_default")]
        logs: LogSettings,
    },
    /// Freezes the cell for `for_ms` after the entry's `at_ms`, or until `Thaw`.
    Freeze {
        for_ms: Option<u64>,
    },
    /// Ends the freeze. When the placer ends an expired freeze, it passes that freeze's `until_ms`.
    Thaw {
        until_ms: Option<u64>,
    },
    /// Enables the entries and rules up to this level, which all voters now support.
    RaiseLevel {
        level: u32,
    },
    /// Starts, continues or ends an upgrade of the agents.
    Upgrade(UpgradeStep),
    /// Starts, continues or ends a rotation of the cell's authority.
    Rotation(RotationStep),
    /// A placer begins to act; this entry's index is its activation.
    Activate {
        node: NodeId,
    },
    /// Creates or changes jobs atomically.
    #[serde(rename = "submit_all", alias = "submit")]
    Submit(Submissions),
    /// A user pauses, resumes, approves or rolls back a job's update.
    ControlUpdate {
        job: JobKey,
        verb: UpdateVerb,
    },
    /// The placer advances the job's update `update` from step number `seq`.
    StepUpdate {
        uid: Uid,
        update: u64,
        seq: u32,
        step: UpdateStep,
    },
    /// The placer has checked these tags of a stack.
    CheckTags {
        stack: StackKey,
        outcomes: BTreeMap<String, stacks::TagOutcome>,
    },
    /// The placer advances the release of a stack that has this number.
    StepRelease {
        stack: StackKey,
        release: u64,
        step: ReleaseStep,
    },
    /// A user begins to stop or remove jobs, or to restore volumes.
    Operate(Box<NewOperation>),
    /// The placer advances an operation that has had `after` steps.
    StepOperation {
        id: OperationId,
        after: u32,
        step: OperationStep,
    },
    /// The placer claims or fails a one-off command.
    OneOff {
        uid: Uid,
        step: OneOffStep,
    },
    /// Applies all of these commands, or none.
    Together(Vec<Command>),
    /// Begins, renews or removes a copy of a stack.
    Copy {
        stack: StackKey,
        step: CopyStep,
    },
    /// Changes what a stack follows, or records a report of its follower.
    Follow {
        stack: StackKey,
        step: FollowStep,
    },
    /// The placer starts scheduled runs, or fails batch jobs.
    StepTimed {
        steps: Vec<TimedStep>,
    },
    /// The placer records what the tasks of these jobs should request.
    Resize {
        jobs: Vec<Resize>,
    },
    /// A user starts a run of a job with a schedule.
    Trigger {
        job: JobKey,
        time: RunTime,
    },
    /// Stops a job, or one index of it until the index is restarted or the job is changed.
    Stop {
        job: JobKey,
        index: Option<u32>,
    },
    /// Stops a job that its configuration no longer describes.
    Prune {
        job: JobKey,
    },
    /// Deletes a job that has ended, with its versions.
    Delete {
        job: JobKey,
    },
    /// Restarts a job or one index, in place where it runs.
    Restart {
        job: JobKey,
        index: Option<u32>,
    },
    /// Changes the count in the job's document. If that is a range, pins the count instead.
    Scale {
        job: JobKey,
        count: u32,
        expect: Expect,
    },
    /// Lets a pinned count follow the load again.
    Unpin {
        job: JobKey,
        expect: Expect,
    },
    /// The placer changes the counts of autoscaled services.
    Autoscale {
        jobs: Vec<Autoscale>,
    },
    /// Creates a secret or a new version of it. `bytes` is the size of the value.
    SetSecret {
        secret: SecretKey,
        sealed: Sealed,
        bytes: u64,
        /// Whether `covey run` is setting the secret from a Compose file before it submits the jobs. A
        /// rollback of those jobs restores the previous value.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        by_run: bool,
    },
    /// Deletes a secret that no job needs.
    RemoveSecret {
        secret: SecretKey,
    },
    /// Changes alert rules, receivers or alert state, or creates a metrics token.
    Monitoring(Monitoring),
    /// Sets `Ledger::rebalancing`. Only the placer proposes it.
    Rebalancing(bool),
    /// A follow-up step after a recovery.
    Recovery(RecoveryStep),
    /// An admin configures backups or restores a snapshot.
    Backup(BackupStep),
    /// The placer ends and grants leases of strict singletons.
    Leases(LeaseChanges),
    /// Changes the records of where volumes are.
    Volumes(VolumeStep),
    /// Changes the record of a task's mirrored volumes.
    Mirror(MirrorStep),
    /// The placer orders or stores a domain's certificate.
    Domain(String, DomainStep),
    /// Serves the web page at a domain, or at none.
    SetPageDomain {
        domain: Option<String>,
    },
    /// The placer corrects wrong times, or deletes what has been kept long enough.
    Clock(ClockStep),
    /// Indexes of batch jobs that have completed.
    Complete {
        done: Vec<Completion>,
    },
}

/// What a user needs in order to propose a command. Admins may propose all commands.
pub(crate) enum Right<'a> {
    /// No user may propose the command.
    Admin,
    /// The right to change each job in [`Command::documents`], and all rights that its tasks need.
    SubmitJobs,
    /// The rights for each command of which it consists, or whose effects it has.
    OfParts,
    /// The right to change these jobs, and all rights that they use (see `access::entering`).
    ChangeJobs(Vec<&'a JobKey>),
    /// Like `ChangeJobs`, but the job's owner needs no further rights, because the command brings nothing into the job.
    OperateJob(&'a JobKey),
    /// The right to change this job. A user does not need the rights that the job uses.
    EndJob(&'a JobKey),
    /// The right to change the jobs of the secret's owner, and the rights of the jobs that use the secret.
    ChangeSecret(&'a SecretKey),
    /// The user must be the token's owner.
    CreateToken(&'a ApiToken),
    /// The user must be the owner of the API token with this hash.
    RemoveToken(&'a str),
    /// The user must be this one.
    BeUser(&'a Principal),
    /// The right to change the jobs of this owner.
    ActForOwner(&'a str),
}

impl Command {
    /// Submits one job on its own (see [`Submissions::alone`]).
    pub fn submit(job: JobKey, document: Value, images: BTreeMap<String, String>, expect: Expect) -> Command {
        Command::Submit(Submissions::one(job, document, images, expect))
    }

    /// Submits jobs together.
    pub fn submit_all(jobs: Vec<Submission>) -> Command {
        Command::Submit(Submissions { jobs, ..Submissions::default() })
    }

    /// Starts a drain without a deadline, or ends a drain.
    pub fn drain(node: NodeId, on: bool) -> Command {
        Command::Drain { node, on, leaves: false, within_ms: None }
    }

    /// Combines commands into one entry.
    pub fn together(commands: Vec<Command>) -> Command {
        <[Command; 1]>::try_from(commands).map_or_else(Command::Together, |[only]| only)
    }

    /// The lowest level at which a ledger accepts this command.
    pub fn level(&self) -> u32 {
        match self {
            Command::Label { labels, .. } if labels.contains_key(TEST_LABEL) => TEST_LEVEL,
            Command::Operate(_)
            | Command::StepOperation { .. }
            | Command::OneOff { .. }
            | Command::Together(_) => level::LEVEL_2_2,
            Command::Submit(new) if new.keeps_stopped => level::LEVEL_2_2,
            Command::Clock(_)
            | Command::Copy { .. }
            | Command::Follow { .. }
            | Command::SignIn { .. }
            | Command::Rotation(RotationStep::Dismiss)
            | Command::SetPageDomain { .. }
            | Command::StepRelease { .. }
            | Command::CheckTags { .. }
            | Command::StepUpdate { step: UpdateStep::Ready, .. } => level::LEVEL_2_1,
            Command::Set { images, .. } if !model::is_default(images) => level::LEVEL_2_1,
            Command::Grant { give, .. } if give.contains(access::grants::BUILD) => level::LEVEL_2_1,
            Command::ApiToken { token, .. } if token.rights.contains(access::grants::BUILD) => {
                level::LEVEL_2_1
            }
            Command::Mirror(step) => step.change.level(),
            Command::Grant { give, .. } if access::claims::has_new_claim(give) => level::LEVEL_2_1,
            Command::ApiToken { token, .. } if access::claims::has_new_claim(&token.rights) => {
                level::LEVEL_2_1
            }
            Command::ApiToken { token, .. } if token.read_only => level::LEVEL_2_1,
            Command::Monitoring(Monitoring::RemoveRule { name, .. }) if name == "volume-diverged" => {
                level::LEVEL_2_1
            }
            Command::Submit(new) if new.release.is_some() => {
                level_of_jobs(new.jobs.iter()).max(level::LEVEL_2_1)
            }
            Command::Submit(new) => level_of_jobs(new.jobs.iter()),
            Command::Backup(BackupStep::Restore(part)) => {
                let has_stacks = !part.stacks.is_empty() || !part.followed.is_empty();
                let mut users = part.cell.iter().flat_map(|cell| cell.users.values());
                let needs_2_1 = has_stacks || users.any(|user| user.read_only);
                let of_rest = if needs_2_1 { level::LEVEL_2_1 } else { level::first() };
                level_of_jobs(part.jobs.iter().map(|job| &job.submission)).max(of_rest)
            }
            _ => level::first(),
        }
    }

    /// Returns the right that a user needs for this command. A command that is not listed here is reserved for admins.
    pub(crate) fn right(&self) -> Right<'_> {
        match self {
            Command::Submit(_) | Command::Follow { step: FollowStep::Begin(_), .. } => Right::SubmitJobs,
            Command::Operate(_) | Command::Together(_) => Right::OfParts,
            Command::Follow { stack, step: FollowStep::End } => Right::EndJob(stack),
            Command::ApiToken { token, .. } => Right::CreateToken(token),
            Command::RemoveToken { hash } => Right::RemoveToken(hash),
            Command::SignIn { step: SignInStep::AddUser { .. }, .. } => Right::Admin,
            Command::SignIn { user, .. } => Right::BeUser(user),
            Command::Copy { stack, step: CopyStep::Begin(_) | CopyStep::Renew { .. } | CopyStep::End } => {
                Right::EndJob(stack)
            }
            Command::ControlUpdate { job, verb: UpdateVerb::Rollback { .. } } => {
                Right::ChangeJobs(Vec::from([job]))
            }
            Command::ControlUpdate { job, .. }
            | Command::Trigger { job, .. }
            | Command::Restart { job, .. }
            | Command::Unpin { job, .. }
            | Command::Scale { job, .. } => Right::OperateJob(job),
            Command::Stop { job, .. } | Command::Prune { job } | Command::Delete { job } => {
                Right::EndJob(job)
            }
            Command::SetSecret { secret, .. } | Command::RemoveSecret { secret } => {
                Right::ChangeSecret(secret)
            }
            Command::Monitoring(change) if let Some(owner) = change.owner() => Right::ActForOwner(owner),
            Command::Volumes(step) if !step.keys().is_empty() => {
                Right::ChangeJobs(step.keys().into_iter().map(|key| &key.job).collect())
            }
            Command::Mirror(step) if step.change.is_by_user() => {
                Right::ChangeJobs(Vec::from([&step.key.job]))
            }
            _ => Right::Admin,
        }
    }

    /// Returns the jobs whose resource requests this command can increase. Rollbacks are checked separately.
    pub(crate) fn growing_jobs(&self) -> Vec<&JobKey> {
        match self {
            Command::Scale { job, .. } | Command::Unpin { job, .. } | Command::Restart { job, .. } => {
                Vec::from([job])
            }
            _ => self.documents().into_iter().map(|(job, _)| job).collect(),
        }
    }

    /// Returns the owners of the jobs whose tasks this command may start with another image or other data.
    pub(crate) fn owners_of_started_jobs(&self) -> BTreeSet<&str> {
        match self {
            Command::Together(parts) => parts.iter().flat_map(Command::owners_of_started_jobs).collect(),
            Command::Operate(new) => BTreeSet::from([new.owner.as_str()]),
            Command::Restart { job, .. } | Command::ControlUpdate { job, .. } => {
                BTreeSet::from([job.owner.as_str()])
            }
            _ => self.documents().into_iter().map(|(job, _)| job.owner.as_str()).collect(),
        }
    }

    /// Returns the sealed values that this command stores.
    pub(crate) fn sealed(&self) -> Vec<&Sealed> {
        match self {
            Command::SetSecret { sealed, .. } => [sealed].into(),
            Command::Copy { step: CopyStep::Begin(new), .. } => {
                new.variables.iter().map(|it| &it.sealed).collect()
            }
            Command::Submit(new) => {
                new.release.iter().flat_map(|release| &release.secrets).map(|new| &new.sealed).collect()
            }
            Command::Follow { step: FollowStep::Begin(new), .. } => {
                new.credential.iter().map(|it| &it.sealed).collect()
            }
            Command::Domain(_, DomainStep::Issued(certificate)) => [&certificate.key].into(),
            Command::Backup(BackupStep::Store(Some(store))) => [&store.sealed].into(),
            Command::Monitoring(Monitoring::Set { receivers, .. }) => {
                receivers.values().map(|it| &it.url).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the jobs that this command submits, with their documents.
    pub fn documents(&self) -> Vec<(&JobKey, &Value)> {
        match self {
            Command::Submit(new) => new.documents(),
            Command::Together(parts) => parts.iter().flat_map(Command::documents).collect(),
            Command::Follow { step: FollowStep::Begin(new), .. } => {
                vec![(&new.follower.job, &new.follower.document)]
            }
            _ => Vec::new(),
        }
    }
}

/// Returns the highest level that a key or an alert rule of these jobs needs.
fn level_of_jobs<'a>(jobs: impl Iterator<Item = &'a Submission>) -> u32 {
    jobs.map(|job| JOB.level_of(&job.document).max(level_of_rules(&job.document)))
        .fold(level::first(), u32::max)
}

impl Ledger {
    /// Passes a command to the function that executes it.
    pub(crate) fn execute(&mut self, at: &Context<'_>, command: &Command) -> Result<Answer, Refusal> {
        match command {
            // The caller handles these commands: a `Context` needs a cell, and each part has its own checks.
            Command::CreateCell { .. } | Command::Together(_) => Ok(UNCHANGED),
            Command::Admit { node, name } => Ok(Answer::done(self.add_member(at, *node, name, None)?.1)),
            Command::Remove { node, proof } => self.remove(*node, proof.as_deref()),
            Command::Drain { node, on, leaves, within_ms } => self.drain(at, *node, *on, *leaves, *within_ms),
            Command::Label { node, labels } => self.label(*node, labels),
            Command::Address { node, addr, key_hash } => self.address(*node, addr, key_hash.as_deref()),
            Command::Network { node, report } => self.record_network(*node, report),
            Command::Reach { node, reach } => self.record_reach(*node, reach),
            Command::Worker(node, step) => self.step_worker(*node, step),
            Command::Token { hash, role, name, uses, ttl_ms } => {
                let name = name.as_deref();
                self.token(at, &NewToken { hash, role: *role, name, uses: *uses, ttl_ms: *ttl_ms })
            }
            Command::Join { node, name, token_hash, addr } => {
                self.join(at, *node, name, addr.as_deref(), token_hash)
            }
            Command::Login { key_hash, token_hash } => self.login(at, key_hash, token_hash),
            Command::SignIn { user, step } => self.step_sign_in(at, user, step),
            Command::Grant { principal, give, take } => self.change_rights(at, principal, give, take),
            Command::Set { lost_after_ms, range, node_loss, domains, images, logs } => {
                let log_forwarding = self.changed_log_forwarding(logs, at.ms)?;
                self.set(*lost_after_ms, *range, *node_loss, domains, images, log_forwarding)
            }
            Command::Freeze { for_ms } => self.begin_freeze(at, *for_ms),
            Command::Thaw { until_ms } => Ok(self.thaw(at, *until_ms)),
            Command::RaiseLevel { level } => self.finish_upgrade(at, *level),
            Command::Upgrade(step) => self.step_upgrade(at, step),
            Command::Rotation(step) => self.step_rotation(at, step),
            Command::SetQuota { owner, band, quota } => self.set_quota(at, owner, *band, quota),
            Command::RemoveQuota { owner, band } => self.remove_quota(owner, *band),
            Command::SetBounds { owner, bounds } => self.set_bounds(owner, *bounds),
            Command::RemoveUser { principal, login } => self.remove_owner(at, principal, login.as_deref()),
            Command::ApiToken { hash, token, ttl_ms } => self.create_api_token(at, hash, token, *ttl_ms),
            Command::RemoveToken { hash } => self.remove_token(hash),
            Command::Activate { node } => self.activate(at, *node),
            Command::Submit(new) => self.submit_and_release(at, new),
            Command::ControlUpdate { job, verb } => self.control_update(at, job, *verb),
            Command::StepUpdate { uid, update, seq, step } => {
                Ok(self.step_update(at, *uid, *update, *seq, step))
            }
            Command::CheckTags { stack, outcomes } => Ok(self.record_tags(at, stack, outcomes)),
            Command::StepRelease { stack, release, step } => Ok(self.step_release(at, stack, *release, step)),
            Command::OneOff { uid, step } => Ok(self.step_one_off(at, *uid, step)),
            Command::Operate(new) => self.begin_operation(at, new),
            Command::StepOperation { id, after, step } => Ok(self.step_operation(at, *id, *after, step)),
            Command::Copy { stack, step } => self.step_copy(at, stack, step),
            Command::Follow { stack, step } => self.step_following(at, stack, step),
            Command::Resize { jobs } => Ok(self.resize(jobs)),
            Command::StepTimed { .. } if self.freeze.is_some() => Ok(UNCHANGED),
            Command::StepTimed { steps } => Ok(self.step_timed(at, steps)),
            Command::Trigger { job, time } => self.trigger(at, job, time),
            Command::Stop { job, index } => self.stop(at, job, *index),
            Command::Prune { job } => self.prune_job(at, job),
            Command::Delete { job } => self.check_not_follower(job).and_then(|()| self.delete(job)),
            Command::Restart { job, index } => self.restart(at, job, *index),
            Command::Scale { job, count, expect } => self.scale(at, job, *count, expect),
            Command::Unpin { job, expect } => self.unpin(at, job, expect),
            Command::Autoscale { jobs } => Ok(self.autoscale(at, jobs)),
            Command::Rebalancing(open) => Ok(store(&mut self.rebalancing, *open)),
            Command::SetSecret { secret, sealed, bytes, by_run } => {
                self.set_secret(at, secret, sealed, *bytes, *by_run)
            }
            Command::RemoveSecret { secret } => self.remove_secret(secret),
            Command::Monitoring(command) => self.apply_monitoring(at, command),
            Command::Recovery(step) => self.step_recovery(at, step),
            Command::Backup(step) => self.step_backup(at, step),
            Command::Leases(changes) => Ok(self.change_leases(at, changes)),
            Command::Volumes(step) => self.step_volumes(at, step),
            Command::Mirror(step) => self.step_mirror(at, step),
            Command::Domain(name, step) => self.step_domain(at, name, step),
            Command::SetPageDomain { domain } => self.set_page_domain(at, domain.as_deref()),
            Command::Clock(step) => Ok(self.step_clock(at.ms, *step)),
            Command::Complete { done } => Ok(self.complete(at, done)),
        }
    }

    /// Checks a command that starts tasks of a stored job: the user may have lost a right since the job was submitted.
    pub(crate) fn authorize_new_tasks(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Refusal> {
        match command {
            Command::Scale { job, count, .. } => self.authorize_growth(principal, job, *count),
            Command::Unpin { job, .. } => self.authorize_growth(principal, job, u32::MAX),
            Command::Trigger { job, .. } | Command::ControlUpdate { job, verb: UpdateVerb::Resume }
                if self.jobs.get(job).is_some_and(|record| record.schedule.is_some()) =>
            {
                self.authorize_growth(principal, job, u32::MAX)
            }
            Command::Restart { job, index } if self.revives(job, *index) => {
                self.authorize_growth(principal, job, u32::MAX)
            }
            Command::ControlUpdate { job, verb: UpdateVerb::Rollback { to } } => {
                self.authorize_rollback(principal, job, *to)
            }
            _ => Ok(()),
        }
    }
}
