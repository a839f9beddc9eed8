//! The list of services that every node keeps: all jobs, the addresses of their tasks, and who may connect to them.
//!
//! The placer sends each node what has changed. When a session opens, the node sends digests of the parts of its list, and
//! the placer sends only the parts that differ: after a change of placer that is almost nothing.

pub mod backends;
pub mod distance;
#[cfg(test)]
mod fixtures;
pub mod machines;
pub mod policy;
pub mod redirects;
pub mod routes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use model::{
    ids::{JobKey, NodeId, Version},
    job::{Kind, network::Group, stack::Condition},
    network::Blocks,
    task::{Report, State},
};
use serde::{Deserialize, Serialize};
use wire::service::{Endpoint, Member, Service, ServiceChanges, TaskChanges};

use crate::addresses::TaskAddress;

/// Stands for every port where an address is given with a port.
pub const ALL_PORTS: u16 = 0;
/// Number of parts that are compared by digest.
const PARTS: u32 = 64;
/// The approximate maximum number of services and endpoints in one message. Each takes 200 bytes, and a job
/// can have up to 10,000 endpoints.
const MAX_ENTRIES: usize = 20_000;
/// A service with this many endpoints gains new ones at most once per [`GROWTH_INTERVAL_MS`]. Otherwise, each
/// task of a large job that becomes ready would make every node receive all endpoints and rewrite its packet
/// rules.
const MANY_ENDPOINTS: usize = 8;
pub(crate) const GROWTH_INTERVAL_MS: u64 = 100;

/// All services of the cell, by job. Clones share their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceList(BTreeMap<JobKey, Arc<Service>>);

impl ServiceList {
    pub fn get(&self, job: &JobKey) -> Option<&Arc<Service>> {
        self.0.get(job)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.0.values()
    }

    /// Applies changes from the placer. Parts that are marked as complete are replaced entirely.
    pub fn apply(&mut self, changes: ServiceChanges) {
        let ServiceChanges { changed, tasks, removed, complete, lost_nodes: _ } = changes;
        if !complete.is_empty() {
            self.0.retain(|job, _| !complete.contains(&part(job)));
        }
        self.0.extend(changed.into_iter().map(|service| (service.job.clone(), Arc::new(service))));
        for TaskChanges { job, joined, left, ready, unready } in tasks {
            let Some(service) = self.0.get_mut(&job).map(Arc::make_mut) else { continue };
            service.members.retain(|member| left.binary_search(member).is_err());
            service.members.extend(joined);
            service.members.sort();
            service.members.dedup();
            service.endpoints.extend(ready);
            unready.iter().for_each(|index| _ = service.endpoints.remove(index));
        }
        removed.iter().for_each(|job| _ = self.0.remove(job));
    }

    /// Replaces the contents with `newer`, and returns the changes. Unchanged services keep their `Arc`.
    pub fn update(&mut self, newer: BTreeMap<JobKey, Service>) -> ServiceChanges {
        let mut changes = ServiceChanges::default();
        changes.removed.extend(self.0.keys().filter(|job| !newer.contains_key(job)).cloned());
        for (job, service) in newer {
            match self.0.get(&job) {
                Some(old) if **old == service => {}
                Some(old) if old.members.len() >= MANY_ENDPOINTS && differs_only_in_tasks(old, &service) => {
                    changes.tasks.push(task_changes(old, service));
                }
                _ => changes.changed.push(service),
            }
        }
        self.apply(changes.clone());
        changes
    }

    /// Returns the current version of a large service if `newer` can wait for a moment: it only has other members
    /// or, if there are many endpoints already, more of them.
    pub(crate) fn before_growth(&self, newer: &Service) -> Option<&Service> {
        let old = self.get(&newer.job)?;
        let can_wait = match old.endpoints.len() >= MANY_ENDPOINTS {
            true => {
                old.endpoints.iter().all(|(index, endpoint)| newer.endpoints.get(index) == Some(endpoint))
            }
            false => old.members.len() >= MANY_ENDPOINTS && old.endpoints == newer.endpoints,
        };
        (can_wait && **old != *newer && differs_only_in_tasks(old, newer)).then_some(old)
    }

    /// Returns whether `newer` differs from this list at most by additional endpoints of large services.
    pub fn only_grows_to(&self, newer: &ServiceList) -> bool {
        let grows =
            |(old, new): (&Arc<Service>, &Arc<Service>)| old == new || self.before_growth(new).is_some();
        self.0.keys().eq(newer.0.keys()) && self.iter().zip(newer.iter()).all(grows)
    }

    /// A digest of each part.
    pub fn digests(&self) -> Vec<u32> {
        let mut digests = vec![0u32; PARTS as usize];
        for (job, service) in &self.0 {
            let text = serde_json::to_vec(&**service).unwrap_or_default();
            if let Some(digest) = digests.get_mut(part(job) as usize) {
                // A sum does not depend on the order.
                *digest = digest.wrapping_add(fnv1a(&text));
            }
        }
        digests
    }

    /// Returns the messages that update a node with the given `digests`. `own` has this list's digests, which
    /// the caller caches because computing them scans the whole list.
    pub(crate) fn missing(&self, own: &[u32], digests: &[u32]) -> Vec<ServiceChanges> {
        let entries_of = |service: &Service| {
            // Two additional ports are no larger than one entry.
            let endpoints = service.endpoints.values().map(|endpoint| 1 + endpoint.ports.len() / 2);
            let aliases = service.stack.as_ref().map_or(0, |member| 2 * member.aliases.len());
            let ports = service.ports.len() + service.published.len() + service.moved_ports.len();
            let policy =
                service.allow.len() + service.groups.iter().map(|group| group.networks.len()).sum::<usize>();
            1 + aliases
                + 2 * service.domains.len()
                + policy
                + (ports + service.members.len()) / 2
                + endpoints.sum::<usize>()
        };
        let mut messages: Vec<ServiceChanges> = Vec::new();
        let mut entries = 0;
        for (number, _) in (0..PARTS).zip(own).filter(|(n, own)| digests.get(*n as usize) != Some(*own)) {
            let services =
                || self.0.iter().filter(|(job, _)| part(job) == number).map(|(_, service)| service);
            // Keep a part in a single message if it fits, so that none of its services is temporarily
            // missing.
            let whole: usize = services().map(|service| entries_of(service)).sum();
            let mut last = messages.pop_if(|_| entries + whole <= MAX_ENTRIES).unwrap_or_else(|| {
                entries = 0;
                ServiceChanges::default()
            });
            last.complete.push(number);
            for service in services() {
                if entries > 0 && entries + entries_of(service) > MAX_ENTRIES {
                    messages.push(std::mem::take(&mut last));
                    entries = 0;
                }
                last.changed.push((**service).clone());
                entries += entries_of(service);
            }
            messages.push(last);
        }
        messages
    }
}

impl FromIterator<Service> for ServiceList {
    fn from_iter<I: IntoIterator<Item = Service>>(services: I) -> Self {
        ServiceList(services.into_iter().map(|service| (service.job.clone(), Arc::new(service))).collect())
    }
}

fn differs_only_in_tasks(old: &Service, new: &Service) -> bool {
    let without_tasks =
        |service: &Service| Service { members: Vec::new(), endpoints: BTreeMap::new(), ..service.clone() };
    without_tasks(old) == without_tasks(new)
}

fn task_changes(old: &Service, mut new: Service) -> TaskChanges {
    let only_in = |one: &[Member], other: &[Member]| {
        one.iter().filter(|member| other.binary_search(member).is_err()).copied().collect()
    };
    let unready = old.endpoints.keys().filter(|index| !new.endpoints.contains_key(index)).copied().collect();
    new.endpoints.retain(|index, endpoint| old.endpoints.get(index) != Some(endpoint));
    TaskChanges {
        joined: only_in(&new.members, &old.members),
        left: only_in(&old.members, &new.members),
        job: new.job,
        ready: new.endpoints,
        unready,
    }
}

/// A node's view of services: the placer's list, plus fresher information about the node's own tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalServices {
    /// This node.
    pub node: NodeId,
    pub list: Arc<ServiceList>,
    /// The node's own tasks that have a network, by job.
    pub tasks: BTreeMap<JobKey, Vec<OwnTask>>,
    pub blocks: Blocks,
    /// How many times a placer has reported each node as gone.
    pub losses: BTreeMap<NodeId, u32>,
}

/// A copy of a task on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnTask {
    pub index: u32,
    pub version: Version,
    /// See [`Member::unnamed`].
    pub unnamed: bool,
    /// `None` if the task uses the node's network.
    pub address: Option<TaskAddress>,
    /// The ports on which the task listens, by name.
    pub ports: BTreeMap<String, u16>,
    pub group: Arc<Group>,
    pub phase: Phase,
    /// Whether the task gets the connections to its job's service address while it is ready.
    pub serves: bool,
    /// Whether no sibling can stand in for the task when a client asks for it by its own address.
    pub is_distinct: bool,
    /// The servers that replace the node's for names outside the cell.
    pub dns_servers: Vec<String>,
}

/// Whether a task should get connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// The task is starting, or fails its checks. It is reachable at its own address only.
    #[default]
    Unready,
    Ready,
    /// The task is being stopped, for good or for a restart.
    Leaving,
}

/// What a node knows about a member of the cell, which may be the node itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub blocks: Blocks,
    /// The addresses of the node's machine, apart from those in its blocks.
    pub addresses: BTreeSet<Ipv4Addr>,
    /// An address that is forwarded to the machine, but that none of its interfaces has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nat_address: Option<Ipv4Addr>,
    pub is_worker: bool,
    /// Whether local membership sees the node as alive. This works without a placer.
    #[serde(skip)]
    pub alive: bool,
    /// The node is alive but missed a probe. The verdict can take seconds, so new connections avoid it
    /// meanwhile (PROTOCOL local-routing).
    #[serde(skip)]
    pub suspected: bool,
    /// The settled round trip to the node or its zone. `None` if it is unknown, or if no member is far away.
    #[serde(skip)]
    pub distance_ms: Option<u64>,
}

/// The members of the cell.
pub type Peers = BTreeMap<NodeId, Peer>;

/// Where a task listens.
#[derive(Debug, Clone, Copy)]
struct Listener<'a> {
    /// The task's own address, or the mesh address of its node.
    address: Ipv4Addr,
    has_own_address: bool,
    version: Version,
    ports: &'a BTreeMap<String, u16>,
    /// See [`Peer::distance_ms`]. Zero for a task on this node.
    distance_ms: Option<u64>,
}

impl<'a> Listener<'a> {
    fn new(
        own: Option<Ipv4Addr>,
        node: &Blocks,
        ports: &'a BTreeMap<String, u16>,
        version: Version,
    ) -> Option<Listener<'a>> {
        Some(Listener {
            address: own.or_else(|| node.mesh_address())?,
            has_own_address: own.is_some(),
            version,
            ports,
            distance_ms: Some(0),
        })
    }

    fn of_endpoint(endpoint: &'a Endpoint, peers: &Peers) -> Option<Listener<'a>> {
        let peer = peers.get(&endpoint.node)?;
        let listener = Listener::new(endpoint.address, &peer.blocks, &endpoint.ports, endpoint.version)?;
        Some(Listener { distance_ms: peer.distance_ms, ..listener })
    }

    /// Everything that belongs to the task: its whole address, or its ports on the node.
    fn sockets(self) -> impl Iterator<Item = SocketAddrV4> {
        let ports = self.ports.values().copied().filter(move |_| !self.has_own_address);
        let ports = ports.chain(self.has_own_address.then_some(ALL_PORTS));
        ports.map(move |port| SocketAddrV4::new(self.address, port))
    }

    /// Returns where the task takes the connections to this port of its service address.
    fn socket_for(self, service: &Service, port: u16) -> Option<SocketAddrV4> {
        // Two versions of a job may have different names and numbers for a port.
        let old = service.moved_ports.iter().filter(|(new, _)| *new == port).map(|(_, old)| *old);
        let named = |number| service.ports.iter().filter(move |(_, own)| **own == Some(number));
        let mut names = [port].into_iter().chain(old).flat_map(named).map(|(name, _)| name).peekable();
        let port = match names.peek() {
            Some(_) => *names.find_map(|name| self.ports.get(name))?,
            None if machines::domain_ports(service).contains(&port) => port,
            None => self.has_own_address.then_some(port)?,
        };
        Some(SocketAddrV4::new(self.address, port))
    }
}

impl LocalServices {
    /// The node's own tasks of a job.
    pub fn tasks_of(&self, job: &JobKey) -> &[OwnTask] {
        self.tasks.get(job).map(Vec::as_slice).unwrap_or_default()
    }

    /// All of the node's own tasks.
    pub fn all_tasks(&self) -> impl Iterator<Item = &OwnTask> {
        self.tasks.values().flatten()
    }

    /// The admitted tasks of a job. The node knows its own better than the placer's list does.
    pub fn members(&self, service: &Service) -> impl Iterator<Item = Member> {
        let own = self.tasks_of(&service.job).iter().map(|task| Member {
            index: task.index,
            unnamed: task.unnamed,
            node: self.node,
            address: task.address.map(|address| address.ip),
        });
        own.chain(service.members.iter().copied().filter(|member| member.node != self.node))
    }

    fn listener<'a>(&self, task: &'a OwnTask) -> Option<Listener<'a>> {
        Listener::new(task.address.map(|address| address.ip), &self.blocks, &task.ports, task.version)
    }

    /// Returns the ready tasks of a job on live nodes, this node's own first. Tasks on suspected nodes are used
    /// only if there are no others.
    fn ready<'a>(&'a self, service: &'a Service, peers: &Peers) -> Vec<Listener<'a>> {
        let own = self.tasks_of(&service.job).iter().filter(|task| task.serves && task.phase == Phase::Ready);
        let remote = |suspected: bool| {
            let is_usable = move |peer: &Peer| peer.alive && peer.suspected == suspected;
            let others = service.endpoints.values().filter(|endpoint| endpoint.node != self.node);
            let usable = others.filter(move |endpoint| peers.get(&endpoint.node).is_some_and(is_usable));
            usable.filter_map(|endpoint| Listener::of_endpoint(endpoint, peers))
        };
        let sure: Vec<_> = own.filter_map(|task| self.listener(task)).chain(remote(false)).collect();
        if sure.is_empty() { remote(true).collect() } else { sure }
    }

    /// The jobs whose tasks on this node differ from those in `before`.
    fn changed_jobs<'a>(&'a self, before: &'a LocalServices) -> BTreeSet<&'a JobKey> {
        let jobs = self.tasks.keys().chain(before.tasks.keys());
        jobs.filter(|job| self.tasks_of(job) != before.tasks_of(job)).collect()
    }
}

/// Whether a ready task is an endpoint of its job's service address. A batch task is one only if it declares a
/// port, because each start and exit of an endpoint changes the load balancing of all nodes.
pub(crate) fn is_endpoint(kind: Kind, has_address: bool, ports: &BTreeMap<String, u16>) -> bool {
    !ports.is_empty() || has_address && kind.is_service()
}

/// Returns where a task listens, or `None` if it is not a ready endpoint.
pub fn endpoint(node: NodeId, report: &Report) -> Option<Endpoint> {
    let Report { generation, version, since_ms, address, .. } = *report;
    let serves = report.ready && is_endpoint(report.kind, address.is_some(), &report.ports);
    serves.then(|| Endpoint { node, generation, version, address, ports: report.ports.clone(), since_ms })
}

/// Returns the `depends_on` condition that a task has reached. The success of a batch job is read from the ledger
/// instead, because it needs all of the job's tasks.
pub(crate) fn reached(kind: Kind, state: State, is_ready: bool) -> Option<Condition> {
    if state == State::Succeeded && kind != Kind::Batch {
        return Some(Condition::Succeeded);
    }
    (state == State::Running).then_some(if is_ready { Condition::Ready } else { Condition::Started })
}

/// The services as they are stored, for the next agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredServices {
    pub services: Vec<Service>,
}

fn part(job: &JobKey) -> u32 {
    fnv1a(job.to_string().as_bytes()) % PARTS
}

/// The hash function FNV-1a: the same on all nodes and in all versions. (Fowler, Noll, Vo.)
fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::ids::{Generation, Version};

    use super::*;

    fn service(name: String, endpoints: u32) -> Service {
        let endpoint = |n: u32| Endpoint {
            node: NodeId(u64::MAX - u64::from(n)),
            generation: Generation { cell: 1, activation: 100, seq: u64::from(n) },
            version: Version { cell: 1, number: 100 },
            address: Some(Ipv4Addr::new(10, 100, 100, 100)),
            ports: [("http".to_string(), 20_000)].into(),
            since_ms: 1_777_896_000_000,
        };
        Service {
            job: JobKey { owner: "ann".into(), name },
            address: Some(7),
            ports: [("http".to_string(), Some(80))].into(),
            endpoints: (0..endpoints).map(|n| (n, endpoint(n))).collect(),
            ..Service::default()
        }
    }

    #[test]
    fn only_the_changed_tasks_of_a_large_service_are_sent() {
        let old = fixtures::service(&Vec::from_iter((2..12).map(|host| (2, host))));
        let mut new = fixtures::service(&Vec::from_iter((3..13).map(|host| (2, host))));
        new.endpoints.get_mut(&5).unwrap().since_ms = 1;
        let mut placer = ServiceList::from_iter([old.clone()]);
        let mut node = placer.clone();
        let changes = placer.update([(new.job.clone(), new.clone())].into());
        let tasks = TaskChanges {
            job: new.job.clone(),
            joined: vec![new.members[9]],
            left: vec![old.members[0]],
            ready: [5, 12].map(|index| (index, new.endpoints[&index].clone())).into(),
            unready: vec![2],
        };
        assert_eq!(changes, ServiceChanges { tasks: vec![tasks], ..ServiceChanges::default() });
        node.apply(changes);
        assert_eq!(node, ServiceList::from_iter([new.clone()]));
        assert_eq!(node, placer);
        // Any other change sends the whole service.
        new.count += 1;
        assert_eq!(placer.update([(new.job.clone(), new.clone())].into()).changed, [new]);
    }

    #[test]
    fn new_tasks_of_a_large_service_can_wait_but_not_its_first_endpoints_or_one_that_leaves() {
        let with = |members: u8, ready: u32| {
            let mut service = fixtures::service(&Vec::from_iter((0..members).map(|host| (2, host))));
            service.endpoints.retain(|index, _| *index < ready);
            service
        };
        let can_wait =
            |old: Service, new: Service| ServiceList::from_iter([old]).before_growth(&new).is_some();
        assert!(can_wait(with(8, 0), with(9, 0)));
        assert!(can_wait(with(9, 8), with(9, 9)));
        assert!(!can_wait(with(7, 0), with(8, 0)));
        assert!(!can_wait(with(9, 0), with(9, 1)));
        assert!(!can_wait(with(9, 9), with(9, 8)));
    }

    #[test]
    #[ignore = "slow: run by make long"]
    fn a_list_of_any_size_is_sent_in_messages_that_are_small_enough() {
        /// The maximum size of a `gossip` frame.
        const MAX_BYTES: usize = 8 << 20;
        let ports: BTreeMap<_, _> = (0..3_200).map(|n| (format!("p{n:062}"), None)).collect();
        let wide = (0..40).map(|n| Service { ports: ports.clone(), ..service(format!("job{n}"), 0) });
        let wide: ServiceList = wide.collect();
        for message in wide.missing(&wide.digests(), &[]) {
            assert!(serde_json::to_vec(&message).unwrap().len() < MAX_BYTES);
        }
        for (jobs, endpoints, most) in [(0, 0, 0), (3_000, 3, 1), (30, 10_000, 30), (200, 1_000, 16)] {
            let list: ServiceList = (0..jobs).map(|n| service(format!("job{n}"), endpoints)).collect();
            let mut node: ServiceList =
                [service("stopped".into(), 1), service("job1".into(), 1)].into_iter().collect();
            let messages = list.missing(&list.digests(), &node.digests());
            assert!(messages.len() <= most.max(1), "{jobs} jobs: {} messages", messages.len());
            for message in messages {
                let bytes = serde_json::to_vec(&message).unwrap().len();
                assert!(bytes < MAX_BYTES, "{jobs} jobs of {endpoints} tasks: {bytes} bytes");
                node.apply(message);
            }
            assert!(node == list, "{jobs} jobs of {endpoints} tasks");
            assert_eq!(list.missing(&list.digests(), &node.digests()), []);
        }
    }
}
