//! The messages of backups and snapshots (docs/backups.md).

use model::ids::Generation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JobName, Secret};

/// The task whose data is put into the volumes of another task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataSource {
    pub job: JobName,
    pub index: u32,
    /// Copies straight from the volumes, within the job's `max_pause`, instead of from a backup. This needs no store.
    #[serde(default)]
    pub live: bool,
}

/// A request about the files in one volume. Paths are relative to the volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FilesRequest {
    /// Lists a directory.
    List { volume: String, path: String },
    /// Deletes files, and directories with their content.
    Delete { volume: String, paths: Vec<String> },
}

/// A store's location and credentials. The ledger keeps them as sealed JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewStore {
    /// An absolute path, or `s3:URL/BUCKET[/PREFIX]`.
    pub url: String,
    /// The password for the store's repositories.
    pub password: Secret,
    /// The S3 region. Like the keys, it is empty for other kinds of store.
    pub region: String,
    pub key_id: String,
    pub secret_key: Secret,
}

/// What the source of a move sends to the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upload {
    /// This frame is followed by `bytes` raw bytes for the receiving process.
    Data { bytes: u32 },
    /// The tasks are stopped, so the copy gets priority over other work.
    Hurry,
    /// Installs the copy as the task's volumes, with this generation.
    Install { generation: Generation },
}
