//! Closes the ports of tasks to clients outside the cell (PROTOCOL 220 to 222). `runner` closes those of a run before it starts;
//! `discovery` follows all later changes of jobs, tasks and nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Mutex,
    time::Duration,
};

use agent_core::services::LocalServices;
use oci::network::{ClosedPorts, Error, Networks};
use tokio::{sync::watch, time::timeout};

use crate::{cell::Cell, sync::locked};

/// How long a start waits for the node's loop to publish its ports. That has nearly always happened before.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);

/// Both writers read the newest state while they hold the lock of the packet rules, so neither undoes the other's change.
pub(crate) struct Firewall {
    cell: Cell,
    services: watch::Receiver<LocalServices>,
    /// None: the rules or the redirects have changed since the last `follow`, or that has failed.
    followed: Mutex<Option<Inputs>>,
}

/// On what the result of `follow` depends, besides the rules and the redirects.
#[derive(PartialEq)]
struct Inputs {
    /// Only their ports.
    services: LocalServices,
    handled: BTreeMap<u16, bool>,
    nodes: BTreeSet<IpAddr>,
}

impl Firewall {
    pub(crate) fn new(cell: Cell, services: watch::Receiver<LocalServices>) -> Firewall {
        Firewall { cell, services, followed: Mutex::default() }
    }

    /// Waits until it is known whether these ports are to be closed.
    pub(crate) async fn await_decision(&self, ports: &[u16]) -> Result<(), String> {
        let mut services = self.services.clone();
        let known = services.wait_for(|now| ports.iter().all(|port| now.ports.contains_key(port)));
        let is_known = timeout(DECISION_TIMEOUT, known).await.is_ok_and(|known| known.is_ok());
        is_known.then_some(()).ok_or_else(|| "the node does not list them among those of its tasks".into())
    }

    /// Closes the ports of a run that starts, unless its job is public. Blocks.
    pub(crate) fn close(&self, networks: &Networks, starting: &[u16]) -> Result<(), Error> {
        networks.close_ports(|mut ports, _| {
            self.invalidate();
            let is_public = |port: &u16| self.services.borrow().ports.get(port) == Some(&false);
            ports.extend(starting.iter().filter(|port| !is_public(port)));
            ClosedPorts { ports, nodes: self.nodes() }
        })
    }

    /// Brings the closed ports and the nodes up to date. `handled`: the ports of tasks when redirects were last set; those that have
    /// been given back since may still get one. Blocks.
    pub(crate) fn follow(&self, networks: &Networks, handled: &BTreeMap<u16, bool>) -> Result<(), Error> {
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

    /// The addresses of all members, dead or alive (PROTOCOL 222). The membership may know of a new one before the ledger's copy does.
    fn nodes(&self) -> BTreeSet<IpAddr> {
        let ledger = self.cell.state();
        let alive = self.cell.peers.members();
        let others = ledger.roster.iter().filter(|(id, _)| !alive.contains_key(id));
        let others = others.filter_map(|(_, member)| member.addr.as_ref()?.parse::<SocketAddr>().ok());
        let alive = alive.iter().filter(|(id, _)| !ledger.removed.contains(*id)).map(|(_, peer)| peer.addr);
        others.chain(alive).map(|addr| addr.ip().to_canonical()).collect()
    }
}

/// Changes whenever a node is admitted or removed. The removal of a dead node changes nothing in the membership.
pub(crate) fn roster_size(cell: &Cell) -> (usize, usize) {
    let ledger = cell.state();
    (ledger.roster.len(), ledger.removed.len())
}
