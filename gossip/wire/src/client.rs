//! Requests of clients, and the replies of nodes.

mod change;

use placement::{
    ids::{Principal, RequestId, Uid, Version},
    ledger::Origin,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::change::{ChangeCall, VolumeChange};
use crate::{AttachCall, LogPosition, Secret, audit::AuditFilter, usage::UsageBy};

/// A client's first frame on a stream. The node answers with `Reply` frames.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub protocol: String,
    /// The name that the client claims. The node that takes the request replaces it by the user that the kernel or the
    /// certificate names.
    pub principal: Option<Principal>,
    /// Chosen by the client. Repeating a request with the same id has no further effect.
    pub id: RequestId,
    pub call: Call,
}

/// The operations: one for each verb that needs a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Read(ReadCall),
    Change(ChangeCall),
    Attach(AttachCall),
    /// Limits, reservations and usage, as the nodes report them now: a `documents::usage::Usage`.
    Usage {
        by: UsageBy,
    },
    /// The same by nodes, bands and tasks: a `documents::usage::Top`.
    Top,
    /// Suggested limits for a job, or for all jobs: a `documents::advice::Advice`.
    Advise {
        job: Option<JobName>,
        /// From 0 to 1: the accepted share of time in which a task is throttled, and the accepted probability that it
        /// is killed within a day.
        risk: f64,
        /// The minimum length of the usage history for a suggestion.
        enough_ms: u64,
    },
    /// The latest events, oldest first: a `List<EventRecord>`. With `follow` each event is an `Item`, without end.
    Events(crate::EventsCall),
    /// Usage over the last hour, day or week: a `series::Series`.
    Series(crate::series::SeriesCall),
    /// What tasks have used since a time: a `series::PastUsage`.
    UsageSince(crate::series::UsageSinceCall),
    /// A statement over the history: `Progress` frames, then a `sql::SqlAnswer`.
    Sql(crate::sql::SqlCall),
    /// The same with any number of rows: `Item`s with `sql::ExportPart`s.
    Export(crate::sql::SqlCall),
    /// The tables and examples of `Sql`: a `sql::SqlCatalog`.
    SqlCatalog,
    /// The kept series of a task, or the present values of those that the selector matches: a `monitoring::TaskMetrics`.
    Metrics {
        job: JobName,
        index: u32,
        select: Option<String>,
    },
    /// The audit log, oldest first: a `List<audit::AuditEntry>`. With `follow` each entry is an `Item`, without end.
    Audit {
        filter: AuditFilter,
        follow: bool,
    },
    /// Where the ready tasks of a job, or of all jobs, listen: a `List<documents::endpoint::Endpoint>`. With `follow` an `Item`
    /// with a `documents::endpoint::Service` for each job, at once and after each change, without end.
    Endpoints {
        job: Option<JobName>,
        follow: bool,
    },
    /// Sends the job's `documents::job::JobDetails` at once and after each change, until it is settled (a service: `count`
    /// tasks of its newest version are running and healthy; batch: all succeeded) or cannot settle. Then `End`.
    Watch {
        job: JobName,
    },
    /// `Log` frames of the newest run, or of the previous one with `previous`. With `follow` they continue over
    /// restarts until the task has ended for good. A client that reconnects sets `from`: it gets everything after these
    /// positions and continues as with `follow`. `tail` is ignored then.
    Logs {
        job: JobName,
        index: u32,
        follow: bool,
        previous: bool,
        tail: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<LogPosition>,
        /// Skips what was written before this time (milliseconds since 1970), as exactly as the node has recorded it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since_ms: Option<u64>,
    },
    /// Loads an image from an archive or directory. The node reads it, so it must run on the client's machine.
    /// `Progress` frames, then a `List<documents::image::Image>` of the loaded images.
    ImageLoad {
        /// An absolute path.
        path: String,
        name: Option<String>,
    },
    /// Loads an image from an archive of the client, which is not compressed. After an empty `Item` the client sends its bytes.
    /// The rest of the answer is that of `ImageLoad`. Of a user who is no admin, the name counts only for him.
    ImageUpload {
        name: String,
        bytes: u64,
    },
    /// A `List<documents::image::Image>`.
    ImageLs,
    /// Answered by a `documents::image::ImageRemoved`.
    ImageRm {
        reference: String,
    },
    /// Resolves the name at the image's registry and fetches the image from other nodes or from the registry.
    /// `Progress` frames, then a `List<documents::image::Image>` with this image.
    ImagePull {
        reference: String,
    },
    /// Resolves the name as a submission would, and fetches the image's description. Answered by a
    /// `documents::image::ImagePorts`.
    ImagePorts {
        reference: String,
    },
    /// Removes images that no job uses, and that were unused for this long, from all nodes. Answered by a
    /// `documents::image::ImagesPruned`.
    ImagePrune {
        unused_ms: u64,
        /// Also images that were loaded from files, which cannot be pulled again.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        loaded: bool,
    },
    /// Stores credentials for a registry on all nodes. The node that takes the request tries them first. Answered by a
    /// `documents::image::RegistryLogin`.
    ImageLogin {
        registry: String,
        user: String,
        password: Secret,
    },
    /// Removes the credentials. Answered like `ImageLogin`.
    ImageLogout {
        registry: String,
    },
    /// Removes the volumes of a job's index, or only the one called `name`, from all nodes that answer or only from the
    /// node `on`. Refused while a task there uses one of them. Answered by a
    /// `documents::volume::VolumesRemoved`.
    VolumeRm {
        job: JobName,
        index: u32,
        name: Option<String>,
        on: Option<String>,
        /// Only find out what would be deleted.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    /// All volumes, also those on nodes that are gone: a `List<documents::volume::Volumes>`.
    VolumeLs,
    /// The secrets of the owners whose jobs the user may read, without values: a `List<documents::secret::KnownSecret>`.
    SecretLs,
    /// Makes a key for the HTTPS port of the node that takes the request: an `http::Link`.
    NewHttpKey(crate::http::NewKey),
    /// Ends the user's keys on that node: an `http::KeysEnded`.
    EndHttpKeys,
    /// The jobs, settings and rights of the cell: `Item`s with the `snapshot::SnapshotPart`s of a file.
    Snapshot,
    /// Stores a binary of covey on the node that takes the request. After an empty `Item` the client sends its bytes. Answered by a
    /// `documents::upgrade::Uploaded`.
    UpgradeUpload {
        digest: String,
        bytes: u64,
    },
    /// The newest upgrade of the agents: a `documents::upgrade::Upgrade`.
    UpgradeStatus,
    /// The newest rotation of the cell's authority: a `documents::rotation::Rotation`. With `wait_for`, `Progress` frames come first, until
    /// the rotation with that id is done.
    Rotation {
        wait_for: Option<u64>,
    },
    /// Backups of volumes, and snapshots with secrets.
    Backup(crate::backup::BackupCall),
    /// Diagnoses the cell: a `documents::doctor::Doctor`.
    Doctor,
    /// The node that takes the request recovers the cell: a `documents::recovery::Recovered`.
    Recover(crate::recovery::RecoverCall),
    /// That node trusts the new authority of its cell: a `documents::recovery::Trusted`.
    Trust {
        address: String,
        fingerprint: String,
        /// Of a token, for a node that has missed a rotation.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secret: Option<Secret>,
    },
    /// Stops orphaned containers on a node's host. None: on that of the node that takes the request. Answered by a
    /// `documents::node::Pruned`.
    NodePrune {
        node: Option<String>,
    },
    /// The node that takes the request stops its copies of a job, or of one index, without the placer. `Progress` frames, then a
    /// `documents::change::StoppedHere`.
    StopHere {
        job: JobName,
        index: Option<u32>,
    },
    /// The node that takes the request stops all its containers, because its machine is shutting down. `Progress` frames, then a
    /// `documents::node::ShutDown`.
    NodeShutdown,
    /// The node that takes the request leaves the cell: it is drained, gives up its vote and is removed, and its agent
    /// exits. Tasks that found no other node until the deadline are stopped. `Progress` frames, then a
    /// `documents::node::Left`.
    Leave {
        deadline_ms: Option<u64>,
    },
}

/// Reads the cell's state. The placer answers; while there is none, all nodes do, each for itself. The answer is one `Item`
/// with the whole document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadCall {
    /// A `List<documents::node::Node>`.
    Nodes,
    /// A `List<documents::job::JobSummary>`.
    Jobs,
    /// A `documents::job::JobDetails`.
    Job { job: JobName },
    /// The versions of a job, newest first: a `List<documents::job::HistoryItem>`.
    History { job: JobName },
    /// What a `Run` of these documents would change: a `documents::diff::Diff`.
    Diff {
        documents: Vec<Value>,
        owner: Option<String>,
        /// As for `Run`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keep_images: bool,
    },
    /// A `List<documents::task::Task>`.
    Tasks { job: Option<JobName> },
    /// A `Single<documents::task::Task>`.
    Task { job: JobName, index: u32 },
    /// A `List<documents::why::Why>`; of one index a `Single`.
    Why { job: JobName, index: Option<u32> },
    /// The largest tasks that would be placed now: a `List<documents::why::Fit>`.
    Fit,
    /// A `Single<documents::whatif::WhatIf>`; for how many more tasks fit, a `Single<documents::whatif::More>`.
    WhatIf(crate::WhatIfCall),
    /// The cell itself: a `Single<documents::cell::Cell>`.
    Cell,
    /// The users and admins who have logged in: a `List<documents::cell::User>`.
    Principals,
    /// The quotas of all owners: a `Single<documents::cell::Quotas>`.
    Quotas,
    /// A `List<documents::cell::KnownToken>`.
    Tokens,
    /// All that is wrong in the cell: a `problems::Problems`.
    Problems,
    /// A `monitoring::Alerts`.
    Alerts,
    /// A `summary::CellSummary`.
    Summary,
    /// A `summary::FoundJobs`.
    FindJobs(crate::summary::JobFilter),
    /// A `summary::JobOverview`. The task `index` is among its tasks, if the job has it.
    JobOverview { job: JobName, index: Option<u32> },
    /// A `summary::NodeOverview`. `node`: a name or an id.
    NodeOverview { node: String },
}

impl From<ReadCall> for Call {
    fn from(call: ReadCall) -> Call {
        Call::Read(call)
    }
}

impl From<ChangeCall> for Call {
    fn from(call: ChangeCall) -> Call {
        Call::Change(call)
    }
}

/// A job's name as users write it: `NAME` for their own jobs, `OWNER/NAME` for any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobName {
    pub owner: Option<String>,
    pub name: String,
}

impl JobName {
    /// Splits the text, without checking its parts.
    pub fn split(text: &str) -> JobName {
        let (owner, name) = text.split_once('/').map_or((None, text), |(owner, name)| (Some(owner), name));
        JobName { owner: owner.map(Into::into), name: name.into() }
    }
}

impl std::fmt::Display for JobName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.owner.iter().try_for_each(|owner| write!(f, "{owner}/"))?;
        f.write_str(&self.name)
    }
}

/// One of several jobs. The fields are those of `ChangeCall::Run`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunJob {
    pub document: Value,
    pub read: Option<ReadVersion>,
    /// The configuration that the document was rendered from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// The version that a client has read, for compare-and-set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadVersion {
    pub uid: Uid,
    pub version: Version,
    /// The number of changes that users have made. 0: not known.
    #[serde(default)]
    pub revision: u64,
}
