//! Limits the size of the log in bytes. openraft only counts entries, but a single entry can be several
//! megabytes.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use openraft::{LogIdOptionExt, Raft};

use crate::TokioTypeConfig;

/// The log may always grow by this much between two snapshots. In a larger ledger it grows by the size of a snapshot, so that writing
/// snapshots never costs more than writing entries.
pub(crate) const MIN_SNAPSHOT_INTERVAL_BYTES: usize = 16 << 20;

/// The sizes of the snapshot and the log as JSON, tracked by the state machine.
#[derive(Debug, Default)]
pub(crate) struct LogBytes {
    pub(crate) snapshot: AtomicUsize,
    /// The size of the entries applied since the snapshot.
    pub(crate) entries: AtomicUsize,
}

/// Triggers a snapshot when the log has grown enough, and then purges the log up to the previous snapshot, so
/// that a slightly lagging voter can still catch up from the log. Returns when the Raft core stops.
pub(crate) async fn limit_log(raft: Raft<TokioTypeConfig>, bytes: Arc<LogBytes>) -> Option<()> {
    let mut metrics = raft.metrics();
    let is_large =
        || bytes.entries.load(Relaxed) > bytes.snapshot.load(Relaxed).max(MIN_SNAPSHOT_INTERVAL_BYTES);
    loop {
        let is_due = metrics.wait_for(|now| is_large() && now.last_applied > now.snapshot);
        let earlier = is_due.await.ok()?.snapshot.index();
        raft.trigger().snapshot().await.ok()?;
        metrics.wait_for(|now| now.snapshot.index() > earlier).await.ok()?;
        if let Some(earlier) = earlier {
            raft.trigger().purge_log(earlier).await.ok()?;
        }
    }
}
