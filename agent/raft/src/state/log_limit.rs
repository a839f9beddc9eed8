//! Limits the size of the log in bytes. openraft only counts entries, but a single entry can be several
//! megabytes.

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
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
    /// The file that holds both. It is not set in the simulation.
    pub(crate) file: OnceLock<PathBuf>,
}

impl LogBytes {
    pub(crate) fn reserve(&self) -> ReserveState {
        self.file.get().map_or(ReserveState::Intact, |path| Reserve::LEDGER.state(path))
    }

    fn needs_snapshot(&self) -> bool {
        let entries = self.entries.load(Relaxed);
        entries > self.snapshot.load(Relaxed).max(FULL_DISK_SNAPSHOT_INTERVAL_BYTES)
            && (entries > MIN_SNAPSHOT_INTERVAL_BYTES || self.reserve() != ReserveState::Intact)
    }
}

/// Triggers a snapshot when the log has grown enough, and then purges the log up to the previous snapshot, so
/// that a slightly lagging voter can still catch up from the log. Returns when the Raft core stops.
pub(crate) async fn limit_log(raft: Raft<TokioTypeConfig>, bytes: Arc<LogBytes>) -> Option<()> {
    let mut metrics = raft.metrics();
    // The metrics change with each heartbeat, but the disk needs to be examined only after new entries.
    let mut examined = None;
    loop {
        let is_due = metrics.wait_for(|now| {
            let is_new = std::mem::replace(&mut examined, now.last_applied) != now.last_applied;
            is_new && now.last_applied > now.snapshot && bytes.needs_snapshot()
        });
        let earlier = is_due.await.ok()?.snapshot.index();
        raft.trigger().snapshot().await.ok()?;
        metrics.wait_for(|now| now.snapshot.index() > earlier).await.ok()?;
        if let Some(earlier) = earlier {
            raft.trigger().purge_log(earlier).await.ok()?;
        }
    }
}
