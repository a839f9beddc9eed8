//! Replicates the audit log to the keepers. A node sends every entry that a keeper lacks, including its
//! copies of other nodes' entries, so a new keeper also gets the entries of nodes that are gone.

use std::time::Duration;

use api::{
    calls,
    observe::audit::{AuditEntry, Outcome},
};
use host::{clock, ticks::tick};
use model::ids::NodeId;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use wire::peer_request::ask;

use super::{Audit, RETENTION_MINUTES};
use crate::cell::Cell;

const KEEPERS: usize = 3;
/// The maximum number of entries per message.
const MAX_BATCH: usize = 500;
/// The pause before or after a replication round, which batches entries.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// How often the keepers are recomputed and failed replication is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The nodes that keep all entries: the oldest full nodes that are alive, since these change least.
pub fn keepers(cell: &Cell) -> Vec<NodeId> {
    let ledger = cell.state();
    let mut alive: Vec<_> = ledger.full_nodes().filter(|(node, _)| cell.peers.is_alive(**node)).collect();
    alive.sort_by_key(|(_, member)| (member.leaving, member.admitted));
    alive.into_iter().take(KEEPERS).map(|(node, _)| *node).collect()
}

/// Whether replicating this entry can wait for `COPY_INTERVAL`.
///
/// A successful submission can wait: the ledger already records who made it, and its tasks need the keepers'
/// disks right now. Any other request may be the last thing that this node does.
pub(super) fn can_wait(entry: &AuditEntry) -> bool {
    entry.verb == calls::RunAll::VERB.name() && entry.outcome.is(Outcome::Done)
}

/// Replicates entries to the keepers. Runs for the lifetime of the agent.
pub async fn replicate(audit: Audit, cell: Cell) {
    let mut written = audit.0.written.subscribe();
    let mut members = cell.peers.watch();
    let mut roster = cell.state().roster.clone();
    let mut known = keepers(&cell);
    let mut complete = Vec::new();
    loop {
        let mut has_waited = false;
        tokio::select! {
            // This cannot fail, because `audit` keeps the sender alive.
            _ = written.changed() => {
                has_waited = timeout(COPY_INTERVAL, audit.0.urgent.notified()).await.is_err();
                written.mark_unchanged();
                complete.clear();
            }
            () = tick(CHECK_INTERVAL) => {}
        }
        // Choosing the keepers sorts all members, which is too slow to repeat for each entry.
        let earlier = std::mem::replace(&mut roster, cell.state().roster.clone());
        let has_changed =
            members.borrow_and_update().has_changed() || !roster.changes_since(&earlier).is_empty();
        let keepers = if has_changed { keepers(&cell) } else { known.clone() };
        if keepers != known {
            // A keeper that has gone may have sent its last entries to only some of the others.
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

/// Sends the node `to` the entries that it lacks. Returns the node if it is now up to date.
async fn copy(audit: Audit, cell: Cell, to: NodeId) -> Option<NodeId> {
    // Skip expired entries, because the receiver would keep them for another full retention period.
    let since_ms = clock::now().wall_ms.saturating_sub(clock::calendar_age_ms(RETENTION_MINUTES * 60_000));
    let mut entries = Vec::new();
    while audit.0.path.exists() {
        let answer = cell.peers.ask(to, &ask::StoreAudit { entries }).await;
        let answer = answer.inspect_err(|error| tracing::debug!("the audit log was not copied: {error}"));
        let Ok(positions) = answer else { return None };
        entries = audit.with_file(move |file| file.following(&positions, since_ms, MAX_BATCH)).await.ok()?;
        if entries.is_empty() {
            break;
        }
    }
    Some(to)
}
