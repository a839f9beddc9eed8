//! Membership events. They are recorded for users, and the addresses of members are stored on disk, so that
//! the next start can find them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use agent_member::{
    cell::Cell,
    dir::{self, DataDir},
    handles::node_handle::NodeHandle,
    identity::IdentityHandle,
    join::{self, removed},
    journal::{Journal, of_node},
};
use gossip::driver::MembershipEvent;
use host::sync::locked;
use ledger::Ledger;
use model::{ids::NodeId, util::shared_map::SharedMap};
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::daemon::end::End;

/// Pause after a change, so that many changes in a short time cause a single write.
const WRITE_DELAY: Duration = Duration::from_millis(500);
/// Delay before a removed node is disconnected, so that a node that leaves still receives the confirmation.
const DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// How long an event waits for the name of a new node.
const NAME_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of stored addresses.
const MAX_STORED_ADDRESSES: usize = 1_000;

/// `DIR/members.json`: the last addresses of the other nodes.
pub(crate) fn path(dir: &DataDir) -> PathBuf {
    dir.join("members.json")
}

/// The addresses of the other nodes when this node last ran. An unreadable file is ignored: the ledger's
/// roster also has addresses, and the other nodes contact this one.
pub(crate) fn read_addresses(dir: &DataDir) -> Vec<SocketAddr> {
    dir::read_json(&path(dir), "a list of members").ok().flatten().unwrap_or_default()
}

/// Records membership events. If an agent with this node's key started earlier, sends its address to `ends`,
/// which makes this agent exit.
pub(crate) async fn record_events(
    mut events: mpsc::Receiver<MembershipEvent>,
    cell: Cell,
    journal: Journal,
    ends: mpsc::UnboundedSender<End>,
) {
    while let Some(event) = events.recv().await {
        match event {
            MembershipEvent::Up(peer) => {
                cell.peers.remember(peer.id, peer.addr);
                let cell = cell.clone();
                let journal = journal.clone();
                tokio::spawn(async move {
                    let name = name_soon(&cell, peer.id).await;
                    journal.add(of_node("node_alive", &name, format!("{name} is here, at {}", peer.addr)));
                });
            }
            MembershipEvent::Down(peer) => {
                cell.peers.remember(peer.id, peer.addr);
                let name = cell.name(peer.id);
                journal.add(of_node("node_gone", &name, format!("{name} at {} is gone", peer.addr)));
            }
            MembershipEvent::DuplicateNode { addr, first } => {
                record_duplicate_node(&cell, &journal, addr);
                if first {
                    // If the receiver is gone, the agent is already shutting down.
                    let _ = ends.send(End::DuplicateNode(addr));
                }
            }
            MembershipEvent::InvalidMessage(why) => tracing::debug!("membership: {why}"),
        }
    }
}

/// Returns a node's name. Waits briefly, because a node that has just joined takes a moment to appear in the
/// local ledger.
async fn name_soon(cell: &Cell, node: NodeId) -> String {
    let known = cell.wait_until(|| cell.state().roster.contains_key(&node));
    // After a timeout, the node's ID is used instead.
    let _ = timeout(NAME_TIMEOUT, known).await;
    cell.name(node)
}

/// Records that another agent has this node's key.
pub(crate) fn record_duplicate_node(cell: &Cell, journal: &Journal, addr: SocketAddr) {
    if cell.saw_duplicate_node() {
        let text = format!(
            "the agent at {addr} has this node's key. One of the two was started with a copy of the other's data directory, \
             and the other nodes reject it: start it with an empty data directory"
        );
        tracing::error!("{text}");
        journal.node("duplicate_node", text);
    }
}

/// Follows the roster: disconnects removed nodes, and takes the addresses of nodes that are not alive from
/// the ledger, so that they can be contacted.
pub(crate) async fn follow(cell: Cell, held: IdentityHandle, node: NodeHandle, journal: Journal) {
    let mut applied = cell.ledger.applied_index();
    let mut cut_off = cell.state().removed.clone();
    cell.peers.transport().revoke(proven(&cell.state(), &held));
    let mut known = SharedMap::new();
    loop {
        let state = cell.state();
        if state.removed != cut_off {
            cut_off.clone_from(&state.removed);
            let transport = cell.peers.transport().clone();
            let removed = proven(&state, &held);
            tokio::spawn(async move {
                sleep(DISCONNECT_DELAY).await;
                transport.revoke(removed);
            });
        }
        for (node, _, member) in state.roster.changes_since(&known) {
            if let Some(addr) = member.and_then(|member| member.addr.as_deref()?.parse().ok())
                && cell.peers.address(*node).is_none()
            {
                cell.peers.remember(*node, addr);
            }
        }
        known = state.roster.clone();
        if let Some(proof) = state.removals.get(&cell.me()) {
            removed::learn(&held, &node, &journal, proof);
        }
        drop(state);
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// The removed nodes, each with the proof of its removal.
fn proven(ledger: &Ledger, held: &IdentityHandle) -> BTreeMap<NodeId, Option<String>> {
    let authority = held.authority();
    let removal = |node: &NodeId| (*node, join::removal(ledger, authority.as_deref(), *node));
    ledger.removed.iter().map(removal).collect()
}

/// Writes the addresses of the other nodes to disk whenever they have changed.
pub(crate) async fn persist_addresses(cell: Cell, path: PathBuf) {
    let mut members = cell.peers.watch();
    let mut written: BTreeSet<SocketAddr> = BTreeSet::new();
    while members.changed().await.is_ok() {
        sleep(cell.scan_pause(WRITE_DELAY)).await;
        let now: BTreeSet<SocketAddr> = members.borrow_and_update().values().map(|peer| peer.addr).collect();
        let next = to_store(now, &written);
        if next == written {
            continue;
        }
        let path = path.clone();
        let addrs = next.clone();
        match spawn_blocking(move || dir::write_json(&path, &addrs)).await {
            Ok(Ok(())) => {
                locked(&cell.stored_addresses).clone_from(&next);
                written = next;
            }
            Ok(Err(error)) => tracing::warn!("{error}"),
            Err(_) => return,
        }
    }
}

/// Returns the addresses to store. Addresses of dead nodes are kept as long as there is room, because one of
/// them may be the only live node at the next start.
fn to_store(alive: BTreeSet<SocketAddr>, written: &BTreeSet<SocketAddr>) -> BTreeSet<SocketAddr> {
    if alive.len() >= written.len() {
        return alive;
    }
    alive.iter().chain(written.difference(&alive)).copied().take(MAX_STORED_ADDRESSES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_nodes_do_not_displace_live_ones() {
        let dead = (0..).take(MAX_STORED_ADDRESSES).map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let alive = SocketAddr::from(([10, 0, 0, 2], 7411));
        let stored = to_store([alive].into(), &dead.collect());
        assert!(stored.contains(&alive));
        assert_eq!(stored.len(), MAX_STORED_ADDRESSES);
    }
}
