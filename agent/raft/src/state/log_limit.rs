//! Limits the size of the log in bytes. openraft only counts entries, but a single entry can be several
//! megabytes. Also drops the entries of a lower ledger level, so that no voter has to replay them.

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use host::reserved_file::{Reserve, ReserveState};
use openraft::{LogIdOptionExt, Raft};

use crate::TokioTypeConfig;

/// The log may always grow by this much between two snapshots. In a larger ledger it grows by the size of a snapshot, so that writing
/// snapshots never costs more than writing entries.
pub(crate) const MIN_SNAPSHOT_INTERVAL_BYTES: usize = 16 << 20;
/// The same on a full disk, where the log has to fit into the file's reserve.
const FULL_DISK_SNAPSHOT_INTERVAL_BYTES: usize = 512 << 10;

/// The sizes of the snapshot and the log as JSON, tracked by the state machine.
#[derive(Debug, Default)]
pub(crate) struct LogBytes {
    pub(crate) snapshot: AtomicUsize,
    /// The size of the entries applied since the snapshot.
    pub(crate) entries: AtomicUsize,
    /// Raft's index of the entry that has last raised the ledger's level, or 0.
    pub(crate) raised_at: AtomicU64,
    /// The file that holds both. It is not set in the simulation.
    pub(crate) file: OnceLock<PathBuf>,
}

impl LogBytes {
    pub(crate) fn reserve(&self) -> ReserveState {
        self.file.get().map_or(ReserveState::Intact, |path| Reserve::LEDGER.state(path))
    }

    fn raised_at(&self) -> Option<u64> {
        Some(self.raised_at.load(Relaxed)).filter(|index| *index > 0)
    }

    fn needs_snapshot(&self) -> bool {
        let entries = self.entries.load(Relaxed);
        entries > self.snapshot.load(Relaxed).max(FULL_DISK_SNAPSHOT_INTERVAL_BYTES)
            && (entries > MIN_SNAPSHOT_INTERVAL_BYTES || self.reserve() != ReserveState::Intact)
    }
}

/// Triggers a snapshot when the log has grown enough, and then purges the log up to the previous snapshot, so
/// that a slightly lagging voter can still catch up from the log. A new level gets a snapshot at once, and the entries before it
/// are purged. Returns when the Raft core stops.
pub(crate) async fn limit_log(raft: Raft<TokioTypeConfig>, bytes: Arc<LogBytes>) -> Option<()> {
    let mut metrics = raft.metrics();
    // The metrics change with each heartbeat, but the disk needs to be examined only after new entries.
    let mut examined = None;
    loop {
        let is_due = metrics.wait_for(|now| {
            let is_new = std::mem::replace(&mut examined, now.last_applied) != now.last_applied;
            let lacks_level = now.snapshot.index() < bytes.raised_at();
            is_new && now.last_applied > now.snapshot && (lacks_level || bytes.needs_snapshot())
        });
        let earlier = is_due.await.ok()?.snapshot.index();
        raft.trigger().snapshot().await.ok()?;
        let newest = metrics.wait_for(|now| now.snapshot.index() > earlier).await.ok()?.snapshot.index();
        if let Some(last) = earlier.max(bytes.raised_at().min(newest)) {
            raft.trigger().purge_log(last).await.ok()?;
        }
    }
}
