//! Keeps the history's daily sums for a year, including those of nodes that are gone. A node's sums belong on
//! the first three live nodes starting from its ID, and every node that has them sends them there.

use std::{collections::BTreeSet, time::Duration};

use agent_member::cell::Cell;
use history::{History, MAX_BATCH_SUMS};
use host::clock;
use model::{error::Refusal, ids::NodeId};
use tokio::time::{Instant, sleep};
use wire::{
    observe::sql::DailySum,
    peer_request::{PeerResponse, ask},
};

use crate::observe::recording::successors;

/// The number of nodes that hold a node's sums, including that node while it is alive.
const HOLDERS: usize = 3;
const SUM_INTERVAL: Duration = Duration::from_secs(3_600);
/// How often all sums are resent. Holders compute new sums from their copies of the history, so this only
/// helps those that have missed some days.
const SEND_INTERVAL: Duration = Duration::from_secs(86_400);
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// The delay after a membership change, which lets the roster and the other nodes catch up.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Computes, expires and replicates the daily sums. Never returns.
pub async fn maintain_sums(history: History, cell: Cell) {
    let mut members = cell.peers.watch();
    let mut summed_at = None::<Instant>;
    let mut sent = BTreeSet::new();
    let mut sent_since = Instant::now();
    loop {
        sleep(SETTLE_TIME).await;
        members.mark_unchanged();
        if summed_at.is_none_or(|at| at.elapsed() >= SUM_INTERVAL) {
            summed_at = Some(Instant::now());
            history.sum_days().await;
            history.expire_days(clock::now().wall_ms / 1000).await;
        }
        if sent_since.elapsed() >= SEND_INTERVAL {
            sent = BTreeSet::new();
            sent_since = Instant::now();
        }
        let mut pause = SUM_INTERVAL;
        for origin in history.summed_nodes().await {
            let count = match origin == cell.me() {
                true => HOLDERS - 1,
                false if cell.peers.is_alive(origin) => 0,
                false => HOLDERS,
            };
            for to in successors(&cell, origin, count) {
                if to == cell.me() || sent.contains(&(origin, to)) || send(&history, &cell, origin, to).await
                {
                    sent.insert((origin, to));
                } else {
                    pause = RETRY_INTERVAL;
                }
            }
        }
        tokio::select! {
            Ok(()) = members.changed() => {}
            () = sleep(pause) => {}
        }
    }
}

/// Returns whether `to` has all sums of `origin` now.
async fn send(history: &History, cell: &Cell, origin: NodeId, to: NodeId) -> bool {
    let mut skipped = 0;
    while let Ok(sums) = history.sums_of(origin, skipped).await {
        let count = sums.len();
        if let Err(error) = cell.peers.ask(to, &ask::StoreDailySums(sums)).await {
            tracing::debug!("daily sums were not copied: {error}");
            return false;
        }
        if count < MAX_BATCH_SUMS {
            return true;
        }
        skipped += count;
    }
    false
}

/// Stores sums sent by the node `from`. A full node may not change the sums of another live node, and a
/// worker may change only its own.
pub async fn store(
    history: &History,
    cell: &Cell,
    from: NodeId,
    sums: Vec<DailySum>,
) -> Result<PeerResponse, Refusal> {
    let may_send = |sum: &DailySum| {
        sum.file.node == from || !cell.peers.is_alive(sum.file.node) && !cell.peers.is_worker(from)
    };
    let stored = match sums.iter().all(may_send) {
        true => history.store_sums(sums).await,
        false => Err(history::Error::Refused("a node that is alive sends its sums itself")),
    };
    stored.map_err(|error| Refusal::invalid(format!("cannot store daily sums: {error}")))?;
    Ok(PeerResponse::Done)
}
