//! Measures the voters while this node leads the ledger, and gives up the lead if this node is far from them.
//! `agent_core::cell::voter_speed` makes the decisions.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::cell::voter_speed::{ROUND_INTERVAL_MS, Sample, VoterSpeeds, quorum_round_trip_ms};
use agent_member::{
    cell::{Cell, peers::REQUEST_TIMEOUT},
    journal::Journal,
};
use host::sync::locked;
use model::ids::NodeId;
use tokio::time::{Instant, sleep, timeout};
use wire::peer_request::{Latency, ask};

/// If no other voter has taken over after this time, this node resumes its lead.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time between two handovers by this node, because another distant voter may win the election.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(3_600);

pub(crate) type SharedSpeeds = Arc<Mutex<VoterSpeeds>>;

/// Keeps `speeds` current whenever this node is the leader. Runs until the ledger is shut down.
pub(crate) async fn run(cell: Cell, speeds: SharedSpeeds, journal: Journal) {
    let mut role = cell.ledger.role();
    let mut handed_over: Option<Instant> = None;
    loop {
        if role.wait_for(|role| role.is_leader()).await.is_err() {
            return;
        }
        sleep(Duration::from_millis(ROUND_INTERVAL_MS)).await;
        measure(&cell, &speeds).await;
        let is_remote = locked(&speeds).should_hand_over();
        let has_rested = handed_over.is_none_or(|at| at.elapsed() >= HANDOVER_INTERVAL);
        if is_remote && has_rested && can_afford_election(&cell) {
            handed_over = Some(Instant::now());
            journal.node("placer", "gives up its lead, because it is far from most voters".to_string());
            hand_over(&cell).await;
        }
        if !role.borrow().is_leader() {
            *locked(&speeds) = VoterSpeeds::default();
        }
    }
}

/// This node's response to `PeerRequest::Latency`.
pub(crate) fn own_latency(cell: &Cell) -> Latency {
    let voters = cell.ledger.voters();
    let others_ms = voters
        .iter()
        .filter(|voter| **voter != cell.me() && cell.peers.is_alive(**voter))
        .filter_map(|voter| cell.peers.transport().round_trip(*voter))
        .map(|round_trip| round_trip.as_millis() as u64)
        .collect();
    Latency {
        flush_ms: cell.ledger.flush_time().as_millis() as u64,
        quorum_round_trip_ms: quorum_round_trip_ms(voters.len(), others_ms)
            .filter(|_| voters.contains(&cell.me())),
    }
}

async fn measure(cell: &Cell, speeds: &Mutex<VoterSpeeds>) {
    let round_trip_ms = |node: NodeId| cell.peers.round_trip(node).as_millis() as u64;
    let voters = cell.ledger.voters();
    let mut others = cell.full_nodes_alive();
    others.remove(&cell.me());
    let mut nodes = locked(speeds).challengers(&voters, &others, round_trip_ms);
    nodes.extend(voters.intersection(&others).copied());
    let mut asked = cell.peers.ask_each(nodes, &ask::Latency, REQUEST_TIMEOUT);
    let mut samples = BTreeMap::new();
    while let Some((node, response)) = asked.next().await {
        if let Ok(latency) = response {
            samples.insert(node, Sample { round_trip_ms: round_trip_ms(node), latency });
        }
    }
    let own = own_latency(cell);
    let ledger = cell.state();
    let mut speeds = locked(speeds);
    speeds.record(&voters, own, &samples);
    speeds.retain(|node| ledger.roster.contains_key(&node));
}

/// Whether a few seconds without a placer would do no harm (PROTOCOL placer-handover).
fn can_afford_election(cell: &Cell) -> bool {
    let ledger = cell.state();
    let stays = |voter: &NodeId| {
        cell.peers.is_alive(*voter) && ledger.roster.get(voter).is_some_and(|member| !member.leaving)
    };
    let has_leases = ledger.leases.iter().next().is_some();
    !has_leases
        && cell.has_quorum()
        && ledger.running_upgrade().is_none()
        && cell.ledger.committed_voters().is_some_and(|voters| voters.iter().all(stays))
}

async fn hand_over(cell: &Cell) {
    let mut role = cell.ledger.role();
    cell.ledger.suspend_leadership(true);
    let replaced = async { drop(role.wait_for(|role| !role.is_leader()).await) };
    // After a timeout, this node simply remains the leader.
    let _ = timeout(HANDOVER_TIMEOUT, replaced).await;
    cell.ledger.suspend_leadership(false);
}
