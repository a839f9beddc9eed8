//! Private networks for containers, published ports, and service addresses. Start with [`Networks`].
//!
//! ```text
//! other hosts ── the node's links ── [routes, table of rules] ── one link per container ══ eth0 in its namespace
//! ```
//!
//! Each node has a subnet and a table of packet rules, which also routes service addresses to their endpoints
//! ([`Service`]). Table and link names contain the node's id, so that several agents can share a machine. The
//! table exists while there is a container or services are enabled.
//!
//! No state is stored separately: the agent reads addresses from the bundles and endpoints from the table.
//! Network namespaces are anonymous. Each exists as long as the agent or another process holds it, and its
//! link, address and route disappear with it. A power failure therefore leaves nothing behind, and
//! [`Networks::adopt`] cleans up after a killed agent.
//!
//! The kernel forwards packets using connection tracking. No proxy process is involved, so traffic keeps
//! flowing while the agent is down.
//!
//! All calls block. This crate must not know about images, cells, jobs or tokio.

mod access;
mod closed;
mod connections;
mod conntrack;
mod detach;
mod error;
pub mod files;
mod forwarding;
mod links;
mod netlink;
mod nftables;
mod public;
mod services;
mod sockets;
mod subnet;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
};

use netlink_sys::protocols::NETLINK_ROUTE;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    netlink::Socket,
    nftables::{
        elements::{Change, Data, Key, Set, data, endpoint_key, key, target},
        rules::{Layout, Schema as _},
        table::Table,
    },
};

pub use crate::access::NodeAccess;
pub use crate::closed::{ClosedPorts, TrustedNetwork};
pub use crate::error::{Error, Feature};
pub use crate::links::namespace::{Namespace, NamespacePool};
pub use crate::nftables::monitor::Monitor;
pub use crate::public::PublicPort;
pub use crate::subnet::{InvalidSubnet, Subnet};
pub use crate::{
    nftables::rules::{Resolver, ServiceNetwork},
    services::{Service, ServicePort},
};

/// A port of the node that is forwarded to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// The port on the node.
    pub port: u16,
    /// The port in the container.
    pub inside: u16,
}

/// A container's attachment to the node's private network, as stored in its bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The container's address.
    pub address: Ipv4Addr,
    /// The prefix length of the subnet. The subnet's first address is the node's.
    pub prefix: u8,
    /// Published ports, for TCP and UDP.
    pub ports: Vec<Published>,
}

impl Attachment {
    /// Releases the published ports and returns the endpoints that they were forwarded to.
    fn take_ports(&mut self) -> Vec<SocketAddrV4> {
        let endpoints = self.forwards().map(|(_, to)| to).collect();
        self.ports.clear();
        endpoints
    }

    fn subnet(&self) -> Subnet {
        Subnet::of(self.address, self.prefix)
    }

    /// The node's address in the subnet.
    pub fn gateway(&self) -> Ipv4Addr {
        self.subnet().gateway()
    }

    /// Returns each published node port with the endpoint that it is forwarded to.
    fn forwards(&self) -> impl Iterator<Item = (u16, SocketAddrV4)> {
        self.ports.iter().map(|p| (p.port, SocketAddrV4::new(self.address, p.inside)))
    }
}

/// The private networks of a node.
pub struct Networks {
    node: u64,
    wanted: Option<Subnet>,
    access: NodeAccess,
    trusted: Vec<TrustedNetwork>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Attachments by run name. A run that has exited stays here, without ports, until it is detached.
    attached: BTreeMap<String, Attachment>,
    /// The attached runs whose closed sockets still have data to send.
    lingering: BTreeMap<String, detach::Lingering>,
    active: Option<ActiveNetwork>,
    services: Option<ServiceNetwork>,
    /// Maps ports whose endpoints have stopped to the endpoints that receive their late connections.
    redirects: BTreeMap<u16, SocketAddrV4>,
    /// The current redirect targets, and the targets from before the last change. A packet redirected just
    /// before a change must still be translated when it leaves, or its connection would never get a reply.
    siblings: BTreeSet<SocketAddrV4>,
    /// The current and previous targets of public ports, or `None` if there are no public ports.
    targets: Option<BTreeSet<SocketAddrV4>>,
    /// Whether forwarding is enabled on all links that existed at the last check.
    is_forwarding: bool,
    /// The main table of packet rules, opened on first use.
    table: Option<Table>,
    /// The table for closed ports, opened on first use.
    closed: Option<Table<closed::Layout>>,
}

/// State that only exists while a container is attached.
struct ActiveNetwork {
    subnet: Subnet,
    mtu: u32,
    /// A netlink socket for the host's links.
    host: Socket,
}

impl ActiveNetwork {
    fn new(subnet: Subnet) -> Result<ActiveNetwork, Error> {
        let mut host = host_socket()?;
        let (_, mtu) = links::routes_and_mtu(&mut host)?;
        Ok(ActiveNetwork { subnet, mtu, host })
    }
}

impl Networks {
    /// The networks of the node with this id. Addresses are from `subnet`, or else from a subnet that overlaps no
    /// route. Changes nothing on the host yet.
    pub fn new(node: u64, subnet: Option<Subnet>) -> Networks {
        Networks {
            node,
            wanted: subnet,
            access: NodeAccess::default(),
            trusted: Vec::new(),
            state: Mutex::default(),
        }
    }

    /// Sets what containers may reach on the node.
    pub fn with_access(self, access: NodeAccess) -> Networks {
        Networks { access, ..self }
    }

    /// Takes over the runs and services of an earlier agent, and removes anything else that it left behind.
    /// Must be called once, before any other operation. Each item of `runs` is a run's name, its attachment,
    /// and whether it is still running.
    pub fn adopt(&self, runs: impl IntoIterator<Item = (String, Attachment, bool)>) -> Result<(), Error> {
        let state = &mut *self.state.lock();
        let mut needed = Vec::new();
        let mut ended = Vec::new();
        let mut subnet = None;
        for (run, mut attachment, running) in runs {
            match running {
                true => {
                    needed.push(self.link(&attachment));
                    subnet = Some(attachment.subnet());
                }
                false => ended.extend(attachment.take_ports()),
            }
            state.attached.insert(run, attachment);
        }
        let mut host = host_socket()?;
        for name in links::names(&mut host)? {
            if name.starts_with(&link_prefix(self.node)) && !needed.contains(&name) {
                links::remove(&mut host, &name)?;
            }
        }
        state.active = subnet.map(ActiveNetwork::new).transpose()?;
        match self.adopt_rules(state) {
            // An agent without permission for packet rules cannot have left any.
            Err(error) if state.attached.is_empty() => tracing::debug!("{error}"),
            adopted => adopted?,
        }
        connections::forget_removed(ended);
        Ok(())
    }

    /// Attaches a run's network namespace. The same `near` value yields the same address, if it is free.
    /// Ports that belong to another run are reassigned to this one.
    pub fn attach(
        &self,
        run: &str,
        namespace: &mut Namespace,
        ports: Vec<Published>,
        near: u32,
    ) -> Result<Attachment, Error> {
        let state = &mut *self.state.lock();
        let active = match &mut state.active {
            Some(active) => active,
            none => none.insert(ActiveNetwork::new(self.choose()?)?),
        };
        let subnet = active.subnet;
        let address = subnet
            .addresses_from(near)
            .find(|address| !state.attached.values().any(|a| a.address == *address))
            .ok_or_else(|| Error::Full { subnet, room: subnet.capacity() })?;
        let attachment = Attachment { address, prefix: subnet.prefix(), ports };
        let link = self.link(&attachment);
        let linked = links::remove(&mut active.host, &link).and_then(|()| {
            let gateway = subnet.gateway();
            let mtu = active.mtu;
            links::connect(&mut active.host, &link, namespace, gateway, address, mtu)?;
            forwarding::configure(&link)
        });
        for Published { port, .. } in &attachment.ports {
            state.redirects.remove(port);
            state.attached.values_mut().for_each(|other| other.ports.retain(|other| other.port != *port));
        }
        state.attached.insert(run.to_string(), attachment.clone());
        if let Err(error) = linked.and_then(|()| self.write(state, Change::default())) {
            if let Some(active) = &mut state.active {
                // A leftover link disappears with its namespace.
                let _ = links::remove(&mut active.host, &link);
            }
            state.attached.remove(run);
            // The original error matters more, and the next write brings the table up to date.
            let _ = self.release(state);
            return Err(error);
        }
        Ok(attachment)
    }

    /// Returns the address of an attached run. Programs on the node can reach all of the run's ports there.
    pub fn address(&self, run: &str) -> Option<Ipv4Addr> {
        self.state.lock().attached.get(run).map(|attachment| attachment.address)
    }

    /// Restores the packet rules and the service route if something removed them, and adapts forwarding to
    /// new links and to `ip_forward`. Returns whether the rules were missing. [`Monitor`] signals when to
    /// call this.
    pub fn restore(&self) -> Result<bool, Error> {
        let mut state = self.state.lock();
        let closed = state.closed.as_mut().map_or(Ok(false), Table::restore);
        let restored = state.table.as_mut().map_or(Ok(false), Table::restore)? | closed?;
        if state.active.is_some() || state.services.is_some() {
            state.is_forwarding = false;
            self.write(&mut state, Change::default())?;
        }
        if let Some(services) = &state.services {
            links::set_service_route(&mut host_socket()?, &services.range, services.node, self.metric())?;
        }
        Ok(restored)
    }

    fn link(&self, attachment: &Attachment) -> String {
        let place = attachment.subnet().offset(attachment.address);
        format!("{}{place:04x}", link_prefix(self.node))
    }

    fn choose(&self) -> Result<Subnet, Error> {
        let (taken, _) = links::routes_and_mtu(&mut host_socket()?)?;
        let Some(subnet) = self.wanted else {
            return Subnet::choose(self.node, &taken).ok_or(Error::NoSubnet);
        };
        subnet.find_overlap(&taken).map_or(Ok(subnet), |&route| Err(Error::Overlap { subnet, route }))
    }

    /// Read what an earlier agent has left, and replace it by the rules of this version.
    fn adopt_rules(&self, state: &mut State) -> Result<(), Error> {
        let mut table: Table = Table::open(self.node)?;
        let left = table.adopt().map_err(Error::step("read the packet rules"))?;
        state.services = ServiceNetwork::read(left);
        state.redirects = left.ports(Set::Redirects).collect();
        state.siblings = left.of(Set::Siblings, &[]).filter_map(|(key, _)| target(key)).collect();
        state.targets = public::adopted_targets(left);
        state.table = Some(table);
        self.write(state, Change::default())
    }

    /// Updates the table to match `state`, and applies `change` in the same transaction.
    fn write(&self, state: &mut State, mut change: Change) -> Result<(), Error> {
        let table = match &mut state.table {
            Some(table) => table,
            none => none.insert(Table::open(self.node)?),
        };
        let published = state.attached.values().flat_map(Attachment::forwards);
        let redirects = state.redirects.iter().map(|(port, to)| (*port, *to));
        let siblings = state.siblings.iter().chain(state.targets.iter().flatten());
        let siblings = siblings.map(|to| (endpoint_key(*to), Data::default())).collect();
        let services = state.services.as_ref().map(ServiceNetwork::elements).unwrap_or_default();
        let wanted = [
            (Set::Ports, by_port(published)),
            (Set::Redirects, by_port(redirects)),
            (Set::Siblings, siblings),
            (Set::Services, services),
        ];
        for (set, wanted) in wanted {
            change.replace(table.elements(), set, &[], &wanted);
        }
        let subnet = state.active.as_ref().map(|active| active.subnet);
        let publishes = state.targets.is_some();
        let layout =
            Layout { subnet, services: state.services.clone(), access: self.access.clone(), publishes };
        if layout.is_empty() {
            state.is_forwarding = false;
            forwarding::disable(table)?;
            return table.update(layout, &change);
        }
        // Once enabled, forwarding stays on for the life of the table, because connections outlive the
        // redirect that routed them.
        let needed =
            subnet.is_some() || publishes || !state.redirects.is_empty() || forwarding::has_uplinks(table);
        let links = match needed && !state.is_forwarding {
            true => forwarding::plan(table, &link_prefix(self.node), &mut change)?,
            false => Vec::new(),
        };
        table.update(layout, &change)?;
        links.iter().try_for_each(|link| forwarding::enable(link))?;
        state.is_forwarding = needed;
        Ok(())
    }

    /// Remove what only containers needed, if none is left.
    fn release(&self, state: &mut State) -> Result<(), Error> {
        if !state.attached.is_empty() {
            return Ok(());
        }
        state.active = None;
        self.write(state, Change::default())
    }
}

/// The elements of a map from ports to endpoints.
fn by_port(entries: impl Iterator<Item = (u16, SocketAddrV4)>) -> BTreeMap<Key, Data> {
    entries.map(|(port, to)| (key([&port.to_be_bytes()]), data(to))).collect()
}

/// Prefix of the names of a node's links to containers. The address's offset in the subnet follows, in four digits: that makes 15
/// bytes, the kernel's maximum.
fn link_prefix(node: u64) -> String {
    format!("cv{:08x}x", node as u32)
}

fn host_socket() -> Result<Socket, Error> {
    Socket::open(NETLINK_ROUTE).map_err(Error::step("access the kernel's network interfaces"))
}

#[cfg(test)]
mod tests;
