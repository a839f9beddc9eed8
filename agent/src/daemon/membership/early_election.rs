//! Starts an election as soon as the leader's lease expires if its node does not respond at all
//! (PROTOCOL silent-machine). A leader that is merely slow gets Raft's full timeout.

use std::time::Duration;

use agent_core::cell::voters::may_campaign;
use agent_member::cell::Cell;
use model::ids::NodeId;
use raft::{Role, raft_config};
use tokio::time::{sleep, timeout};

/// After this long without a Raft message, two heartbeats have been missed, and the leader's node is probed.
const PROBE_AFTER_MS: u64 = 300;
/// The other voters may have received the last heartbeat a little later than this one.
const LEASE_MARGIN_MS: u64 = 30;
/// Time between the candidacies of two voters. An election takes a round trip and two writes to disk.
const TURN_MS: u64 = 100;
/// Only voters within this round trip of the leader campaign early, so that its successor is nearby too.
const NEAR: Duration = Duration::from_millis(100);

/// Runs until the ledger is shut down.
pub(crate) async fn run(cell: Cell) {
    let mut role = cell.ledger.role();
    let lease_ms = raft_config().election_timeout_max;
    loop {
        let Ok(Some(leader)) =
            role.wait_for(|role| leader_of(*role).is_some()).await.map(|role| leader_of(*role))
        else {
            return;
        };
        let silent_ms = cell.ledger.leader_silence_ms().unwrap_or(0);
        if silent_ms < PROBE_AFTER_MS {
            // Each heartbeat restarts the timer, which is cheaper than a separate wake-up.
            let extension_ms = cell.ledger.promise_left_ms().saturating_sub(lease_ms);
            let left = Duration::from_millis(extension_ms + PROBE_AFTER_MS - silent_ms);
            let _ = timeout(left, cell.ledger.await_leader()).await;
            continue;
        }
        // If this node's turn has already passed, either the node was paused or no election is possible.
        if let Some(due_ms) = turn(&cell, leader).map(|turn| lease_ms + LEASE_MARGIN_MS + turn * TURN_MS)
            && silent_ms + TURN_MS < due_ms
        {
            let left = Duration::from_millis(due_ms - silent_ms);
            let (is_silent, ()) = tokio::join!(cell.peers.is_silent(leader, left), sleep(left));
            if is_silent && leader_of(*role.borrow()) == Some(leader) {
                cell.ledger.campaign().await;
            }
        }
        // Back off, because a former voter never hears from the leader again.
        sleep(Duration::from_millis(silent_ms.min(1_000))).await;
    }
}

fn leader_of(role: Role) -> Option<NodeId> {
    match role {
        Role::Follower { leader } => leader,
        Role::Leader { .. } | Role::Broken => None,
    }
}

/// Returns this node's position among the live voters that could succeed the leader, or `None` if it is not a
/// candidate. Lower IDs go first, because within a term openraft lets a higher ID outvote a lower one.
fn turn(cell: &Cell, leader: NodeId) -> Option<u64> {
    let voters = cell.ledger.voters();
    let mut alive = voters.clone();
    alive.retain(|voter| *voter != leader && cell.peers.is_alive(*voter));
    let leaving = cell.state().roster.get(&cell.me()).is_some_and(|member| member.leaving);
    let is_near = |node: NodeId| cell.peers.round_trip(node) <= NEAR;
    let position = alive.iter().filter(|voter| is_near(**voter)).position(|voter| *voter == cell.me())?;
    (is_near(leader) && may_campaign(&voters, &alive, leaving)).then_some(position as u64)
}
