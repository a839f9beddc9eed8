//! Service addresses. Each job has one, which routes to its ready tasks on any node.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use crate::{
    Attachment, Networks, conntrack,
    error::Error,
    host_socket, links,
    nftables::{
        elements::{Change, Data, Elements, Key, Set, data, key, target},
        rules::{MANY_SLOTS, MAX_EXACT_SLOTS, ServiceNetwork},
        table::Table,
    },
};

/// One service address, and where connections to it go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The address.
    pub address: Ipv4Addr,
    /// The service's ports. Connections to any other port are refused.
    pub ports: Vec<ServicePort>,
}

/// A port of a service address, for TCP and UDP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    /// The port that clients use.
    pub port: u16,
    /// Where the ready tasks listen, given as node address and node port even for tasks on a private network.
    /// If there are more than 256, each node uses a subset of 256.
    pub endpoints: Vec<SocketAddrV4>,
    /// No endpoint is ready, but one soon will be: new connections are held for 5 seconds at most, not refused.
    pub waiting: bool,
}

/// Adds to `change` what is needed to route the service's address to its endpoints. `resolve` returns the
/// address at which this node reaches an endpoint.
pub(crate) fn change(
    change: &mut Change,
    now: &Elements,
    node: Ipv4Addr,
    service: &Service,
    resolve: impl Fn(SocketAddrV4) -> SocketAddrV4,
) {
    let address = service.address.octets();
    let mut endpoints = BTreeMap::new();
    let mut waiting = BTreeMap::new();
    for ServicePort { port, endpoints: ready, waiting: soon } in &service.ports {
        let port = port.to_be_bytes();
        let used = used_endpoints(node, ready).into_iter().map(&resolve);
        endpoints.extend(slots(now, Set::Endpoints, [&address, &port], used));
        if *soon && ready.is_empty() {
            waiting.insert(key([&address, &port]), Data::default());
        }
    }
    change.replace(now, Set::Endpoints, &address, &endpoints);
    change.replace(now, Set::Waiting, &address, &waiting);
}

/// The endpoints that get slots on this node.
pub(crate) fn used_endpoints(node: Ipv4Addr, endpoints: &[SocketAddrV4]) -> Vec<SocketAddrV4> {
    let mut used: Vec<SocketAddrV4> =
        endpoints.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
    if used.len() > MANY_SLOTS as usize {
        // Rendezvous hashing gives each node a different subset, which stays mostly stable as endpoints come
        // and go.
        used.sort_by_cached_key(|endpoint| {
            let mut hasher = DefaultHasher::new();
            (node, endpoint).hash(&mut hasher);
            hasher.finish()
        });
        used.truncate(MANY_SLOTS as usize);
    }
    used
}

/// Returns the elements of `map` for one port, with its slots divided evenly among the endpoints. With N
/// slots, numbering starts at N × 4096, because the rules try every possible slot count.
///
/// With [`MANY_SLOTS`], an endpoint keeps the slots that it has in `now`, up to its share. When one of 50
/// endpoints comes or goes, only 5 slots change. With fewer slots, the assignment depends only on the
/// endpoints, so a returning endpoint gets its clients back.
pub(crate) fn slots(
    now: &Elements,
    map: Set,
    [prefix, port]: [&[u8]; 2],
    endpoints: impl Iterator<Item = SocketAddrV4>,
) -> BTreeMap<Key, Data> {
    let mut endpoints: Vec<Data> = endpoints.map(data).collect();
    let count = match endpoints.len() as u32 {
        exact @ 0..=MAX_EXACT_SLOTS => exact,
        _ => MANY_SLOTS,
    };
    let keys = (0..count).map(|n| key([prefix, port, &(count << 12 | n).to_ne_bytes()]));
    let mut free = Vec::new();
    let mut held: BTreeMap<Data, Vec<Key>> = endpoints.iter().map(|to| (*to, Vec::new())).collect();
    for key in keys.rev() {
        let before = now.get(map, &key).filter(|_| count == MANY_SLOTS);
        before.and_then(|to| held.get_mut(to)).unwrap_or(&mut free).push(key);
    }
    // If the slots do not divide evenly, the extra ones go to the endpoints that already have the most.
    endpoints.sort_by_key(|to| Reverse(held.get(to).map(Vec::len)));
    let mut wanted = BTreeMap::new();
    let mut lacking = Vec::new();
    for to in endpoints.iter().cycle().take(count as usize) {
        match held.get_mut(to).and_then(Vec::pop) {
            Some(key) => _ = wanted.insert(key, *to),
            None => lacking.push(*to),
        }
    }
    wanted.extend(free.into_iter().rev().chain(held.into_values().flatten()).zip(lacking));
    wanted
}

/// Maps the endpoints that are containers on this machine to their private addresses. A connection is only
/// translated once, so it cannot go through the node's port first.
pub(crate) fn inside<'a>(
    attached: impl Iterator<Item = &'a Attachment>,
    table: &mut Table,
    node: Ipv4Addr,
    endpoints: impl Iterator<Item = &'a SocketAddrV4>,
) -> Result<BTreeMap<SocketAddrV4, SocketAddrV4>, Error> {
    let mut here = endpoints.filter(|endpoint| *endpoint.ip() == node).peekable();
    if here.peek().is_none() {
        return Ok(BTreeMap::new());
    }
    let others =
        table.neighbours(Set::Ports).map_err(Error::step("read the packet rules of other agents"))?;
    let ports: BTreeMap<_, _> =
        others.ports(Set::Ports).chain(attached.flat_map(Attachment::forwards)).collect();
    Ok(here.filter_map(|endpoint| Some((*endpoint, *ports.get(&endpoint.port())?))).collect())
}

fn not_enabled() -> io::Error {
    io::Error::other("services are not enabled on this node")
}

impl Networks {
    /// Starts routing service addresses to the endpoints given to [`Networks::set_services`]. Services set by
    /// an earlier agent are kept. If nothing has changed, this only restores the route.
    pub fn enable_services(&self, network: &ServiceNetwork) -> Result<(), Error> {
        let mut state = self.state.lock();
        links::set_service_route(&mut host_socket()?, &network.range, network.node, self.metric())?;
        let earlier = state.services.replace(network.clone());
        if let Err(error) = self.write(&mut state, Change::default()) {
            if earlier.is_none() {
                // This cleanup is best effort, and the original error matters more.
                let _ = self.remove_routes();
            }
            state.services = earlier;
            return Err(error);
        }
        conntrack::make_room();
        Ok(())
    }

    /// Atomically updates the endpoints of these services. A service without ports is removed. A task on this
    /// node's private network must be attached before it becomes an endpoint.
    pub fn set_services(&self, changed: &[Service]) -> Result<(), Error> {
        let state = &mut *self.state.lock();
        let (Some(services), Some(table)) = (&state.services, &mut state.table) else {
            return Err(Error::step("set the endpoints of services")(not_enabled()));
        };
        let node = services.node;
        let endpoints = changed.iter().flat_map(|service| &service.ports).flat_map(|port| &port.endpoints);
        let inside = inside(state.attached.values(), table, node, endpoints)?;
        let mut change = Change::default();
        for service in changed {
            let resolve = |endpoint| inside.get(&endpoint).copied().unwrap_or(endpoint);
            self::change(&mut change, table.elements(), node, service, resolve);
        }
        self.write(state, change)
    }

    /// Redirects new connections on these node ports to another endpoint of the job, preferably one on this
    /// node. Clients that do not yet know that the local endpoint is stopping are still served, even from
    /// outside the cell. Existing redirects to such a port are updated too.
    ///
    /// `None` removes a redirect, which must happen before its port is allocated again. All changes are
    /// applied atomically.
    pub fn redirect(&self, changes: &[(u16, Option<SocketAddrV4>)]) -> Result<(), Error> {
        if changes.is_empty() {
            return Ok(());
        }
        let state = &mut *self.state.lock();
        let (Some(services), Some(table)) = (&state.services, &mut state.table) else {
            return Err(Error::step("redirect the ports of tasks that have left")(not_enabled()));
        };
        let here = |port| SocketAddrV4::new(services.node, port);
        let named: Vec<_> =
            changes.iter().flat_map(|(port, to)| [Some(here(*port)), *to]).flatten().collect();
        let inside = inside(state.attached.values(), table, services.node, named.iter())?;
        let resolve = |endpoint| inside.get(&endpoint).copied().unwrap_or(endpoint);
        state.siblings = state.redirects.values().copied().collect();
        for &(port, to) in changes {
            let left = [here(port), resolve(here(port))];
            let to = to.filter(|to| *to != here(port));
            // The kernel translates a connection only once, so redirects cannot be chained.
            let following = state.redirects.iter().filter(|(_, old)| left.contains(old));
            for from in following.map(|(from, _)| *from).chain([port]).collect::<Vec<_>>() {
                match to {
                    Some(to) => state.redirects.insert(from, resolve(to)),
                    None => state.redirects.remove(&from),
                };
            }
        }
        state.siblings.extend(state.redirects.values());
        self.write(state, Change::default())
    }

    /// Returns the redirected ports and their targets. After a restart, these are the redirects set by the
    /// earlier agent.
    pub fn redirects(&self) -> BTreeMap<u16, SocketAddrV4> {
        self.state.lock().redirects.clone()
    }

    /// Returns the service addresses that have endpoints or are waiting for one. After a restart, these are
    /// the services set by the earlier agent.
    pub fn services(&self) -> BTreeSet<Ipv4Addr> {
        let state = self.state.lock();
        let elements = state.table.iter().flat_map(|table| {
            table.elements().of(Set::Endpoints, &[]).chain(table.elements().of(Set::Waiting, &[]))
        });
        elements.filter_map(|(key, _)| target(key)).map(|service| *service.ip()).collect()
    }

    /// Removes all service addresses, including any that [`Networks::adopt`] took over from an earlier agent.
    /// Succeeds if there are none.
    pub fn disable_services(&self) -> Result<(), Error> {
        let state = &mut *self.state.lock();
        state.services = None;
        state.redirects.clear();
        state.siblings.clear();
        state.targets = None;
        if let Some(table) = &state.table {
            let mut change = Change::default();
            for set in [Set::Endpoints, Set::Waiting, Set::Published, Set::PublishedAt, Set::Targets] {
                change.replace(table.elements(), set, &[], &BTreeMap::new());
            }
            self.write(state, change)?;
        }
        self.remove_routes()
    }

    /// Returns the route metric that distinguishes this agent's service routes from those of other agents on
    /// the machine.
    pub(crate) fn metric(&self) -> u32 {
        (self.node as u32).max(1)
    }

    fn remove_routes(&self) -> Result<(), Error> {
        links::remove_service_routes(&mut host_socket()?, self.metric(), None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const NODE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    fn endpoints(numbers: std::ops::Range<u32>) -> Vec<SocketAddrV4> {
        numbers.map(|n| SocketAddrV4::new(Ipv4Addr::from_bits(n), 80)).collect()
    }

    /// Gives the only service these endpoints, and checks its slots. Returns how many were written.
    fn set(table: &mut Elements, endpoints: Vec<SocketAddrV4>) -> usize {
        let used: BTreeSet<Data> = used_endpoints(NODE, &endpoints).into_iter().map(data).collect();
        assert_eq!(used.len(), endpoints.len().min(256));
        let service =
            Service { address: NODE, ports: vec![ServicePort { port: 80, endpoints, waiting: false }] };
        let mut written = Change::default();
        change(&mut written, table, NODE, &service, |endpoint| endpoint);
        table.apply(&written);

        let count = if used.len() > 16 { 256 } else { used.len() };
        let mut shares = BTreeMap::new();
        for slot in (0..count).map(|n| (count << 12 | n) as u32) {
            let key = key([&NODE.octets(), &80u16.to_be_bytes(), &slot.to_ne_bytes()]);
            *shares.entry(*table.get(Set::Endpoints, &key).unwrap()).or_insert(0) += 1;
        }
        assert_eq!(table.all().count(), count);
        assert!(shares.keys().eq(&used));
        assert!(
            shares.values().all(|share| [count / used.len(), count.div_ceil(used.len())].contains(share))
        );
        written.added.len()
    }

    #[test]
    fn each_endpoint_has_its_share_of_the_slots_whatever_was_before() {
        let all = [0..0, 0..1, 0..16, 3..19, 0..17, 10..60, 0..200, 0..10_000];
        let mut table = Elements::default();
        for (before, after) in all.iter().flat_map(|before| all.iter().map(move |after| (before, after))) {
            set(&mut table, endpoints(before.clone()));
            set(&mut table, endpoints(after.clone()));
        }
    }

    #[test]
    fn only_the_slots_of_an_endpoint_that_comes_or_goes_are_written() {
        let mut table = Elements::default();
        set(&mut table, endpoints(1..50));
        assert_eq!(set(&mut table, endpoints(1..50)), 0);
        assert_eq!(set(&mut table, endpoints(0..50)), 5);
        assert_eq!(set(&mut table, endpoints(0..49)), 5);
    }

    #[test]
    fn nodes_use_different_endpoints_of_a_large_job() {
        let used = |node| BTreeSet::from_iter(used_endpoints(node, &endpoints(0..10_000)));
        assert_ne!(used(NODE), used(Ipv4Addr::new(10, 0, 0, 2)));
    }
}
