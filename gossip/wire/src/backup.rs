//! The messages of backups and snapshots (docs/backups.md).

use placement::{
    ids::{Generation, JobKey, NodeId, Principal},
    ledger::SecretKey,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Secret,
    documents::{
        backup::{Backup, VolumesCopied},
        volume::VolumeFiles,
    },
};

/// A request about the files in one volume. Paths are relative to the volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FilesRequest {
    /// Lists a directory.
    List { volume: String, path: String },
    /// Deletes files, and directories with their content.
    Delete { volume: String, paths: Vec<String> },
}

/// A store with all that opens it. Its JSON is what the ledger has sealed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewStore {
    /// An absolute path, or `s3:URL/BUCKET[/PREFIX]`.
    pub url: String,
    /// Of its repositories.
    pub password: Secret,
    /// For S3; else empty.
    pub region: String,
    pub key_id: String,
    pub secret_key: Secret,
}

/// A request to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupRequest {
    /// A node with the cell's authority answers by `Store`.
    Store,
    /// A node with the cell's authority answers by `Secrets`, with the next ones. `by`: the admin who saves a snapshot.
    Secrets { recipient: String, after: Option<SecretKey>, by: Principal },
    /// The placer answers by `Holders`.
    Holders { job: JobKey, index: u32 },
    /// Answered by any number of `Working`, then as the step says. It is cancelled when the stream ends.
    Step { job: JobKey, index: u32, step: Step, by: Option<Principal> },
    /// To the node that has the volumes. Answered by any number of `Working`, then by `Moved`. Without `to`, that node chooses one.
    Move { job: JobKey, index: u32, to: Option<NodeId>, by: Principal },
    /// From the source of a move to its target. After the response `Ready`, the source sends [`Upload`] frames. The target responds with
    /// `Flushed` to each pass, and with `Installed` at the end. It sends `Working` in between.
    Receive { job: JobKey, index: u32 },
}

/// What the source of a move sends to the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upload {
    /// So many raw bytes for the receiving process follow this frame.
    Data { bytes: u32 },
    /// The tasks are stopped, so the copy gets priority over other work.
    Hurry,
    /// Makes the copy the volumes of the index, with this generation.
    Install { generation: Generation },
}

/// One pass of a move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopySummary {
    /// The names of the volumes.
    pub names: Vec<String>,
    /// The size of their files.
    pub bytes: u64,
    /// How much of that the pass has sent.
    pub sent_bytes: u64,
}

/// What one node does with the volumes of an index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Makes a backup. Answered by `Copied`.
    Save,
    /// Deletes the volumes that a move has installed with this generation, unless a task has used them. Answered by `InUse`, which says
    /// whether one has.
    Discard { generation: Generation },
    /// Replaces the volumes, which then count as used by a copy of this generation. Answered by `Copied`.
    Restore { backup: Option<String>, generation: Generation, replace: bool },
    /// Answered by `InUse`.
    Look,
    /// The same, but refused if the disk has no room for so many bytes.
    CheckRoom { bytes: u64 },
    /// Answered by `Files`.
    Files(FilesRequest),
}

/// The answer to a [`BackupRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupResponse {
    Store(NewStore),
    /// `sealed`: one of `snapshot::SavedSecrets::parts`. `last`: its last secret. None: there are no more, and it is empty.
    Secrets {
        sealed: String,
        count: usize,
        last: Option<SecretKey>,
        /// Only in the first answer: see `snapshot::SavedSecrets::receivers`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        receivers: Option<String>,
    },
    /// The newest data last.
    Holders(Vec<Holder>),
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
    /// Of the newest copy that has used them.
    pub generation: Generation,
    pub node: NodeId,
}

/// A scheduled backup or snapshot that has failed or is late.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissedBackup {
    /// The job and the index. None: the snapshot of the cell.
    pub task: Option<(JobKey, u32)>,
    /// Why it has failed, as all users may read it. None: it has not ended yet.
    pub failure: Option<String>,
    /// The last success on this node, in milliseconds since 1970.
    pub last_ms: Option<u64>,
}
