//! Messages that nodes exchange about backups and moves of volumes.

use api::{
    backups::{FilesRequest, NewStore},
    documents::{
        backups::{Backup, VolumesCopied},
        volumes::VolumeFiles,
    },
};
use ledger::SecretKey;
use model::{
    ids::{Generation, JobKey, NodeId, Principal},
    volume::VolumeKey,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupRequest {
    /// Requests the store's credentials from a node with the cell's authority. The response is `Store`.
    Store,
    /// Requests the next batch of secrets from a node with the cell's authority. `by` is the admin who is
    /// saving a snapshot. The response is `Secrets`.
    Secrets { recipient: String, after: Option<SecretKey>, by: Principal },
    /// Asks the placer which nodes have a task's volumes. The response is `Holders`.
    Holders { job: JobKey, index: u32 },
    /// Asks the placer for a node that the job may use, preferably the sender. The response is `Home`.
    Home { job: JobKey },
    /// Runs one step. The node sends any number of `Working` frames, followed by the step's response. Closing
    /// the stream cancels the step.
    Step { job: JobKey, index: u32, step: Step, by: Option<Principal> },
    /// Tells the node that has the volumes to move them. Without `to`, that node chooses the target. It sends
    /// any number of `Working` frames, followed by `Moved`.
    Move { job: JobKey, index: u32, to: Option<NodeId>, by: Principal },
    /// Sent by the source of a move to the target. Once the target responds with `Ready`, the source sends
    /// `Upload` frames. The target sends `Flushed` after each pass, `Installed` at the end, and `Working`
    /// in between.
    Receive { job: JobKey, index: u32 },
}

/// One pass of a move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopySummary {
    /// The names of the volumes.
    pub names: Vec<String>,
    /// The total size of the files in the volumes.
    pub bytes: u64,
    /// How many bytes this pass sent.
    pub sent_bytes: u64,
}

/// An operation that one node performs on a task's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Makes a backup. The response is `Copied`.
    Save,
    /// Deletes the volumes that a move installed with this generation, unless a task has used them. The
    /// `InUse` response reports whether one has.
    Discard { generation: Generation },
    /// Replaces the volumes and marks them as used by a copy of this generation. The response is `Copied`.
    Restore { backup: Option<String>, generation: Generation, replace: bool },
    /// Like `Restore`, with the data of another task.
    Fill(Box<Fill>),
    /// Checks whether a task is using the volumes. The response is `InUse`.
    Look,
    /// Measures the volumes. The response is `Copied`, with their names and size, and the present time.
    Measure,
    /// Like `Look`, but fails if the disk has no room for `bytes`.
    CheckRoom { bytes: u64 },
    /// Lists or deletes files. The response is `Files`.
    Files(FilesRequest),
}

/// The parameters of [`Step::Fill`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fill {
    pub source: VolumeKey,
    /// The id of a backup of `source`. Without one, its volumes are copied, which must be on the same node.
    pub backup: Option<String>,
    pub renamed: Option<RenamedVolume>,
    pub generation: Generation,
    pub replace: bool,
}

/// A volume that has another name in the target of a [`Fill`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RenamedVolume {
    pub from: String,
    pub to: String,
}

/// The response to a [`BackupRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupResponse {
    Store(NewStore),
    /// A batch of secrets. `sealed` is one of `snapshot::SavedSecrets::parts`, and `last` is the last secret
    /// in it. When no secrets remain, `last` is `None` and the batch is empty.
    Secrets {
        sealed: String,
        count: usize,
        last: Option<SecretKey>,
        /// Only set in the first response. See `snapshot::SavedSecrets::receivers`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        receivers: Option<String>,
    },
    /// The nodes that have the volumes, ordered from oldest to newest data.
    Holders(Vec<Holder>),
    /// `None` if the job may use no live full node.
    Home(Option<NodeId>),
    Working,
    Copied {
        backup: Backup,
        warning: Option<String>,
    },
    /// Whether a task on the node uses the volumes.
    InUse(bool),
    /// The target of a move has the images, and waits for the files.
    Ready,
    Flushed(CopySummary),
    Installed,
    Moved(VolumesCopied),
    Files(VolumeFiles),
}

/// A node that has volumes of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Holder {
    /// The generation of the newest copy that used the volumes.
    pub generation: Generation,
    pub node: NodeId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_disk: bool,
}

/// A scheduled backup or snapshot that has failed or is late.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissedBackup {
    /// The task's job and index, or `None` for the cell's snapshot.
    pub task: Option<(JobKey, u32)>,
    /// The reason for the failure, in a form that any user may read. `None` if the backup has not finished
    /// yet.
    pub failure: Option<String>,
    /// Whether the backup needed a longer pause than the job allows. Such a backup need not be a scheduled one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_long_pause: bool,
    /// The last success on this node, in milliseconds since 1970.
    pub last_ms: Option<u64>,
}
