//! What a primary tells its shell.

use serde::{Deserialize, Serialize};

use crate::{
    disk::DiskError,
    message::{LinkId, Request},
};
use model::mirror::PairChange;

/// The shell's name for a flush of the file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlushId(pub u64);

/// Work for the shell, which starts it in order and without blocking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Queue the request on this connection. The primary bounds the queue.
    Send(LinkId, Request),
    /// Close this connection, drop its queue, and connect again after a short pause.
    Close(LinkId),
    /// Sync the disk image in the background, then call `synced`. Only one sync runs at a time.
    Sync,
    /// Acknowledge this flush.
    FlushDone(FlushId),
    /// Fail this flush, because the primary has ended.
    FlushFailed(FlushId),
}

/// The change that a primary wants from the ledger. It may be repeated, delayed or lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairRequest {
    pub revision: u64,
    pub change: PairChange,
}

/// Why a copy cannot start as the primary.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    #[error("the copy is incomplete, because it is new or its resync has not finished")]
    Inconsistent,
    #[error("a primary has already run in this epoch")]
    EpochUsed,
    #[error("the cell was recovered, and another copy may be newer")]
    InDoubt,
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Why a primary has ended. The shell then fails all requests, including reads.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum End {
    #[error("the primary was stopped")]
    Stopped,
    #[error("the primary has been replaced")]
    Deposed,
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Why the last connection to the secondary ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LinkProblem {
    #[error("the connection to the secondary was lost")]
    Lost,
    #[error("the secondary does not respond")]
    Silent,
    #[error("the secondary's disk does not respond")]
    Stuck,
    #[error("the secondary's disk has failed")]
    Failed,
    #[error("the secondary sent an invalid response")]
    Invalid,
}

/// The progress or result of comparing two copies that are in sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    pub state: VerificationState,
    pub total_chunks: u64,
    pub compared_chunks: u64,
    pub differing_chunks: u64,
}

/// What a [`Verification`] is for. If two are requested, the later variant applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VerificationMode {
    /// Nobody waits for the result, so the disks are read slowly.
    Background,
    Check,
    /// A secondary that differs is resynced, but only after the primary has read its whole disk image without an
    /// error and the ledger has marked the secondary as out of sync.
    Repair,
}

/// Whether a [`Verification`] has ended, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationState {
    Running,
    Finished,
    /// The connection ended first.
    Interrupted,
}
