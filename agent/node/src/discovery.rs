//! Service discovery on this node: routes connections from service addresses to ready tasks, and resolves
//! names.
//!
//! This module watches the service list, the node's own tasks and the membership.
//! `agent_core::services::routes` decides what changes, `oci_network` updates the packet rules, and a
//! separate process answers DNS queries (see `dns`). Routing and DNS keep working while the agent is down.

mod dns;
pub mod health;
mod lost;
mod published;
mod stored;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use agent_core::{
    event::{Event, RunEvent, RunId},
    services::{
        LocalServices,
        routes::{NodeAddress, RouteChanges, Routes, ServiceRoutes},
    },
};
use agent_member::{cell::Cell, journal::Journal, node_handle::NodeHandle, settings::TASK_PORTS};
use host::{clock, ticks::instant_at};
use model::ids::NodeId;
use oci_network::{Monitor, Networks, PublicPort, Service, ServiceNetwork, ServicePort, Subnet};
use tokio::{
    sync::{mpsc::UnboundedReceiver, watch},
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use self::{
    dns::{Dns, DnsChange},
    published::PublishedPorts,
};
use crate::{
    network::{accept_queue::AcceptQueue, firewall, task_dns::DnsState},
    runner::Containers,
};

pub use self::stored::read;

/// The delay before a failed write of the packet rules is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout when there is nothing to wait for. Its length does not matter.
const IDLE: Duration = Duration::from_secs(3_600);

/// A run that is about to be stopped, and the connections that it has not accepted yet.
pub type Withdrawal = (RunId, AcceptQueue);

/// The settings that service discovery starts with.
pub struct Settings {
    /// The node's data directory.
    pub dir: PathBuf,
    /// The node's address in the cell.
    pub addr: SocketAddr,
    /// The range of service addresses. Defaults to 240.x.0.0/16, where x is derived from the cell's ID.
    pub range: Option<Subnet>,
}

pub struct Discovery {
    containers: Arc<Containers>,
    cell: Cell,
    node: NodeHandle,
    journal: Journal,
    settings: Settings,
    dns: Dns,
    routes: Routes,
    published: PublishedPorts,
    /// The published ports that are in the packet rules, or `None` if that is unknown.
    public: Option<Vec<PublicPort>>,
    /// Passes applied route changes and newly published UDP ports to `end_connections`.
    applied: mpsc::Sender<(RouteChanges, Vec<PublicPort>)>,
    /// The range in use, once packet rules and DNS work.
    range: Option<Subnet>,
    retry: Option<Instant>,
}

impl Discovery {
    pub fn new(
        containers: Arc<Containers>,
        node: NodeHandle,
        journal: Journal,
        settings: Settings,
    ) -> Discovery {
        let cell = containers.cell.clone();
        let dns = Dns::new(&containers, &settings);
        let routes = Routes::new(cell.me());
        let (applied, changes) = mpsc::channel();
        let runtime = containers.clone();
        let warnings = journal.clone();
        thread::spawn(move || end_connections(&runtime.networks, &changes, &warnings));
        Discovery {
            containers,
            cell,
            node,
            journal,
            settings,
            dns,
            routes,
            published: PublishedPorts::default(),
            public: None,
            applied,
            range: None,
            retry: None,
        }
    }

    /// Runs until the node's loop ends. `withdrawals` receives the runs that are about to be stopped.
    pub async fn run(
        mut self,
        mut services: watch::Receiver<LocalServices>,
        mut withdrawals: UnboundedReceiver<Withdrawal>,
    ) {
        let mut members = self.cell.peers.watch();
        let mut suspects = self.cell.peers.suspects();
        let containers = self.containers.clone();
        let journal = self.journal.clone();
        thread::spawn(move || restore_rules(&containers, &journal));
        let mut withdrawn: Vec<Withdrawal> = Vec::new();
        loop {
            // A withdrawal is sent after its service change, so the update below covers every withdrawal
            // collected here.
            withdrawn.extend(std::iter::from_fn(|| withdrawals.try_recv().ok()));
            let newest = services.borrow_and_update().clone();
            let handled = newest.ports.clone();
            let roster = firewall::roster_size(&self.cell);
            self.update(newest).await;
            for (run, queue) in withdrawn.drain(..) {
                let node = self.node.clone();
                tokio::spawn(async move {
                    queue.drained().await;
                    node.tell(Event::Run { run, event: RunEvent::Withdrawn });
                });
            }
            let retry = self.follow_closed_ports(handled).await;
            let next = retry.into_iter().fold(self.next(), Instant::min);
            tokio::select! {
                change = services.changed() => if change.is_err() { return },
                next = withdrawals.recv() => match next {
                    Some(next) => withdrawn.push(next),
                    None => return,
                },
                change = members.changed() => if change.is_err() { return },
                Ok(()) = suspects.changed() => {}
                () = self.cell.wait_until(|| firewall::roster_size(&self.cell) != roster) => {}
                change = self.dns.changed() => match change {
                    DnsChange::Ended => {
                        self.range = None;
                        self.routes.repeat();
                    }
                    DnsChange::Written(failure) => self.warn_of_dns(failure),
                },
                () = sleep_until(next) => {}
            }
        }
    }

    /// Brings the closed ports up to date. `handled` holds the task ports as of the last update. After a
    /// failure, returns when to retry.
    async fn follow_closed_ports(&mut self, handled: BTreeMap<u16, bool>) -> Option<Instant> {
        if self.containers.firewall.is_current(&handled) {
            return None;
        }
        let containers = self.containers.clone();
        let written = spawn_blocking(move || containers.firewall.follow(&containers.networks, &handled));
        let problem = written.await.ok()?.err();
        self.journal
            .warn_while("ports of tasks that are not public may be open on this node", problem.as_ref());
        problem.map(|_| Instant::now() + RETRY_INTERVAL)
    }

    fn next(&self) -> Instant {
        let now = Instant::now();
        let waits = self.routes.next_ms().map(instant_at);
        // While name resolution is broken, nothing is attempted before `retry`.
        let ports = self.published.retry.filter(|_| self.retry.is_none());
        let zone = self.dns.next_write().filter(|_| self.retry.is_none() && self.range.is_some());
        [waits, self.retry, ports, zone].into_iter().flatten().min().unwrap_or(now + IDLE)
    }

    async fn update(&mut self, services: LocalServices) {
        let needed =
            !services.clients.is_empty() || services.list.iter().any(|service| service.address.is_some());
        let what = "job names do not work on this node";
        if !needed && self.range.is_none() {
            self.retry = None;
            return self.journal.withdraw(what);
        }
        if self.retry.is_some_and(|at| at > Instant::now()) {
            return;
        }
        let had_failed = self.retry.take().is_some();
        let problem = self.try_update(services).await.err();
        self.journal.warn_while(what, problem.as_ref());
        if let Some(problem) = problem {
            self.routes.repeat();
            self.dns.set_state(DnsState::Off(problem));
            self.retry = Some(Instant::now() + RETRY_INTERVAL);
        } else if had_failed {
            self.journal.node("names_restored", "job names work again on this node".to_string());
        }
    }

    async fn try_update(&mut self, services: LocalServices) -> Result<(), String> {
        let first = self.range.is_none();
        let range = match self.range {
            Some(range) => range,
            None => self.enable().await?,
        };
        // Do not wait for the zone to be written. The packet rules must keep up even on a slow or full disk,
        // because a stopping task waits only briefly for them.
        self.dns.follow(&services, &self.cell, range);
        if first {
            // Tasks start as soon as DNS is on, and query it immediately.
            let failure = self.dns.finish_write().await;
            self.warn_of_dns(failure);
            self.routes.inherit(self.containers.networks.redirects(), clock::now().mono_ms);
        }
        let nodes = self.nodes(&services);
        let changes = self.routes.update(services, nodes, clock::now().mono_ms);
        if !changes.redirects.is_empty() {
            self.containers.firewall.invalidate();
        }
        let public = self.published.hold(self.routes.published(), |text| self.journal.warn(text));
        let before = self.public.take();
        let new_ports = (before.as_ref() != Some(&public)).then(|| public.clone());
        if first || !changes.is_empty() || new_ports.is_some() {
            let containers = self.containers.clone();
            let written = spawn_blocking(move || {
                apply(&containers.networks, range, &changes, first)?;
                new_ports
                    .map_or(Ok(()), |ports| containers.networks.set_public_ports(&ports))
                    .map(|()| changes)
            });
            let mut changes = written.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
            let applied = self.applied.clone();
            lost::end_when_silent(&self.cell, &mut changes, move |lost| _ = applied.send((lost, Vec::new())));
            let is_new = |port: &&PublicPort| port.udp && !before.iter().flatten().any(|old| old == *port);
            // The receiving thread runs as long as this sender exists.
            let _ = self.applied.send((changes, public.iter().filter(is_new).cloned().collect()));
        }
        self.public = Some(public);
        self.range = Some(range);
        self.dns.set_state(DnsState::On(range));
        Ok(())
    }

    fn warn_of_dns(&self, failure: Option<String>) {
        self.journal.warn_while("DNS on this node does not learn of new jobs and tasks", failure);
    }

    /// Starts the DNS responder, and installs the packet rules.
    async fn enable(&mut self) -> Result<Subnet, String> {
        let own = self.settings.addr;
        let node = ipv4(own).ok_or_else(|| format!("the node's address {} is not IPv4", own.ip()))?;
        let resolver = self.dns.start().await?;
        let ranges = match self.settings.range {
            Some(range) => vec![range],
            None => default_ranges(&self.cell),
        };
        let containers = self.containers.clone();
        let enabled = spawn_blocking(move || {
            let mut refused = None;
            for range in ranges {
                let network = ServiceNetwork { range, node, resolver: Some(resolver.clone()) };
                match containers.networks.enable_services(&network) {
                    Ok(()) => {
                        // Close the ports before any service address is routed. `follow_closed_ports` repeats
                        // this and reports failures.
                        let _ = containers.firewall.close(&containers.networks, &[]);
                        return Ok(range);
                    }
                    Err(error @ oci_network::Error::ServiceOverlap { .. }) => {
                        refused = refused.or(Some(error))
                    }
                    Err(error) => return Err(error.to_string()),
                }
            }
            Err(refused.map(|error| error.to_string()).unwrap_or_default())
        });
        enabled.await.map_err(|e| e.to_string())?
    }

    /// The addresses of the living members, and of the dead nodes that still have endpoints or were lost.
    fn nodes(&self, services: &LocalServices) -> BTreeMap<NodeId, NodeAddress> {
        let peers = &self.cell.peers;
        let members = peers.members();
        let suspects = peers.suspects().borrow().clone();
        let live = |id, addr| {
            Some((id, NodeAddress { addr: ipv4(addr)?, alive: true, suspected: suspects.contains(&id) }))
        };
        let others = members.iter().filter_map(|(id, peer)| live(*id, peer.addr));
        let mut nodes: BTreeMap<NodeId, NodeAddress> =
            others.chain(live(self.cell.me(), self.settings.addr)).collect();
        let listed =
            services.list.iter().flat_map(|service| service.endpoints.values().map(|endpoint| endpoint.node));
        for id in listed.chain(services.losses.keys().copied()).collect::<BTreeSet<_>>() {
            if !nodes.contains_key(&id)
                && let Some(addr) = peers.address(id).and_then(ipv4)
            {
                nodes.insert(id, NodeAddress { addr, alive: false, suspected: false });
            }
        }
        nodes
    }
}

/// Returns the candidate ranges 240.x.0.0/16. These addresses are reserved for future use, so machines
/// normally have no routes to them. All nodes use the same x unless one of them has a conflicting route.
fn default_ranges(cell: &Cell) -> Vec<Subnet> {
    let id = cell.state().cell.as_ref().map(|cell| cell.id.0.clone()).unwrap_or_default();
    let first = u8::from_str_radix(id.get(..2).unwrap_or_default(), 16).unwrap_or(0);
    (0..4).map(|n| Subnet::of(Ipv4Addr::new(240, first.wrapping_add(n), 0, 0), 16)).collect()
}

/// Applies the changes to the packet rules. If `first` is set, also removes obsolete services left by an
/// earlier agent.
fn apply(
    networks: &Networks,
    range: Subnet,
    changes: &RouteChanges,
    first: bool,
) -> Result<(), oci_network::Error> {
    let (ended, changed): (Vec<_>, Vec<_>) =
        changes.redirects.clone().into_iter().partition(|(_, to)| to.is_none());
    // Remove old redirects first, so that a port is no longer routed elsewhere when a new task listens on it.
    networks.redirect(&ended)?;
    let mut services: Vec<Service> = changes.services.iter().map(|routes| service(range, routes)).collect();
    if first {
        let present: BTreeSet<Ipv4Addr> = services.iter().map(|service| service.address).collect();
        let gone = networks.services().into_iter().filter(|address| !present.contains(address));
        services.extend(gone.map(|address| Service { address, ports: Vec::new() }));
    }
    networks.set_services(&services)?;
    networks.redirect(&changed)
}

/// Terminates connections to tasks that have left, and from and to lost nodes. Also routes UDP clients that
/// are waiting at published ports to the tasks.
///
/// This scans the kernel's connection tracking table, which takes seconds on a busy node. It runs on its own
/// thread, because a stopping task cannot wait that long for new packet rules.
fn end_connections(
    networks: &Networks,
    changes: &mpsc::Receiver<(RouteChanges, Vec<PublicPort>)>,
    journal: &Journal,
) {
    for (mut all, mut public) in changes {
        for (next, more) in changes.try_iter() {
            public.extend(more);
            all.left.extend(next.left);
            all.lost.extend(next.lost);
            all.lost_clients.extend(next.lost_clients);
        }
        let ended = networks.move_clients(&all.left).and_then(|_| networks.end_connections(&all.lost));
        let ended = ended.and_then(|_| networks.admit_clients(&public));
        if let Err(error) = ended.and_then(|_| networks.end_clients(&all.lost_clients, &TASK_PORTS)) {
            // Name resolution still works, so a warning is enough.
            journal.warn(error.to_string());
        }
    }
}

/// Restores the packet rules when another program removes them, for example with `nft flush ruleset`.
fn restore_rules(containers: &Containers, journal: &Journal) {
    let mut monitor = match Monitor::new() {
        Ok(monitor) => monitor,
        Err(error) => return tracing::warn!("{error}"),
    };
    health::accept_in_docker();
    while monitor.wait().is_ok() {
        health::accept_in_docker();
        let restored = containers.networks.restore();
        journal.warn_while("the packet rules of services are missing", restored.as_ref().err());
        if let Ok(true) = restored {
            let text = "another program had removed covey's packet rules (nftables); they have been restored";
            journal.node("rules_restored", text.to_string());
        }
    }
}

/// Removes the service packet rules and the DNS responder from a node that has no running tasks left.
pub fn clear(networks: &Networks, dir: &Path) {
    if let Err(error) = networks.disable_services() {
        tracing::debug!("cannot remove the packet rules of services: {error}");
    }
    dns::stop(dir);
}

fn ipv4(addr: SocketAddr) -> Option<Ipv4Addr> {
    match addr.ip() {
        IpAddr::V4(addr) => Some(addr),
        IpAddr::V6(_) => None,
    }
}

fn service(range: Subnet, routes: &ServiceRoutes) -> Service {
    let port = |(port, to): (&u16, &agent_core::services::routes::PortRoutes)| ServicePort {
        port: *port,
        endpoints: to.endpoints.clone(),
        waiting: to.waiting,
    };
    Service { address: range.address(routes.address), ports: routes.ports.iter().map(port).collect() }
}
