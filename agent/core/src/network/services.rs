//! The list of services that every node keeps: all jobs, the addresses of their tasks, and who may connect to them.
//!
//! [`ServiceList`] holds the list and computes its changes, and [`feed`] says how they reach a node. The other modules
//! derive a node's routes and packet rules from the list.

pub mod distance;
pub mod feed;
#[cfg(test)]
mod fixtures;
mod list;
pub mod machines;
pub mod pace;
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
use wire::service::{Endpoint, Member, Service};

pub(crate) use self::list::GROWTH_INTERVAL_MS;
pub use self::list::ServiceList;
use self::{distance::Radius, feed::Feed};
use crate::network::addresses::TaskAddress;

/// Stands for every port where an address is given with a port.
pub const ALL_PORTS: u16 = 0;

/// A node's view of services: the placer's list, plus fresher information about the node's own tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalServices {
    /// This node.
    pub node: NodeId,
    pub list: Arc<ServiceList>,
    pub feed: Feed,
    /// The node's own tasks that have a network, by job.
    pub tasks: BTreeMap<JobKey, Vec<OwnTask>>,
    pub blocks: Blocks,
    /// How many times a placer has reported each node as gone.
    pub losses: BTreeMap<NodeId, u32>,
    pub is_shutting_down: bool,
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
    /// Whether the task's band gives way to production.
    pub is_preemptible: bool,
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

    /// Whether this node's proxy is being stopped, with no successor beside it (PROTOCOL close-before-stop).
    pub fn is_proxy_stopping(&self) -> bool {
        self.tasks.iter().any(|(job, tasks)| {
            tasks.iter().all(|task| task.phase == Phase::Leaving)
                && self.list.get(job).is_some_and(|service| machines::is_proxy(service))
        })
    }

    /// Whether a task that the proxy may have connections to is about to stop.
    pub fn is_proxied_task_leaving(&self) -> bool {
        self.tasks.iter().any(|(job, tasks)| {
            tasks.iter().any(|task| task.phase == Phase::Leaving)
                && self.list.get(job).is_some_and(|service| !service.domains.is_empty())
        })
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
/// instead, because it needs all of the job's tasks. A finished service has a `reason` if it has failed or was never ready.
pub(crate) fn reached(kind: Kind, state: State, is_ready: bool, reason: Option<&str>) -> Option<Condition> {
    if state == State::Succeeded && kind != Kind::Batch {
        return Some(if reason.is_some() { Condition::Started } else { Condition::Succeeded });
    }
    (state == State::Running).then_some(if is_ready { Condition::Ready } else { Condition::Started })
}

/// The services as they are stored, for the next agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredServices {
    pub services: Vec<Service>,
}

// Lists the ready tasks of a job with their versions, for the proxy of domains and for names such as `v3.web`.

/// A ready task of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    pub address: Ipv4Addr,
    pub version: Version,
    /// The ports on which the task listens, by the port of the service address.
    pub ports: BTreeMap<u16, u16>,
    /// Whether much closer tasks get the connections instead.
    pub is_far: bool,
}

impl LocalServices {
    /// Returns the job's ready tasks on live nodes.
    pub fn backends(&self, service: &Service, peers: &Peers) -> Vec<Backend> {
        let mut all = Vec::new();
        let ready = self.ready(service, peers);
        let radius = Radius::of(&ready);
        for task in ready {
            let moved = service.moved_ports.iter().map(|(new, _)| new);
            let numbers = service.ports.values().flatten().chain(moved);
            let ports = numbers.filter_map(|&port| Some((port, task.socket_for(service, port)?.port())));
            all.push(Backend {
                address: task.address,
                version: task.version,
                ports: ports.collect(),
                is_far: radius.excludes(&task),
            });
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::services::{
        OwnTask, Phase,
        fixtures::{PG, ip, local, own, peers, service},
    };

    #[test]
    fn leaving_tasks_and_those_on_dead_nodes_are_no_backends() {
        let listed = service(&[(1, 10), (2, 20), (3, 30)]);
        let version = Version { cell: 0, number: 2 };
        let leaving = OwnTask { phase: Phase::Leaving, ..own(10) };
        let successor = OwnTask { version, ports: [("pg".into(), 6000)].into(), ..own(11) };
        let expected = [
            Backend { address: ip(1, 11), version, ports: [(PG, 6000)].into(), is_far: false },
            Backend {
                address: ip(2, 20),
                version: Version::default(),
                ports: [(PG, PG)].into(),
                is_far: false,
            },
        ];
        assert_eq!(local(&[leaving, successor], &listed).backends(&listed, &peers(&[3])), expected);
    }
}
