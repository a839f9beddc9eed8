//! Decides where a node routes connections to service addresses, and computes the changes to its packet
//! rules.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use model::{
    ids::{JobKey, NodeId},
    job::stack::Published,
};
use wire::service::{Endpoint, Service};

use super::{GROWTH_INTERVAL_MS, LocalServices, MANY_ENDPOINTS};

/// How long connections wait for the first ready task. Clients repeat a SYN after 1 and 3 seconds.
const MAX_WAIT_MS: u64 = 5_000;
/// In a service with many endpoints, a new local task waits this long for the placer's list, so that one rule
/// update covers both.
const OWN_GROWTH_DELAY_MS: u64 = 2 * GROWTH_INTERVAL_MS;
/// The maximum number of departed endpoints to remember. The oldest are dropped first.
const MAX_DEPARTED: usize = 1_024;
/// The maximum number of redirects. The oldest are removed first. A limit is needed because each stop of a
/// task updates all of its job's redirects.
const MAX_REDIRECTS: usize = 256;
/// A redirect lasts at least this long, unless its port has a new task: far longer than other nodes need to hear of a stop.
const MIN_REDIRECT_MS: u64 = 60_000;

/// The routes of one service address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRoutes {
    /// The offset of the address within the cell's service range.
    pub address: u16,
    /// The routes for each client-facing port. Empty if the service was removed.
    pub ports: BTreeMap<u16, PortRoutes>,
}

impl ServiceRoutes {
    /// Whether `newer` only adds endpoints to ports that have many.
    fn only_grows_to(&self, newer: &ServiceRoutes) -> bool {
        let grows = |(old, new): (&PortRoutes, &PortRoutes)| {
            // The endpoints keep their order.
            let mut new = new.endpoints.iter();
            old.endpoints.len() >= MANY_ENDPOINTS && old.endpoints.iter().all(|old| new.any(|new| new == old))
        };
        self.address == newer.address
            && self.ports.keys().eq(newer.ports.keys())
            && self.ports.values().zip(newer.ports.values()).all(grows)
    }
}

/// The destinations of one port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortRoutes {
    /// Ready tasks, this node's own first.
    pub endpoints: Vec<SocketAddrV4>,
    /// There is no endpoint yet, but one is expected, so connections wait instead of being refused.
    pub waiting: bool,
}

/// The changes to apply to the node's packet rules and tracked connections.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RouteChanges {
    pub services: Vec<ServiceRoutes>,
    /// Maps each local port whose task has left to another task of the job, which receives its late
    /// connections. `None` removes the redirect, because the port has a new task or no other task is left.
    pub redirects: BTreeMap<u16, Option<SocketAddrV4>>,
    /// Endpoints that have left or are unresponsive. Connections still being established and all UDP flows
    /// must pick a new endpoint.
    pub left: Vec<SocketAddrV4>,
    /// Endpoints on nodes that are gone: connections to them can only time out, so they must be ended.
    pub lost: Vec<SocketAddrV4>,
    /// The addresses of nodes that are gone. Local tasks would otherwise keep connections from them open for
    /// hours, and a database would keep their locks.
    pub lost_clients: Vec<Ipv4Addr>,
}

impl RouteChanges {
    pub fn is_empty(&self) -> bool {
        *self == RouteChanges::default()
    }
}

/// The address and liveness of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddress {
    /// Its address in the cell, or its last one.
    pub addr: Ipv4Addr,
    /// Whether local membership sees the node as alive. This works without a placer.
    pub alive: bool,
    /// The node is alive but missed a probe. The verdict can take seconds, so new connections avoid it
    /// meanwhile (PROTOCOL 48).
    pub suspected: bool,
}

/// The current routes of a node.
#[derive(Debug, Default)]
pub struct Routes {
    me: NodeId,
    local: LocalServices,
    nodes: BTreeMap<NodeId, NodeAddress>,
    /// The last addresses of nodes that the present update has removed from `nodes`.
    gone: BTreeMap<NodeId, Ipv4Addr>,
    known: BTreeMap<JobKey, Known>,
    /// Ports of this node whose tasks have left.
    moved: BTreeMap<u16, Moved>,
    /// The last endpoints that have left. Their tasks may still be answering requests when their node is lost.
    departed: VecDeque<SocketAddrV4>,
}

#[derive(Debug)]
struct Known {
    service: Arc<Service>,
    routes: ServiceRoutes,
    /// The end of the wait for a ready task, in monotonic milliseconds.
    waits_until: Option<u64>,
    /// When `routes` last changed, in monotonic milliseconds.
    changed_ms: u64,
    /// `routes` lacks new endpoints.
    is_behind: bool,
}

impl Known {
    /// Returns when a timeout next changes the routes.
    fn due_ms(&self) -> Option<u64> {
        self.waits_until.or(self.is_behind.then_some(self.changed_ms + OWN_GROWTH_DELAY_MS))
    }
}

#[derive(Debug)]
struct Moved {
    /// The job and the port's name, or `None` if the redirect was inherited from a previous agent.
    service: Option<(JobKey, String)>,
    /// Where late connections go.
    to: Option<SocketAddrV4>,
    since_ms: u64,
}

impl Routes {
    /// Creates an empty routing table for the node `me`.
    pub fn new(me: NodeId) -> Routes {
        Routes { me, ..Routes::default() }
    }

    /// Recomputes the routes, and returns the changes. `nodes` must contain this node, all live nodes, and
    /// dead nodes that still have endpoints or were lost.
    pub fn update(
        &mut self,
        local: LocalServices,
        nodes: BTreeMap<NodeId, NodeAddress>,
        now_ms: u64,
    ) -> RouteChanges {
        let members_changed = nodes != self.nodes;
        let fell_silent = |(id, was): &(&NodeId, &NodeAddress)| {
            was.alive && nodes.get(id).is_none_or(|now| !now.alive || now.suspected && !was.suspected)
        };
        let silent: BTreeMap<NodeId, Ipv4Addr> =
            self.nodes.iter().filter(fell_silent).map(|(id, node)| (*id, node.addr)).collect();
        let before = std::mem::replace(&mut self.local, local);
        let earlier = std::mem::replace(&mut self.nodes, nodes);
        let gone = earlier.into_iter().filter(|(id, _)| !self.nodes.contains_key(id));
        self.gone = gone.map(|(id, node)| (id, node.addr)).collect();
        let own = changed_jobs(&before.own, &self.local.own);
        let mut changes = RouteChanges::default();

        let list = self.local.list.clone();
        let gone: Vec<_> = self.known.extract_if(.., |job, _| list.get(job).is_none()).collect();
        for (_, known) in gone {
            self.note_left(&known.service, None, &mut changes);
            changes.services.push(ServiceRoutes { ports: BTreeMap::new(), ..known.routes });
        }
        for service in list.iter() {
            let known = self.known.get(&service.job);
            let same = known.is_some_and(|known| Arc::ptr_eq(&known.service, service));
            let waited = known.and_then(Known::due_ms).is_some_and(|until| until <= now_ms);
            if !same || members_changed || waited || own.contains(&service.job) {
                self.update_service(service, now_ms, &mut changes);
            }
        }
        if !silent.is_empty() {
            for endpoint in list.iter().flat_map(|service| service.endpoints.values()) {
                let Some(addr) = silent.get(&endpoint.node) else { continue };
                changes.left.extend(endpoint.ports.values().map(|port| SocketAddrV4::new(*addr, *port)));
            }
        }
        let lost = self.local.losses.iter().filter(|(id, times)| before.losses.get(id) != Some(times));
        let lost = lost.filter_map(|(id, _)| self.nodes.get(id)).filter(|node| !node.alive);
        changes.lost_clients.extend(lost.map(|node| node.addr));
        self.departed.extend(&changes.left);
        self.departed.drain(..self.departed.len().saturating_sub(MAX_DEPARTED));
        for node in &changes.lost_clients {
            changes.lost.extend(self.departed.iter().filter(|endpoint| endpoint.ip() == node));
        }
        self.note_moved_ports(&before, now_ms, &mut changes);
        let is_any = members_changed || !Arc::ptr_eq(&before.list, &list);
        self.redirect(|job| is_any || own.contains(job), &mut changes);
        changes
    }

    /// Adopts the redirects of a previous agent so that they can be removed. Otherwise they would route the
    /// clients of a port's next task to another job.
    pub fn inherit(&mut self, redirects: BTreeMap<u16, SocketAddrV4>, now_ms: u64) {
        for (number, to) in redirects {
            self.moved.entry(number).or_insert(Moved { service: None, to: Some(to), since_ms: now_ms });
        }
    }

    /// Makes the next update return all routes, including unchanged ones. Use this when the packet rules may
    /// be incomplete.
    pub fn repeat(&mut self) {
        self.known.clear();
    }

    /// Returns the published ports and the ready tasks that they route to. A port that is allocated to a
    /// local task is skipped.
    pub fn published(&self) -> Vec<(Published, Vec<SocketAddrV4>)> {
        let own = self.local.own.values().flat_map(|endpoint| endpoint.ports.values());
        let is_free = |port: u16| !own.clone().chain(&self.local.assigned).any(|used| *used == port);
        let mut all = BTreeMap::new();
        for Known { service, routes, .. } in self.known.values() {
            for published in service.published.iter().filter(|published| is_free(published.port)) {
                let to = routes.ports.get(&published.target).map(|port| port.endpoints.clone());
                all.entry(published.key()).or_insert((*published, to.unwrap_or_default()));
            }
        }
        all.into_values().collect()
    }

    /// When `update` must be called again without a change.
    pub fn next_ms(&self) -> Option<u64> {
        self.known.values().filter_map(Known::due_ms).min()
    }

    fn update_service(&mut self, service: &Arc<Service>, now_ms: u64, changes: &mut RouteChanges) {
        let Some(address) = service.address else { return };
        let before = self.known.remove(&service.job);
        let same = before.as_ref().is_some_and(|before| Arc::ptr_eq(&before.service, service));
        if let Some(before) = before.as_ref().filter(|_| !same) {
            self.note_left(&before.service, Some(service), changes);
        }
        let endpoints = self.endpoints(service);
        let was_ready =
            before.as_ref().is_some_and(|b| b.routes.ports.values().any(|port| !port.endpoints.is_empty()));
        // The placer may not know yet that the last task has left.
        let expected = service.starting || !service.endpoints.is_empty();
        let until = match (endpoints.is_empty() && expected, &before) {
            (false, _) => None,
            (true, Some(before)) if same && !was_ready => before.waits_until,
            (true, _) => Some(now_ms + MAX_WAIT_MS),
        };
        let waits_until = until.filter(|until| *until > now_ms);
        let numbers = service.ports.values().flatten().chain(service.moved_ports.iter().map(|(new, _)| new));
        let ports = numbers.map(|number| {
            let endpoints = addresses(&endpoints, port_names(service, *number)).collect();
            (*number, PortRoutes { endpoints, waiting: waits_until.is_some() })
        });
        let routes = ServiceRoutes { address, ports: ports.collect() };
        let can_wait = |before: &Known| {
            same && now_ms < before.changed_ms + OWN_GROWTH_DELAY_MS && before.routes.only_grows_to(&routes)
        };
        let service = service.clone();
        let known = match before.filter(|before| before.routes == routes || can_wait(before)) {
            Some(before) => Known { service, waits_until, is_behind: before.routes != routes, ..before },
            None => {
                changes.services.push(routes.clone());
                Known { service, routes, waits_until, changed_ms: now_ms, is_behind: false }
            }
        };
        self.known.insert(known.service.job.clone(), known);
    }

    /// Returns a service's ready tasks: local ones from this node's own state, and remote ones on live nodes.
    /// Tasks on suspected nodes are used only if there are no others.
    fn endpoints<'a>(&'a self, service: &'a Service) -> Vec<(Ipv4Addr, &'a Endpoint)> {
        let own = self.local.own.range((service.job.clone(), 0)..=(service.job.clone(), u32::MAX));
        let own = own.map(|(_, endpoint)| endpoint);
        let others = service.endpoints.values().filter(|endpoint| endpoint.node != self.me);
        let at = |endpoint: &'a Endpoint| {
            Some((self.nodes.get(&endpoint.node).filter(|node| node.alive)?, endpoint))
        };
        let (suspected, sure): (Vec<_>, Vec<_>) =
            own.chain(others).filter_map(at).partition(|(node, _)| node.suspected);
        let best = if sure.is_empty() { suspected } else { sure };
        best.into_iter().map(|(node, endpoint)| (node.addr, endpoint)).collect()
    }

    /// Notes the endpoints that a newer state of the service no longer has.
    fn note_left(&self, before: &Service, now: Option<&Service>, changes: &mut RouteChanges) {
        for endpoint in before.endpoints.values() {
            let stays = |now: &Service| {
                now.endpoints.values().any(|e| e.node == endpoint.node && e.ports == endpoint.ports)
            };
            if now.is_some_and(stays) {
                continue;
            }
            let node = self.nodes.get(&endpoint.node);
            let Some(addr) = node.map(|node| node.addr).or(self.gone.get(&endpoint.node).copied()) else {
                continue;
            };
            let alive = node.is_some_and(|node| node.alive);
            let to = if alive { &mut changes.left } else { &mut changes.lost };
            to.extend(endpoint.ports.values().map(|port| SocketAddrV4::new(addr, *port)));
        }
    }

    /// Notes the ports of tasks that have left this node, and forgets those that are old or have a new task.
    fn note_moved_ports(&mut self, before: &LocalServices, now_ms: u64, changes: &mut RouteChanges) {
        for ((job, index), endpoint) in &before.own {
            let stays =
                self.local.own.get(&(job.clone(), *index)).is_some_and(|now| now.ports == endpoint.ports);
            if !stays {
                for (port, number) in &endpoint.ports {
                    let service = Some((job.clone(), port.clone()));
                    self.moved.insert(*number, Moved { service, to: None, since_ms: now_ms });
                }
            }
        }
        let in_use: BTreeSet<u16> =
            self.local.own.values().flat_map(|endpoint| endpoint.ports.values().copied()).collect();
        let taken = |number: &u16| self.local.assigned.contains(number) || in_use.contains(number);
        let mut by_age: Vec<_> = self.moved.iter().collect();
        if by_age.len() > MAX_REDIRECTS {
            by_age.select_nth_unstable_by_key(MAX_REDIRECTS, |(number, moved)| {
                (Reverse(moved.since_ms), **number)
            });
        }
        let over = by_age.into_iter().enumerate().filter(|(newer, (number, moved))| {
            let unwanted = *newer >= MAX_REDIRECTS || moved.service.is_none();
            taken(number) || unwanted && moved.since_ms + MIN_REDIRECT_MS <= now_ms
        });
        let over: Vec<u16> = over.map(|(_, (number, _))| *number).collect();
        for number in over {
            if self.moved.remove(&number).is_some_and(|moved| moved.to.is_some()) {
                changes.redirects.insert(number, None);
            }
        }
    }

    /// Redirects late connections to the ports of departed tasks to another task of the same job.
    fn redirect(&mut self, has_changed: impl Fn(&JobKey) -> bool, changes: &mut RouteChanges) {
        let list = self.local.list.clone();
        let mut moved = std::mem::take(&mut self.moved);
        let mut targets = BTreeMap::new();
        for (number, moved) in &mut moved {
            let Some((job, port)) = moved.service.as_ref().filter(|(job, _)| has_changed(job)) else {
                continue;
            };
            let to = list.get(job).and_then(|service| {
                *targets.entry((job, port)).or_insert_with(|| {
                    let mut names = new_names(service, port);
                    names.push(port);
                    addresses(&self.endpoints(service), names).next()
                })
            });
            if to != moved.to {
                moved.to = to;
                changes.redirects.insert(*number, to);
            }
        }
        self.moved = moved;
    }
}

/// The names that tasks may have for a port: two versions may differ. A task uses the first one that it has.
fn port_names(service: &Service, number: u16) -> Vec<&String> {
    let old = service.moved_ports.iter().filter(|(new, _)| *new == number).map(|(_, old)| *old);
    let named = |number| service.ports.iter().filter(move |(_, port)| **port == Some(number));
    [number].into_iter().chain(old).flat_map(named).map(|(name, _)| name).collect()
}

/// The names of the port that takes the place of this one in the new version.
fn new_names<'a>(service: &'a Service, name: &str) -> Vec<&'a String> {
    let moved = service.moved_ports.iter().find(|(_, old)| service.ports.get(name) == Some(&Some(*old)));
    moved.map(|(new, _)| port_names(service, *new)).unwrap_or_default()
}

/// The address of each task that has a port with one of these names.
fn addresses(endpoints: &[(Ipv4Addr, &Endpoint)], names: Vec<&String>) -> impl Iterator<Item = SocketAddrV4> {
    endpoints.iter().filter_map(move |(node, endpoint)| {
        Some(SocketAddrV4::new(*node, *names.iter().find_map(|name| endpoint.ports.get(*name))?))
    })
}

/// Jobs whose endpoints differ.
fn changed_jobs(
    before: &BTreeMap<(JobKey, u32), Endpoint>,
    now: &BTreeMap<(JobKey, u32), Endpoint>,
) -> BTreeSet<JobKey> {
    let left = before.iter().filter(|(key, endpoint)| now.get(*key) != Some(*endpoint));
    let new = now.iter().filter(|(key, endpoint)| before.get(*key) != Some(*endpoint));
    left.chain(new).map(|((job, _), _)| job.clone()).collect()
}

#[cfg(test)]
mod tests;
