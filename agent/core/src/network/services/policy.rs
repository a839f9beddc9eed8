//! Turns the network policy into the entries of a node's packet rules (docs/networking.md).
//!
//! A node decides where its own tasks may connect to. It can do that before they start, whereas the receiving node
//! would hear of a new client only later. Workers are not trusted to do so, so a node also decides which of its
//! own tasks each worker may reach.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use model::{
    ids::{JobKey, NodeId},
    job::network::{Destination, Group},
    network::Ipv4Net,
};
use wire::service::Service;

use super::{
    ALL_PORTS, Listener, LocalServices, Peers, Phase,
    machines::{Machines, domain_ports, is_proxy},
};

/// How long a group keeps its permits after its last task has left. The kernel may still be sending that task's
/// last data.
const GROUP_LINGER_MS: u64 = 30_000;

/// The senders to which a permit applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// The node's own tasks with this group number.
    Group(u32),
    /// A block of a worker.
    Worker(Ipv4Net),
}

/// One fact of the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// The address belongs to a task or a service, so connections without a permit are refused.
    Known(Ipv4Addr),
    /// The address belongs to a task of this node.
    Local(Ipv4Addr),
    /// The packets of this local task give way to others in the mesh (PROTOCOL background-traffic).
    Background(Ipv4Addr),
    /// The address belongs to a machine of the cell, and is not a mesh address.
    Machine(Ipv4Addr),
    /// A task on the host network listens here, so connections without a permit are refused.
    HostPort(SocketAddrV4),
    /// This TCP port of the node refuses new connections, but keeps its open ones.
    ClosedPort(u16),
    /// The client may connect to this address and port, which may be [`ALL_PORTS`].
    Permit { client: Client, to: SocketAddrV4 },
    /// The block belongs to a worker.
    Worker(Ipv4Net),
    /// The tasks of this group cannot connect to anything outside the cell.
    Internal(u32),
    /// The tasks of this group reach no port of a machine without a permit, not even a published one.
    Confined(u32),
    /// The tasks of this internal group may connect to this address outside the cell.
    Exit { group: u32, to: Ipv4Addr },
    /// While the service has no ready task, the connections of this group are routed to `task`.
    Fallback { group: u32, service: Ipv4Addr, task: Ipv4Addr },
}

/// The difference to the entries of the previous update.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PolicyChanges {
    pub added: BTreeSet<Entry>,
    pub removed: BTreeSet<Entry>,
}

/// The entries that a node has in its packet rules. An update recomputes only the jobs that it affects.
#[derive(Debug, Default)]
pub struct Policy {
    /// The range of service addresses.
    services: Ipv4Net,
    /// The agent's port. Other nodes connect to it by UDP, and probe by TCP whether this machine is up.
    probe_port: u16,
    local: LocalServices,
    peers: Arc<Peers>,
    machines: Machines,
    /// The groups of the node's tasks, by number.
    groups: BTreeMap<u32, LocalGroup>,
    /// The groups of the tasks on each worker, including those on its host network.
    workers: BTreeMap<NodeId, BTreeSet<Group>>,
    /// The jobs that get no fallback at present.
    held: BTreeSet<JobKey>,
    /// The jobs that have entered or left `held` since the last update.
    changed_holds: BTreeSet<JobKey>,
    parts: BTreeMap<Part, BTreeSet<Entry>>,
    /// In how many parts each entry is.
    counts: BTreeMap<Entry, u32>,
}

/// Names the entries that are recomputed together.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Job(JobKey),
    Machines,
    General,
}

#[derive(Debug)]
struct LocalGroup {
    group: Arc<Group>,
    /// When the group is dropped, in monotonic milliseconds, or `None` while it has tasks.
    expires_ms: Option<u64>,
}

/// Returns the service address with this number.
pub fn service_address(range: Ipv4Net, number: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(range.network().to_bits() | u32::from(number))
}

impl Policy {
    /// Creates a policy without entries. `services` is the range of service addresses. Every worker may connect
    /// to `probe_port` of this node, to reach its agent and to find out whether its machine is up.
    pub fn new(services: Ipv4Net, probe_port: u16) -> Policy {
        Policy { services, probe_port, ..Policy::default() }
    }

    /// Gives these jobs no fallback from the next update on, so that their clients wait for a ready task.
    pub fn hold(&mut self, jobs: BTreeSet<JobKey>) {
        self.changed_holds.extend(self.held.symmetric_difference(&jobs).cloned());
        self.held = jobs;
    }

    /// Recomputes the entries, and returns the changes.
    pub fn update(&mut self, local: &LocalServices, peers: &Arc<Peers>, now_ms: u64) -> PolicyChanges {
        let before = std::mem::replace(&mut self.local, local.clone());
        let affects_all = *peers != self.peers || local.blocks != before.blocks;
        self.peers = peers.clone();
        let mut changes = PolicyChanges::default();
        if affects_all {
            self.machines = Machines::new(peers);
            let addresses = peers.values().flat_map(|peer| peer.addresses.iter().chain(&peer.nat_address));
            self.replace(Part::Machines, addresses.copied().map(Entry::Machine).collect(), &mut changes);
        }
        let changed_groups = self.update_groups(now_ms);
        let relisted: Vec<_> = local.list.changed_jobs(&before.list).collect();
        let affects_workers = relisted
            .iter()
            .flat_map(|job| before.list.hosts(job).chain(local.list.hosts(job)))
            .any(|node| self.workers.contains_key(&node));
        let has_new_clients =
            (affects_all || affects_workers) && self.update_workers() || !changed_groups.is_empty();

        let changed_holds = std::mem::take(&mut self.changed_holds);
        let mut affected = local.changed_jobs(&before);
        affected.extend(&changed_holds);
        affected.extend(local.tasks.keys().filter(|_| affects_all || has_new_clients));
        affected.extend(relisted);
        if affects_all || !changed_groups.is_empty() {
            for service in local.list.iter() {
                if affects_all
                    || changed_groups.iter().any(|group| service.admits(group) || is_proxy(service))
                {
                    affected.insert(&service.job);
                }
            }
        }
        for job in affected {
            self.replace(Part::Job(job.clone()), self.entries_of_job(job), &mut changes);
        }
        self.replace(Part::General, self.general_entries(), &mut changes);
        changes
    }

    /// When `update` must be called again without a change.
    pub fn next_ms(&self) -> Option<u64> {
        self.groups.values().filter_map(|group| group.expires_ms).min()
    }

    /// Returns the groups that have appeared or expired.
    fn update_groups(&mut self, now_ms: u64) -> Vec<Arc<Group>> {
        let mut changed = Vec::new();
        for group in self.groups.values_mut() {
            group.expires_ms.get_or_insert(now_ms + GROUP_LINGER_MS);
        }
        for task in self.local.all_tasks() {
            let Some(address) = task.address else { continue };
            let known =
                self.groups.insert(address.group, LocalGroup { group: task.group.clone(), expires_ms: None });
            debug_assert!(
                known.as_ref().is_none_or(|known| known.group == task.group),
                "a number has one group"
            );
            changed.extend(known.is_none().then(|| task.group.clone()));
        }
        let expired = self.groups.extract_if(.., |_, group| group.expires_ms.is_some_and(|at| at <= now_ms));
        changed.extend(expired.map(|(_, expired)| expired.group));
        changed
    }

    /// Returns whether the rights of a worker have changed. The placer lists only tasks that were entrusted to
    /// their worker, so a worker cannot add to its rights.
    fn update_workers(&mut self) -> bool {
        let others = self.peers.iter().filter(|(node, peer)| peer.is_worker && **node != self.local.node);
        let mut workers: BTreeMap<_, _> = others.map(|(node, _)| (*node, BTreeSet::new())).collect();
        let has_workers = !workers.is_empty();
        for service in self.local.list.iter().filter(|_| has_workers) {
            for node in service.members.iter().map(|member| member.node).collect::<BTreeSet<_>>() {
                if let Some(groups) = workers.get_mut(&node) {
                    groups.extend(service.groups.iter().cloned());
                }
            }
        }
        std::mem::replace(&mut self.workers, workers) != self.workers
    }

    fn blocks_of(&self, node: &NodeId) -> impl Iterator<Item = Ipv4Net> {
        self.peers.get(node).into_iter().flat_map(|peer| peer.blocks.all())
    }

    fn general_entries(&self) -> BTreeSet<Entry> {
        let internal = self.groups.iter().filter(|(_, local)| local.group.internal);
        let mut entries: BTreeSet<Entry> = internal.map(|(number, _)| Entry::Internal(*number)).collect();
        for (&group, local) in &self.groups {
            let Some(destinations) = &local.group.confined_to else { continue };
            entries.insert(Entry::Confined(group));
            entries.extend(destinations.iter().filter_map(|destination| match destination {
                Destination::Address(to) => Some(Entry::Exit { group, to: *to }),
                _ => None,
            }));
        }
        let probe = self.local.blocks.mesh_address().map(|own| SocketAddrV4::new(own, self.probe_port));
        for block in self.workers.keys().flat_map(|node| self.blocks_of(node)) {
            entries.insert(Entry::Worker(block));
            entries.extend(probe.map(|to| Entry::Permit { client: Client::Worker(block), to }));
        }
        entries
    }

    fn entries_of_job(&self, job: &JobKey) -> BTreeSet<Entry> {
        // A task can arrive before the list has its job, or its job's new networks.
        let unlisted = Service { job: job.clone(), ..Service::default() };
        let service = self.local.list.get(job).map_or(&unlisted, |service| service);
        let tasks = self.local.tasks_of(job);
        let admits = |group: &Group| {
            service.admits(group) || tasks.iter().any(|task| task.group.shares_network(group))
        };
        let own: Vec<Listener<'_>> = tasks.iter().filter_map(|task| self.local.listener(task)).collect();

        let address = service.address.map(|number| service_address(self.services, number));
        let addresses = self.local.members(service).filter_map(|member| member.address).chain(address);
        let mut targets: Vec<SocketAddrV4> =
            addresses.map(|address| SocketAddrV4::new(address, ALL_PORTS)).collect();
        targets.extend(own.iter().copied().flat_map(Listener::sockets));

        // The address of another node stays unknown, so that the open connections of its tasks on the host network
        // outlast their readiness.
        let mut entries: BTreeSet<Entry> = targets.iter().map(|target| Entry::Known(*target.ip())).collect();
        entries.extend(tasks.iter().filter_map(|task| task.address).map(|address| Entry::Local(address.ip)));
        let preemptible = tasks.iter().filter(|task| task.is_preemptible);
        entries
            .extend(preemptible.filter_map(|task| task.address).map(|address| Entry::Background(address.ip)));
        let mut host_ports = self.machines.host_ports(&self.local, service);
        // A node must not get permits for a service address by claiming it.
        host_ports.retain(|socket| !self.services.contains(socket.ip()));
        entries.extend(host_ports.iter().copied().map(Entry::HostPort));
        targets.extend(host_ports);
        if is_proxy(service) && self.local.is_proxy_stopping() {
            entries.extend(domain_ports(service).iter().copied().map(Entry::ClosedPort));
        }
        let proxies = self.machines.proxy_ports(&self.local, &self.peers, service);
        // Domains are open to all tasks but those of copies, including the tasks on workers.
        for &to in proxies.iter().filter(|to| Some(*to.ip()) == self.local.blocks.mesh_address()) {
            let blocks = self.workers.keys().flat_map(|node| self.blocks_of(node));
            entries.extend(blocks.map(|block| Entry::Permit { client: Client::Worker(block), to }));
        }
        let balanced =
            domain_ports(service).iter().filter_map(|port| Some(SocketAddrV4::new(address?, *port)));
        for to in proxies.into_iter().chain(balanced) {
            let unconfined = self.groups.iter().filter(|(_, local)| local.group.confined_to.is_none());
            entries
                .extend(unconfined.map(|(&number, _)| Entry::Permit { client: Client::Group(number), to }));
        }
        let single = address.zip(self.single_task(service)).filter(|_| !self.held.contains(job));
        for (&number, LocalGroup { group, .. }) in self.groups.iter().filter(|(_, it)| admits(&it.group)) {
            entries.extend(targets.iter().map(|&to| Entry::Permit { client: Client::Group(number), to }));
            let single = single.filter(|_| service.groups.iter().any(|own| own.shares_stack(group)));
            entries.extend(single.map(|(service, task)| Entry::Fallback { group: number, service, task }));
        }
        for (node, groups) in self.workers.iter().filter(|_| !own.is_empty()) {
            let open: Vec<SocketAddrV4> = match groups.iter().any(admits) {
                true => own.iter().flat_map(|task| task.sockets()).collect(),
                // Every node forwards the published ports.
                false => {
                    let forwarded = service.published.iter().filter(|port| service.is_open_on_workers(port));
                    forwarded
                        .map(|published| published.target)
                        .flat_map(|port| own.iter().filter_map(move |task| task.socket_for(service, port)))
                        .collect()
                }
            };
            for block in self.blocks_of(node) {
                entries.extend(open.iter().map(|&to| Entry::Permit { client: Client::Worker(block), to }));
            }
        }
        entries
    }

    /// Returns the task that the job's stack reaches even while it is not ready. Otherwise a health check that
    /// needs a quorum of several services would never pass. A task that is stopping is left out, because a database
    /// keeps listening during its shutdown, only to reject its clients.
    fn single_task(&self, service: &Service) -> Option<Ipv4Addr> {
        let single = service.stack.as_ref().filter(|member| member.is_single)?;
        let is_leaving =
            self.local.tasks_of(&service.job).iter().any(|it| !it.unnamed && it.phase == Phase::Leaving);
        let is_usable = |node: NodeId| match node == self.local.node {
            true => !is_leaving,
            false => !single.is_stopping && self.peers.get(&node).is_some_and(|peer| peer.alive),
        };
        self.local.members(service).find(|member| !member.unnamed && is_usable(member.node))?.address
    }

    fn replace(&mut self, part: Part, new: BTreeSet<Entry>, changes: &mut PolicyChanges) {
        let old = self.parts.remove(&part).unwrap_or_default();
        for entry in old.difference(&new) {
            match self.counts.remove(entry) {
                Some(count @ 2..) => _ = self.counts.insert(*entry, count - 1),
                _ => _ = changes.removed.insert(*entry),
            }
        }
        for entry in new.difference(&old) {
            let count = self.counts.entry(*entry).or_default();
            *count += 1;
            // An address may have passed from one job to another within this update.
            if *count == 1 && !changes.removed.remove(entry) {
                changes.added.insert(*entry);
            }
        }
        if !new.is_empty() {
            self.parts.insert(part, new);
        }
    }
}

#[cfg(test)]
mod tests;
