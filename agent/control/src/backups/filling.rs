//! Puts the data of one task into the volumes of another: from a backup, or straight from the volumes.

use api::documents::backups::VolumesCopied;
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    volume::VolumeKey,
};

use super::{Backups, unexpected};

/// What a task can give to another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// The volumes that have the data. They may belong to another index or job than the task that mounts them.
    pub source: VolumeKey,
    pub supply: Supply,
    /// The names of the volumes.
    pub names: Vec<String>,
    /// The size of the files.
    pub bytes: u64,
    /// The time of the data, in milliseconds since 1970.
    pub time_ms: u64,
}

/// Where the data of an [`Offer`] is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Supply {
    /// In the backup with this id, which any node can restore.
    Backup(String),
    /// In the volumes on this node. Only that node can make the copy, and it needs room for twice the data meanwhile.
    Live(NodeId),
}

/// Finds out what the task `source` would give, without copying anything: its newest backup that is not a dump, or
/// with `live` its volumes.
///
/// # Errors
/// Says why the data cannot be copied, or that `by` may not enter the task.
pub async fn inspect(
    _backups: &Backups,
    _by: &Principal,
    _source: &VolumeKey,
    _live: bool,
) -> Result<Offer, Refusal> {
    Err(unexpected())
}

/// Creates the volumes `target` on `node`, which becomes their home. The target's job need not exist. The caller must
/// have checked that `by` may change it. Dropping the future cancels the copy.
///
/// # Errors
/// Refuses a target that has volumes. A failure leaves nothing behind.
pub async fn fill(
    _backups: &Backups,
    _by: &Principal,
    _offer: &Offer,
    _target: &VolumeKey,
    _node: NodeId,
) -> Result<VolumesCopied, Refusal> {
    Err(unexpected())
}
