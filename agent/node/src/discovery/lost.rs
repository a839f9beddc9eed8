//! Terminates connections with a lost node only once its machine stops responding, because containers and
//! their connections outlive the agent.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use agent_core::services::routes::RouteChanges;
use agent_member::{cell::Cell, silent_machine::is_silent};
use model::ids::NodeId;
use tokio::time::sleep;

/// The interval between probes. It must be shorter than a reboot, after which the machine has forgotten its
/// connections.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Removes the lost endpoints and clients from `changes`. Passes each node's share to `end` once its machine
/// is silent, unless the node comes back first.
pub(super) fn end_when_silent(
    cell: &Cell,
    changes: &mut RouteChanges,
    end: impl FnOnce(RouteChanges) + Clone + Send + 'static,
) {
    let mut of_machines: BTreeMap<Ipv4Addr, RouteChanges> = BTreeMap::new();
    for endpoint in changes.lost.drain(..) {
        changes.left.push(endpoint);
        of_machines.entry(*endpoint.ip()).or_default().lost.push(endpoint);
    }
    for machine in changes.lost_clients.drain(..) {
        of_machines.entry(machine).or_default().lost_clients.push(machine);
    }
    if of_machines.is_empty() {
        return;
    }
    let ledger = cell.state();
    let nodes = ledger.roster.keys().filter_map(|node| Some((cell.peers.address(*node)?.ip(), *node)));
    let nodes: BTreeMap<IpAddr, NodeId> = nodes.collect();
    for (machine, lost) in of_machines {
        let cell = cell.clone();
        let end = end.clone();
        let node = nodes.get(&IpAddr::V4(machine)).copied();
        tokio::spawn(async move {
            // A node that was removed does not come back.
            while let Some(node) = node.filter(|node| cell.state().roster.contains_key(node))
                && let Some(addr) = cell.peers.address(node)
                && is_silent(addr).await == Some(false)
            {
                sleep(PROBE_INTERVAL).await;
                if cell.peers.is_alive(node) {
                    return;
                }
            }
            end(lost);
        });
    }
}
