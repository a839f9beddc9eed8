//! Copies the audit log to the keepers. A node sends all that it has and they lack, also copies: so a new keeper gets the entries of
//! nodes that are gone.

use std::time::Duration;

use host::{clock, ticks::tick};
use placement::ids::NodeId;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use wire::{
    audit::{AuditEntry, Outcome},
    calls,
    peer_request::{PeerRequest, PeerResponse},
};

use super::{Audit, RETENTION_MINUTES};
use crate::cell::Cell;

const KEEPERS: usize = 3;
/// Entries in one message.
const MAX_BATCH: usize = 500;
/// Pause before or after a round, so that many entries share one.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// How often the keepers are determined, and failed copies repeated.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The nodes that keep all entries: the oldest full nodes that are alive, since these change least.
pub(crate) fn keepers(cell: &Cell) -> Vec<NodeId> {
    let ledger = cell.state();
    let mut alive: Vec<_> = ledger.full_nodes().filter(|(node, _)| cell.peers.is_alive(**node)).collect();
    alive.sort_by_key(|(_, member)| (member.leaving, member.admitted));
    alive.into_iter().take(KEEPERS).map(|(node, _)| *node).collect()
}

/// Whether the copy can wait for [`COPY_INTERVAL`]. The ledger already says who has submitted a version, and its tasks need the keepers'
/// disks now. Other requests may be the last thing that this node does.
pub(super) fn can_wait(entry: &AuditEntry) -> bool {
    entry.verb == calls::Run::VERB.name() && entry.outcome.is(Outcome::Done)
}

/// Runs as long as the agent.
pub(crate) async fn replicate(audit: Audit, cell: Cell) {
    let mut written = audit.0.written.subscribe();
    let mut known = Vec::new();
    let mut complete = Vec::new();
    loop {
        let mut has_waited = false;
        tokio::select! {
            _ = written.changed() => {
                has_waited = timeout(COPY_INTERVAL, audit.0.urgent.notified()).await.is_err();
                written.mark_unchanged();
                complete.clear();
            }
            () = tick(CHECK_INTERVAL) => {}
        }
        let keepers = keepers(&cell);
        if keepers != known {
            // The one that is gone may have sent its last entries only to some.
            complete.clear();
            known = keepers;
        }
        let mut copies = JoinSet::new();
        for node in known.iter().filter(|node| **node != cell.me() && !complete.contains(*node)) {
            copies.spawn(copy(audit.clone(), cell.clone(), *node));
        }
        complete.extend(copies.join_all().await.into_iter().flatten());
        if !has_waited {
            sleep(COPY_INTERVAL).await;
        }
    }
}

/// Returns the node if it has everything now.
async fn copy(audit: Audit, cell: Cell, to: NodeId) -> Option<NodeId> {
    // Each node keeps what it gets for the whole time, so old entries are not passed on.
    let since_ms = clock::now().wall_ms.saturating_sub(RETENTION_MINUTES * 60_000);
    let mut entries = Vec::new();
    while audit.0.path.exists() {
        let answer = cell.peers.ask(to, &PeerRequest::StoreAudit { entries }).await;
        let answer = answer.inspect_err(|error| tracing::debug!("the audit log was not copied: {error}"));
        let Ok(PeerResponse::AuditStored { positions }) = answer else { return None };
        entries = audit.with_file(move |file| file.following(&positions, since_ms, MAX_BATCH)).await.ok()?;
        if entries.is_empty() {
            break;
        }
    }
    Some(to)
}
