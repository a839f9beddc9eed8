//! Limits the bytes of the log. openraft only counts its entries, and one of them may have megabytes.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use openraft::{LogIdOptionExt, Raft};

use super::TokioTypeConfig;

/// The log may always grow by this much between two snapshots. In a larger ledger it grows by the size of a snapshot, so that writing
/// snapshots never costs more than writing entries.
pub(super) const MIN_SNAPSHOT_INTERVAL_BYTES: usize = 16 << 20;

/// Bytes of JSON, as the state machine counts them.
#[derive(Debug, Default)]
pub(super) struct LogBytes {
    pub(super) snapshot: AtomicUsize,
    /// Of the entries that were applied after it.
    pub(super) entries: AtomicUsize,
}

/// Asks for a snapshot when the log has grown enough, and then purges the log up to the snapshot before it. So a voter that lags a
/// little needs no snapshot. Ends with the Raft core.
pub(super) async fn limit_log(raft: Raft<TokioTypeConfig>, bytes: Arc<LogBytes>) -> Option<()> {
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
