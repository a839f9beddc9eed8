//! A node that was offline may find only nodes that joined after a recovery. It asks these strangers for
//! proof of the recovery before it gives way (PROTOCOL give-way).

use std::{convert::Infallible, time::Duration};

use agent_member::cell::Cell;
use gossip::tls::is_recovered;
use host::ticks::next_tick;
use model::ids::NodeId;
use tokio::{
    task::JoinSet,
    time::{sleep, sleep_until},
};

use super::{Recovery, survey};

/// The maximum number of strangers to query at once.
const MAX_ASKED: usize = 8;
/// Shortest time between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// How often strangers are polled while nothing changes.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// Queries nodes outside the roster that open a stream or that membership considers alive. Runs concurrently
/// with `give_way`, so that an unresponsive stranger delays nothing.
pub(super) async fn watch(recovery: &Recovery) -> Infallible {
    let cell = &recovery.cell;
    let mut members = cell.peers.watch();
    let mut caller = recovery.stranger.subscribe();
    let mut last = cell.me();
    loop {
        let ledger = cell.state();
        let is_stranger = |node: &NodeId| !ledger.roster.contains_key(node) && !ledger.removed.contains(node);
        let mut nodes: Vec<NodeId> =
            members.borrow_and_update().keys().copied().filter(is_stranger).collect();
        // Go through the strangers in round-robin order.
        nodes.sort_by_key(|node| *node <= last);
        nodes.truncate(MAX_ASKED);
        last = nodes.last().copied().unwrap_or(last);
        nodes.extend(caller.borrow_and_update().filter(is_stranger));
        // A node without a ledger accepts every peer, so it needs no proof.
        nodes.retain(|_| ledger.roster.contains_key(&cell.me()));
        drop(ledger);
        let mut asked: JoinSet<_> = nodes.into_iter().map(|node| with_proof(cell.clone(), node)).collect();
        while let Some(answer) = asked.join_next().await {
            if let Ok(Some(node)) = answer {
                recovery.newer.send_replace(Some(node));
            }
        }
        sleep(cell.scan_pause(PAUSE)).await;
        tokio::select! {
            Ok(()) = members.changed() => {}
            Ok(()) = caller.changed() => {}
            () = sleep_until(next_tick(ASK_INTERVAL)) => {}
        }
    }
}

/// Returns `node` if it can prove a newer generation.
async fn with_proof(cell: Cell, node: NodeId) -> Option<NodeId> {
    let standing = cell.standing(node, survey::ANSWER_TIMEOUT).await?;
    is_recovered(&cell.state(), &standing.proofs).then_some(node)
}
