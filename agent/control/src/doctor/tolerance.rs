//! Finds out how many nodes the cell can lose. It asks the placer and then the voters, so its cost does not depend on the size
//! of the cell. `agent_core::explain::tolerance` draws the conclusion.

use std::time::Duration;

use agent_core::explain::tolerance::Observations;
use agent_member::{cell::Cell, identity::IdentityHandle};
use api::documents::cell::tolerance::Tolerance;
use futures_util::future::join_all;
use host::sync::locked;
use model::ids::NodeId;
use tokio::time::timeout;
use wire::{
    peer_request::ask,
    readiness::{Readiness, ReadinessRequest},
};

/// How long a node waits for ledger entries that the placer has already applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// A node that takes longer to respond does not count as ready.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns how many nodes the cell can lose right now. Returns `None` on a worker or a removed node, since
/// voters do not report to those.
pub async fn assess(cell: &Cell, identity: &IdentityHandle) -> Option<Tolerance> {
    if cell.peers.is_worker_here() || identity.identity().removed.is_some() {
        return None;
    }
    let placer = match cell.placer() {
        Some(node) => ask(cell, identity, node, &ReadinessRequest::default()).await,
        None => None,
    };
    let applied = placer.as_ref().map_or(0, |report| report.applied);
    // An outdated roster could lack nodes that have just joined.
    catch_up(cell, applied).await;
    let mut observed = Observations::new(&cell.state(), &cell.peers.alive(), placer);
    let request = &ReadinessRequest { applied, peers: observed.key_nodes() };
    let reports = request
        .peers
        .iter()
        .map(|&node| async move { Some((node, ask(cell, identity, node, request).await?)) });
    observed.reports = join_all(reports).await.into_iter().flatten().collect();
    Some(observed.tolerance())
}

/// Returns this node's readiness report.
pub async fn readiness(cell: &Cell, identity: &IdentityHandle, request: &ReadinessRequest) -> Readiness {
    catch_up(cell, request.applied).await;
    let ledger = cell.state();
    let members = cell.peers.members();
    let stored = locked(&cell.stored_addresses);
    let others = || request.peers.iter().filter(|node| **node != cell.me());
    Readiness {
        is_placer: ledger.placer == Some(cell.me()) && cell.has_quorum(),
        generation: ledger.cell_generation(),
        applied: ledger.applied,
        voters: cell.ledger.committed_voters(),
        has_authority: identity.authority().is_some(),
        sees_peers: others().all(|node| members.contains_key(node)),
        has_stored_addresses: others()
            .all(|node| members.get(node).is_some_and(|peer| stored.contains(&peer.addr))),
    }
}

async fn catch_up(cell: &Cell, applied: u64) {
    // After a timeout the caller goes on with the entries that this node has.
    let _ = timeout(
        CATCH_UP_TIMEOUT + cell.commit_allowance(),
        cell.wait_until(|| cell.state().applied >= applied),
    )
    .await;
}

async fn ask(
    cell: &Cell,
    identity: &IdentityHandle,
    node: NodeId,
    request: &ReadinessRequest,
) -> Option<Readiness> {
    if node == cell.me() {
        return Some(readiness(cell, identity, request).await);
    }
    let request = ask::Readiness(request.clone());
    // The result names a node that does not respond, and `covey cell doctor` finds the reason.
    cell.peers.ask_within(node, &request, RESPONSE_TIMEOUT + cell.commit_allowance()).await.ok()
}
