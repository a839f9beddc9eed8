//! Connects a mirror process with the cell: it gets the pair and the secondary's endpoint, and its requests go to the
//! placer. Flushes wait for these loops, so none of them waits for another.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use host::sync::locked;
use mirror::{Orders, PairRequest, Role};
use model::mirror::{Pair, PairChange};
use oci::bundle::Bundle;
use tokio::{sync::Notify, time::sleep};

use super::{Mirrors, blocking, slot::Slot};

const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(200);
/// A process that has not responded for this long is killed.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// How long flushes may wait for the ledger while they keep a killed run from ending.
const STUCK_TIMEOUT: Duration = Duration::from_secs(3);

impl Mirrors {
    /// Never returns.
    pub(super) async fn relay(&self, slot: &Arc<Slot>) {
        tokio::join!(
            watch_status(slot, &self.shared.changed),
            self.send_orders(slot),
            self.forward_requests(slot),
            self.find_secondary(slot),
            self.free_killed_runs(slot),
        );
    }

    /// The newest known pair, even if the local ledger is not loaded yet.
    fn pair(&self, slot: &Slot) -> Option<Pair> {
        let mirror = self
            .record(slot)
            .map(|record| record.mirror)
            .or_else(|| slot.state().memory.told_by_placer().cloned());
        mirror.map(|mirror| mirror.pair)
    }

    async fn send_orders(&self, slot: &Slot) {
        let mut changes = slot.changes();
        loop {
            if let Some(orders) = self.orders(slot)
                && let Err(error) = slot.call(move |dir| dir.update(&orders)).await
            {
                tracing::debug!("cannot update the mirror process of {}: {error}", slot.id);
            }
            changes.wait(IDLE_INTERVAL).await;
        }
    }

    fn orders(&self, slot: &Slot) -> Option<Orders> {
        let pair = self.pair(slot)?;
        let state = slot.state();
        let bytes = state.status.as_ref()?.bytes.max(state.allowed_bytes);
        let endpoint = state.endpoint.filter(|(node, _)| pair.secondary == Some(*node));
        Some(Orders { pair, bytes, endpoint })
    }

    /// PROTOCOL ask-before-alone, PROTOCOL wait-before-in-sync
    async fn forward_requests(&self, slot: &Slot) {
        let mut changes = slot.changes();
        loop {
            let is_open = |request: &PairRequest| {
                self.pair(slot).is_none_or(|pair| pair.revision <= request.revision && !pair.in_doubt)
            };
            let Some(PairRequest { revision, change }) = request(slot).filter(is_open) else {
                changes.wait(IDLE_INTERVAL).await;
                continue;
            };
            if let Err(why) = self.request_change(slot, revision, change).await {
                tracing::debug!("cannot change the pair of {}: {why}", slot.id);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Each process of the secondary has a new endpoint, so a primary without a connection keeps asking.
    async fn find_secondary(&self, slot: &Slot) {
        let mut changes = slot.changes();
        loop {
            let is_alone = slot
                .status()
                .is_some_and(|status| matches!(status.role, Role::Primary { .. }) && !status.connected);
            let Some(node) = self.pair(slot).and_then(|pair| pair.secondary).filter(|_| is_alone) else {
                changes.wait(IDLE_INTERVAL).await;
                continue;
            };
            if self.cell.peers.is_alive(node)
                && let Some(endpoint) = self.ask_endpoint(node, slot).await
            {
                slot.set(|state| &mut state.endpoint, Some((node, endpoint)));
            }
            sleep(ENDPOINT_INTERVAL).await;
        }
    }

    /// Records that a run is being killed, so that no flush keeps it alive for long. Blocks briefly.
    pub(crate) fn expect_exit(&self, bundle: &Bundle) {
        if !self.slots().is_empty() {
            let mut killed = locked(&self.shared.killed);
            killed.retain(|dir| dir.exists());
            killed.insert(bundle.dir().to_owned());
        }
    }

    /// SIGKILL does not interrupt a flush, which waits for as long as the node is cut off (PROTOCOL mirror-process).
    async fn free_killed_runs(&self, slot: &Arc<Slot>) {
        let mut changes = slot.changes();
        loop {
            let Some(waiting) = request(slot).filter(|request| request.change == PairChange::MarkOutOfSync)
            else {
                changes.wait(IDLE_INTERVAL).await;
                continue;
            };
            sleep(STUCK_TIMEOUT).await;
            let mirrors = self.clone();
            let stuck = slot.clone();
            if request(slot) == Some(waiting)
                && let Err(error) = blocking(move || mirrors.abort_for_killed_run(&stuck)).await
            {
                tracing::warn!("cannot abort the mirror process of {}: {error}", slot.id);
            }
        }
    }

    fn abort_for_killed_run(&self, slot: &Slot) -> io::Result<()> {
        let killed = locked(&self.shared.killed).clone();
        if self.runs(slot).iter().any(|bundle| killed.contains(bundle.dir()) || bundle.has_lost_lease()) {
            slot.dir.abort()?;
        }
        Ok(())
    }
}

fn request(slot: &Slot) -> Option<PairRequest> {
    slot.status()?.request
}

/// Follows the status with long polls, which also end at once when the process does.
async fn watch_status(slot: &Slot, report_changed: &Notify) {
    let mut changes = slot.changes();
    let mut failing_since: Option<Instant> = None;
    loop {
        let known = slot.status();
        let poll = slot.call(move |dir| match known {
            _ if !dir.is_running() => Ok(None),
            Some(known) => dir.wait(&known).map(Some),
            None => dir.status().map(Some),
        });
        if let Ok(status) = poll.await {
            failing_since = None;
            let report = slot.state().current_report();
            slot.set(|state| &mut state.status, status);
            if slot.state().current_report() != report {
                report_changed.notify_one();
            }
            if slot.status().is_none() {
                changes.wait(IDLE_INTERVAL).await;
            }
            continue;
        }
        slot.wake();
        let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
        if failing_for >= HANG_TIMEOUT
            && let Err(error) = slot.call(|dir| dir.abort()).await
        {
            tracing::warn!("cannot kill the unresponsive mirror process of {}: {error}", slot.id);
        }
        // Usually the process is just exiting, and its runs should be killed before they notice.
        sleep(failing_for.min(RETRY_INTERVAL)).await;
    }
}
