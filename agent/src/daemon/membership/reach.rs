//! Lets agents reach each other where their own addresses do not work. Passes the mesh's routes to the transport,
//! and publishes how this node can be reached (PROTOCOL published-reach).

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use agent_control::errors::no_quorum;
use agent_core::cell::voters::copy_source;
use agent_member::{cell::Cell, handles::node_handle::NodeHandle};
use agent_node::network::mesh::MeshHandle;
use gossip::transport::MeshRoutes;
use host::{sync::locked, ticks::tick};
use ledger::Command;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
    network::{MAX_MACHINE_ADDRESSES, MAX_ROUTES, NodeNetwork},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use wire::peer_request::{PeerResponse, ReachReport, ask};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while this node's connections to some members wait for the next check.
const URGENT_INTERVAL: Duration = Duration::from_millis(250);
/// The time that each member adds to the pause between two updates of the routes, which list all members.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(500);
/// The minimum time between two reports of a node that the placer records.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a report doubles up to this limit while the node's reach keeps changing.
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(16);

/// Keeps the transport's routes up to date. Never returns.
pub(crate) async fn follow_routes(cell: Cell) {
    let transport = cell.peers.transport();
    let mut members = cell.peers.watch();
    wait_for_other_machines(&cell).await;
    loop {
        let roster = cell.state().roster.clone();
        let size = roster.len();
        let needs_relays = cell.state().needs_relays();
        transport.set_mesh_routes(routes(&cell, needs_relays));
        let pause = sleep(PAUSE_PER_MEMBER * size as u32);
        let mut changed = std::pin::pin!(async {
            pause.await;
            tokio::select! {
                () = cell.wait_until(|| !cell.state().roster.changes_since(&roster).is_empty()) => {}
                Ok(()) = members.changed() => {}
            }
        });
        loop {
            // Two nodes have nobody to relay for them.
            let own = cell.state().roster.get(&cell.me()).and_then(|own| own.network.blocks.mesh_address());
            let is_waiting = size > 2 && own.is_some_and(|own| transport.listen_in_mesh(own).is_err());
            let interval = if is_waiting && needs_relays { URGENT_INTERVAL } else { CHECK_INTERVAL };
            tokio::select! {
                () = &mut changed => break,
                () = tick(interval) => {}
            }
        }
    }
}

/// Waits until the cell has another member. Never returns on a node that only its own machine can reach.
async fn wait_for_other_machines(cell: &Cell) {
    if cell.peers.address(cell.me()).is_some_and(|own| own.ip().to_canonical().is_loopback()) {
        std::future::pending::<()>().await;
    }
    cell.wait_until(|| cell.state().roster.len() > 1).await;
}

fn routes(cell: &Cell, needs_relays: bool) -> MeshRoutes {
    let mut routes = MeshRoutes::default();
    for (node, member) in cell.state().roster.iter() {
        if member.network.reach.is_behind_router() {
            routes.closed.insert(*node);
        }
        // Where all nodes can reach each other directly, the mesh need not search for the dead ones.
        if needs_relays || cell.peers.is_alive(*node) {
            routes.addresses.extend(member.network.blocks.mesh_address().map(|address| (*node, address)));
        }
    }
    routes
}

/// Behind a router, keeps this node's connections to its relays and the placer open. They cannot open one
/// themselves, and only a packet from this node tells them that its router has a new address. Never returns.
pub(crate) async fn keep_connections(cell: Cell) {
    let reach =
        || cell.state().roster.get(&cell.me()).map(|own| own.network.reach.clone()).unwrap_or_default();
    let members = cell.peers.watch();
    loop {
        cell.wait_until(|| reach().is_behind_router()).await;
        for node in reach().relays.into_iter().chain(cell.placer()) {
            let peer = members.borrow().get(&node).copied();
            if let Some(peer) = peer {
                cell.peers.transport().keep_open(peer);
            }
        }
        tick(CHECK_INTERVAL).await;
    }
}

/// Reports to the placer whenever the ledger does not say how this node can be reached. Never returns.
pub(crate) async fn publish(cell: Cell, node: NodeHandle, mesh: MeshHandle) {
    wait_for_other_machines(&cell).await;
    let mut pause = MIN_REPORT_INTERVAL;
    let mut failures = 0;
    // A node that the placer can reach has reported its key in its session by then.
    sleep(MIN_REPORT_INTERVAL).await;
    loop {
        let Some(report) = news(&cell, &node, &mesh).await else {
            pause = (pause / 2).max(MIN_REPORT_INTERVAL);
            tick(CHECK_INTERVAL).await;
            continue;
        };
        match send(&cell, report, failures).await {
            Ok(()) => {
                failures = 0;
                sleep(pause).await;
                pause = (pause * 2).min(MAX_REPORT_INTERVAL);
            }
            Err(refusal) => {
                tracing::debug!("cannot publish how this node can be reached: {refusal}");
                failures += 1;
                sleep(MIN_REPORT_INTERVAL).await;
            }
        }
    }
}

/// Returns what the ledger lacks about this node, if anything.
async fn news(cell: &Cell, node: &NodeHandle, mesh: &MeshHandle) -> Option<ReachReport> {
    let recorded = cell.state().roster.get(&cell.me())?.network.clone();
    let ledger = cell.state();
    let mesh = mesh.clone();
    let found = spawn_blocking(move || mesh.reach(&ledger)).await.ok()?;
    let reach = found.filter(|reach| *reach != recorded.reach);
    let network = match recorded.mesh_key.is_empty() {
        true => node.read(|core| core.node_info().network.clone()).await,
        false => None,
    };
    (reach.is_some() || network.is_some()).then(|| ReachReport { node: cell.me(), network, reach })
}

/// Sends a report to the placer. After a failure, the other full nodes take turns in forwarding it.
async fn send(cell: &Cell, report: ReachReport, failures: usize) -> Result<(), Refusal> {
    if cell.placer() == Some(cell.me()) {
        return record(cell, report).await;
    }
    let placer = cell.placer().filter(|_| failures == 0);
    ask(cell, copy_source(cell.me(), placer, &cell.full_nodes_in_reach(), failures), report).await
}

async fn ask(cell: &Cell, to: Option<NodeId>, report: ReachReport) -> Result<(), Refusal> {
    let to = to.ok_or_else(|| no_quorum("no placer is known".to_string()))?;
    let response = cell.peers.ask(to, &ask::PublishReach(Box::new(report))).await;
    response.map_err(|error| no_quorum(error.to_string()))
}

/// Commits the parts of a report that are new.
async fn record(cell: &Cell, report: ReachReport) -> Result<(), Refusal> {
    let ReachReport { node, network, reach } = report;
    let Some(recorded) = cell.state().roster.get(&node).map(|member| member.network.clone()) else {
        return Ok(());
    };
    // Later changes arrive in the node's session.
    if let Some(NodeNetwork { mesh_key, mut routes, mut addresses, .. }) = network
        && recorded.mesh_key.is_empty()
    {
        routes.truncate(MAX_ROUTES);
        addresses.truncate(MAX_MACHINE_ADDRESSES);
        let report = NodeNetwork { mesh_key, routes, addresses, ..NodeNetwork::default() };
        if cell.state().is_network_news(node, &report) {
            cell.commit(Command::Network { node, report }, no_quorum).await?;
        }
    }
    if let Some(reach) = reach.map(|reach| reach.bounded()).filter(|reach| *reach != recorded.reach) {
        cell.commit(Command::Reach { node, reach }, no_quorum).await?;
    }
    Ok(())
}

/// Handles the reports of other nodes.
#[derive(Default)]
pub(crate) struct ReachReports {
    /// When each node's report was accepted, for those within the last `MIN_REPORT_INTERVAL`.
    recent: Mutex<BTreeMap<NodeId, Instant>>,
}

impl ReachReports {
    /// Records a report from the node `from`, or forwards it to the placer.
    pub(crate) async fn answer(
        &self,
        cell: &Cell,
        from: NodeId,
        report: ReachReport,
    ) -> Result<PeerResponse, Refusal> {
        let is_forwarded = report.node != from;
        if is_forwarded && cell.peers.is_worker(from) {
            return Err(Refusal::new(ErrorCode::Worker, "a worker may only report about itself", None));
        }
        if !self.admit(report.node, Instant::now()) {
            return Err(Refusal::new(ErrorCode::Conflict, "a node may report only once a second", None));
        }
        if is_forwarded || cell.placer() == Some(cell.me()) {
            record(cell, report).await?;
        } else {
            ask(cell, cell.placer(), report).await?;
        }
        Ok(PeerResponse::Done)
    }

    fn admit(&self, node: NodeId, now: Instant) -> bool {
        let mut recent = locked(&self.recent);
        recent.retain(|_, at| now < *at + MIN_REPORT_INTERVAL);
        let is_due = !recent.contains_key(&node);
        recent.entry(node).or_insert(now);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_reports_its_reach_too_often_does_not_delay_the_others() {
        let reports = ReachReports::default();
        let start = Instant::now();
        assert!(reports.admit(NodeId(1), start));
        assert!(!reports.admit(NodeId(1), start + MIN_REPORT_INTERVAL / 2));
        assert!(reports.admit(NodeId(2), start + MIN_REPORT_INTERVAL / 2));
        assert!(reports.admit(NodeId(1), start + MIN_REPORT_INTERVAL));
    }
}
