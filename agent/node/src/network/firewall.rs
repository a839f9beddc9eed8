//! Closes the ports of tasks to clients outside the cell (PROTOCOL 220 to 222). `runner` closes those of a run before it starts;
//! `discovery` follows all later changes of jobs, tasks and nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Mutex,
    time::Duration,
};

use agent_core::services::LocalServices;
use agent_member::cell::Cell;
use host::sync::locked;
use oci_network::{ClosedPorts, Error, Networks};
use tokio::{sync::watch, time::timeout};

/// How long a start waits for the node's loop to publish its ports. They have nearly always been published
/// already.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);

/// Manages the node's closed ports. Both writers (`runner` and `discovery`) read the latest state while
/// holding the packet rules' lock, so neither undoes the other's change.
pub struct Firewall {
    cell: Cell,
    services: watch::Receiver<LocalServices>,
    /// The inputs of the last `follow`. `None` if that call failed, or if the rules or redirects have changed
    /// since.
    followed: Mutex<Option<Inputs>>,
}

/// Everything that the result of `follow` depends on, apart from the rules and the redirects.
#[derive(PartialEq)]
struct Inputs {
    /// The local services, with only the port fields filled in.
    services: LocalServices,
    handled: BTreeMap<u16, bool>,
    nodes: BTreeSet<IpAddr>,
}

impl Firewall {
    pub fn new(cell: Cell, services: watch::Receiver<LocalServices>) -> Firewall {
        Firewall { cell, services, followed: Mutex::default() }
    }

    /// Waits until it is known whether these ports are to be closed.
    pub(crate) async fn await_decision(&self, ports: &[u16]) -> Result<(), String> {
        let mut services = self.services.clone();
        let known = services.wait_for(|now| ports.iter().all(|port| now.ports.contains_key(port)));
        let is_known = timeout(DECISION_TIMEOUT, known).await.is_ok_and(|known| known.is_ok());
        is_known.then_some(()).ok_or_else(|| "the node does not list them among its tasks' ports".into())
    }

    /// Closes the ports of a run that starts, unless its job is public. Blocks.
    pub fn close(&self, networks: &Networks, starting: &[u16]) -> Result<(), Error> {
        networks.close_ports(|mut ports, _| {
            self.invalidate();
            let is_public = |port: &u16| self.services.borrow().ports.get(port) == Some(&false);
            ports.extend(starting.iter().filter(|port| !is_public(port)));
            ClosedPorts { ports, nodes: self.nodes() }
        })
    }

    /// Brings the closed ports and the node addresses up to date. Blocks.
    ///
    /// `handled` holds the task ports from when redirects were last set. Ports that have been released since
    /// then may still get a redirect.
    pub fn follow(&self, networks: &Networks, handled: &BTreeMap<u16, bool>) -> Result<(), Error> {
        let written = networks.close_ports(|closed, redirects| {
            let is_in_use = |port| handled.contains_key(&port) || redirects.contains_key(&port);
            let inputs = self.inputs(handled);
            let ports = inputs.services.closed_ports(&closed, is_in_use);
            let nodes = inputs.nodes.clone();
            *locked(&self.followed) = Some(inputs);
            ClosedPorts { ports, nodes }
        });
        written.inspect_err(|_| self.invalidate())
    }

    /// Whether `follow` would change nothing. Does not block.
    pub(crate) fn is_current(&self, handled: &BTreeMap<u16, bool>) -> bool {
        Some(self.inputs(handled)) == *locked(&self.followed)
    }

    /// Must be called when redirects change.
    pub(crate) fn invalidate(&self) {
        *locked(&self.followed) = None;
    }

    fn inputs(&self, handled: &BTreeMap<u16, bool>) -> Inputs {
        let nodes = self.nodes();
        let now = self.services.borrow();
        let services = LocalServices {
            ports: now.ports.clone(),
            assigned: now.assigned.clone(),
            ..LocalServices::default()
        };
        Inputs { services, handled: handled.clone(), nodes }
    }

    /// Returns the addresses of all members, which may connect whether they are dead or alive (PROTOCOL 222).
    /// The membership may learn of a new member before the ledger copy does.
    fn nodes(&self) -> BTreeSet<IpAddr> {
        let ledger = self.cell.state();
        let alive = self.cell.peers.members();
        let others = ledger.roster.iter().filter(|(id, _)| !alive.contains_key(id));
        let others = others.filter_map(|(_, member)| member.addr.as_ref()?.parse::<SocketAddr>().ok());
        let alive = alive.iter().filter(|(id, _)| !ledger.removed.contains(*id)).map(|(_, peer)| peer.addr);
        others.chain(alive).map(|addr| addr.ip().to_canonical()).collect()
    }
}

/// Returns a value that changes whenever a node is admitted or removed. Watching the membership is not
/// enough, because removing a dead node does not change it.
pub(crate) fn roster_size(cell: &Cell) -> (usize, usize) {
    let ledger = cell.state();
    (ledger.roster.len(), ledger.removed.len())
}
