//! DNS for the node's tasks: runs the responder (the `names` crate), and writes the zone that it serves.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use agent_core::{
    backoff::Backoff,
    network::{
        domains::proxy,
        services::{LocalServices, Peers, machines::is_proxy, policy::service_address},
    },
};
use host::{clock, private_files, sync::send_if_changed};
use model::{
    ids::JobKey,
    job::network::Group,
    network::{Ipv4Net, range_of},
};
use names::{Alias, Canary, JobEntry, ReadyTask, Responder, Sites, Stack, TaskEntry, Zone};
use nix::mount::{MsFlags, mount};
use oci_network::Resolver;
use sys::os::Context as _;
use tokio::{
    sync::Notify,
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

use super::{Settings, stored};
use crate::{
    network::{
        status::NetworkStatus,
        task_dns::{DnsState, SUFFIX, TaskDns, forwardable_servers},
    },
    runner::Containers,
};

/// The responder's directory in the node's data directory.
const DIRECTORY: &str = "names";
/// Each job and task in the zone adds this much to the interval between writes. Writing one entry takes a few
/// microseconds.
const WRITE_INTERVAL_PER_ENTRY: Duration = Duration::from_micros(100);
/// Changes that add no name are batched for at least this long.
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(100);
const MAX_WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the stored list may lack new endpoints of a large service.
const STORE_DELAY: Duration = Duration::from_secs(1);
/// How long the responder may take to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) enum DnsChange {
    /// The responder has ended.
    Ended,
    /// A write of the zone has finished. Contains the error if it failed.
    Written(Option<String>),
}

pub(super) struct Dns {
    tasks: TaskDns,
    status: NetworkStatus,
    exe: PathBuf,
    /// The node's data directory. `dir` is the responder's directory inside it.
    data: PathBuf,
    dir: PathBuf,
    cgroups: Vec<PathBuf>,
    written: LocalServices,
    peers: Arc<Peers>,
    /// The write that is under way.
    writing: Option<JoinHandle<io::Result<LocalServices>>>,
    /// Why the last write has failed.
    failure: Option<String>,
    backoff: Backoff,
    /// The pause after the last write if it has failed, and otherwise zero.
    retry_pause: Duration,
    /// When the last write began.
    last_write: Instant,
    /// When the next write is due, or `None` if nothing has changed.
    next_write: Option<Instant>,
    /// When the stored list has to catch up with `written`, or `None` if it is up to date.
    next_store: Option<Instant>,
    /// Notified when the responder has ended.
    ended: Arc<Notify>,
}

/// Returns the responder's directory, given the node's data directory.
pub(super) fn directory(data: &Path) -> PathBuf {
    data.join(DIRECTORY)
}

/// Ends the responder of the node with this data directory.
pub fn stop_responder(data: &Path) {
    if let Some(responder) = Responder::find(&directory(data)) {
        responder.stop();
    }
}

/// Covers the responder's directory with a tmpfs, so that the zone stays current although the disk has failed. The node's
/// proxy would otherwise keep dialing tasks that have moved. Service discovery then starts a new responder. Blocks.
pub(crate) fn move_to_memory(data: &Path) -> nix::Result<()> {
    let dir = directory(data);
    let responder = Responder::find(&dir);
    mount(
        Some("covey-names"),
        &dir,
        Some("tmpfs"),
        MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
        Some("mode=700"),
    )?;
    if let Some(responder) = responder {
        responder.stop();
    }
    Ok(())
}

impl Dns {
    pub(super) fn new(containers: &Containers, settings: &Settings) -> Dns {
        Dns {
            tasks: containers.dns.clone(),
            status: containers.network.clone(),
            exe: containers.exe.clone(),
            data: settings.dir.clone(),
            dir: directory(&settings.dir),
            cgroups: containers.tree.shim_cgroups(),
            written: LocalServices::default(),
            peers: Arc::default(),
            writing: None,
            failure: None,
            backoff: Backoff::urgent(MIN_WRITE_INTERVAL.as_millis() as u64),
            retry_pause: Duration::ZERO,
            last_write: Instant::now(),
            next_write: None,
            next_store: None,
            ended: Arc::default(),
        }
    }

    pub(super) fn set_state(&self, state: DnsState) {
        send_if_changed(&self.tasks.state, state);
    }

    /// Starts the responder, or finds the running one.
    pub(super) async fn start(&mut self) -> io::Result<Resolver> {
        // A damaged zone is replaced by an empty one, so force the next write even if nothing has changed.
        self.finish_write().await;
        self.written = LocalServices::default();
        let exe = self.exe.clone();
        let dir = self.dir.clone();
        let cgroups = self.cgroups.clone();
        let addresses = self.tasks.addresses;
        let cell = self.tasks.cell_name.clone();
        let ended = self.ended.clone();
        let started = spawn_blocking(move || {
            private_files::create_directory(&dir).context(format_args!("cannot create {}", dir.display()))?;
            if !Zone::is_readable(&dir) {
                let empty = Zone { cell, suffix: SUFFIX.to_string(), ..Zone::default() };
                empty.write(&dir).context(format_args!("cannot write to {}", dir.display()))?;
            }
            let responder = Responder::start(&exe, &dir, &cgroups).map_err(io::Error::other)?;
            let port = responder.port();
            // Use a plain thread, because the runtime would wait for a blocking task at shutdown.
            thread::spawn(move || {
                responder.wait();
                ended.notify_one();
            });
            Ok(Resolver { addresses, port })
        });
        started.await?
    }

    /// Stops the responder. Starting tasks then wait for the next one.
    pub(super) async fn stop(&mut self) {
        if let Some(range) = self.tasks.service_range() {
            self.set_state(DnsState::Idle(range));
        }
        // `changed` must not report this exit.
        self.ended = Arc::default();
        let data = self.data.clone();
        // A responder that hangs must not hold up the packet rules.
        let _ = tokio::time::timeout(STOP_TIMEOUT, spawn_blocking(move || stop_responder(&data))).await;
    }

    /// Waits until the responder exits or a write of the zone finishes.
    pub(super) async fn changed(&mut self) -> DnsChange {
        let ended = self.ended.clone();
        tokio::select! {
            () = ended.notified() => DnsChange::Ended,
            failure = self.finish_write(), if self.writing.is_some() => DnsChange::Written(failure),
        }
    }

    pub(super) fn next_write(&self) -> Option<Instant> {
        self.next_write.filter(|_| self.writing.is_none())
    }

    /// Cancels the next write. The next call of `follow` schedules it again.
    pub(super) fn pause(&mut self) {
        self.next_write = None;
    }

    /// Begins to write the zone if a change is due, and does not wait for the disk. After a failure, such as a full disk, the
    /// responder answers from the last zone.
    pub(super) fn follow(&mut self, services: &LocalServices, peers: &Arc<Peers>, range: Ipv4Net) {
        // The names of tasks on the host network resolve to the mesh addresses of their nodes.
        if self.writing.is_none() && !Arc::ptr_eq(peers, &self.peers) {
            self.peers = peers.clone();
            // The proxy must stop dialing the tasks of a dead node at once.
            let delay = if has_proxy(services) { self.retry_pause } else { STORE_DELAY };
            let due = Instant::now() + delay;
            self.next_store = Some(self.next_store.map_or(due, |earlier| earlier.min(due)));
        }
        let due =
            write_interval(&self.written, services).map(|it| self.last_write + it.max(self.retry_pause));
        self.next_write = due.or(self.next_store);
        if self.next_write().is_some_and(|at| at <= Instant::now()) {
            if self.written.list != services.list {
                self.next_store.get_or_insert(Instant::now() + STORE_DELAY);
            }
            let is_due = self.next_store.is_some_and(|at| at <= Instant::now());
            let data = (is_due || must_store(&self.written, services)).then(|| self.data.clone());
            self.next_store.take_if(|_| data.is_some());
            let write = Write {
                zone: self.zone(services, range),
                stacks: self.stacks(services),
                services: services.clone(),
                tasks: self.tasks.clone(),
                status: self.status.clone(),
                data,
                dir: self.dir.clone(),
            };
            self.writing = Some(tokio::spawn(write.run()));
            self.last_write = Instant::now();
            self.next_write = None;
        }
    }

    /// Waits for the write in progress, if any. Returns the error if the last write failed.
    pub(super) async fn finish_write(&mut self) -> Option<String> {
        if let Some(writing) = &mut self.writing {
            let result = writing.await.unwrap_or_else(|error| Err(error.into()));
            self.writing = None;
            self.failure = result.map(|written| self.written = written).err().map(|why| why.to_string());
            if self.failure.is_some() {
                self.retry_pause = Duration::from_millis(self.backoff.failed(clock::now().mono_ms));
                self.next_store = Some(Instant::now() + STORE_DELAY.max(self.retry_pause));
            } else {
                self.backoff.reset();
                self.retry_pause = Duration::ZERO;
            }
        }
        self.failure.clone()
    }

    /// The aliases that the groups of this node's tasks see: those of their own stack, and those of the jobs with
    /// which they share a network of the owner. Their clients are not filled in.
    fn stacks(&self, services: &LocalServices) -> Stacks {
        let mut stacks: Stacks =
            services.all_tasks().map(|task| (task.group.clone(), empty_stack(&task.group))).collect();
        for service in services.list.iter() {
            let Some(member) = &service.stack else { continue };
            let address = member.node.and_then(|id| self.peers.get(&id)?.blocks.mesh_address());
            let alias = Alias { job: service.job.name.clone(), count: service.count, address };
            for (group, stack) in &mut stacks {
                let is_own = service.groups.iter().any(|other| other.shares_stack(group));
                let is_shared = service.groups.iter().any(|other| other.shares_network(group));
                for name in &member.aliases {
                    if is_own || is_shared && !stack.aliases.contains_key(name) {
                        stack.aliases.insert(name.clone(), alias.clone());
                    }
                }
            }
        }
        stacks.retain(|_, stack| !stack.aliases.is_empty());
        stacks
    }

    /// The servers of the tasks that have `dns_servers`, by the task's address.
    fn own_servers(&self, services: &LocalServices, range: Ipv4Net) -> BTreeMap<Ipv4Addr, Vec<Ipv4Addr>> {
        let blocks = self.peers.values().flat_map(|peer| peer.blocks.all()).chain(services.blocks.all());
        let ranges: BTreeSet<Ipv4Net> = blocks.map(range_of).collect();
        let cell: Vec<Ipv4Net> = ranges.into_iter().chain([range]).collect();
        let mut servers = BTreeMap::new();
        for task in services.all_tasks().filter(|task| !task.dns_servers.is_empty()) {
            if let Some(address) = task.address {
                servers.insert(address.ip, forwardable_servers(&task.dns_servers, &cell));
            }
        }
        servers
    }

    fn zone(&self, services: &LocalServices, range: Ipv4Net) -> Zone {
        let needs_ports = has_proxy(services);
        let jobs = services.list.iter().filter_map(|service| {
            let address = match service.address {
                // A run of a schedule has no address, but the members of a gang need names such as `0.report.7`.
                None if service.is_gang => services.list.get(&service.job.base())?.address?,
                address => address?,
            };
            let mut tasks = BTreeMap::new();
            for member in services.members(service).filter(|member| !member.unnamed) {
                let of_node = || self.peers.get(&member.node)?.blocks.mesh_address();
                let Some(address) = member.address.or_else(of_node) else { continue };
                let endpoint = service.endpoints.get(&member.index).filter(|it| it.node == member.node);
                let ports = endpoint.map(|endpoint| endpoint.ports.clone()).unwrap_or_default();
                // While a task moves, it can have copies on two nodes. The ready one has the name.
                if endpoint.is_some() || !tasks.contains_key(&member.index) {
                    tasks.insert(member.index, TaskEntry { index: member.index, address, ports });
                }
            }
            let ready = services.backends(service, &self.peers).into_iter().map(|task| ReadyTask {
                address: task.address,
                version: task.version.number,
                is_far: task.is_far,
                ports: if needs_ports { task.ports } else { BTreeMap::new() },
            });
            Some(JobEntry {
                owner: service.job.owner.clone(),
                name: service.job.name.clone(),
                address: service_address(range, address),
                tasks: tasks.into_values().collect(),
                ready: ready.collect(),
                canary: service.canary.map(|it| Canary { version: it.version.number, percent: it.percent }),
            })
        });
        Zone {
            cell: self.tasks.cell_name.clone(),
            suffix: SUFFIX.to_string(),
            jobs: jobs.collect(),
            servers: self.own_servers(services, range),
            sites: sites(services, range),
            ..Zone::default()
        }
    }
}

/// Returns the cell's domains, or `None` if it has no proxy.
fn sites(services: &LocalServices, range: Ipv4Net) -> Option<Sites> {
    let proxy = services.list.iter().find(|service| is_proxy(service))?;
    let mut owners = BTreeMap::new();
    for service in services.list.iter() {
        owners.extend(service.domains.iter().map(|name| (name.clone(), service.job.owner.clone())));
    }
    let of_delegates = services.list.iter().filter(|service| service.is_delegated);
    let delegated = of_delegates.flat_map(|service| service.domains.iter().cloned()).collect();
    let admin = proxy.job.owner.clone();
    Some(Sites { proxy: service_address(range, proxy.address?), admin, owners, delegated })
}

/// Returns how long after the last write `services` should be written, or `None` if nothing has changed.
///
/// The interval depends on the size of the zone rather than on the duration of the last write, so that one
/// slow write does not delay the next name.
fn write_interval(written: &LocalServices, services: &LocalServices) -> Option<Duration> {
    // A new task queries DNS immediately.
    if !clients(services).is_subset(&clients(written)) {
        return Some(Duration::ZERO);
    }
    if services.list == written.list && services.tasks == written.tasks {
        return None;
    }
    if has_proxy(services) && frees_host_port(written, services) {
        return Some(Duration::ZERO);
    }
    let has_new_name = services.list.iter().any(|new| {
        written.list.get(&new.job).is_none_or(|old| {
            // The members of a cluster look each other up as soon as they start.
            let has_new_peer = services.tasks.contains_key(&new.job) && new.members.len() > old.members.len();
            let has_new_gang = services.tasks.contains_key(&new.job) && new.assembled > old.assembled;
            old.address != new.address || old.stack != new.stack || has_new_peer || has_new_gang
        })
    });
    let entries: usize = services.list.iter().map(|service| 1 + service.members.len()).sum();
    let shortest = if has_new_name { Duration::ZERO } else { MIN_WRITE_INTERVAL };
    Some(
        (WRITE_INTERVAL_PER_ENTRY * u32::try_from(entries).unwrap_or(u32::MAX))
            .clamp(shortest, MAX_WRITE_INTERVAL),
    )
}

/// Whether the proxy of domains runs on this node.
fn has_proxy(services: &LocalServices) -> bool {
    services.tasks.contains_key(&proxy::key())
}

/// Whether a ready task on the host network has left. Another owner's task can get its port at once, whereas a
/// private address rests for an hour.
fn frees_host_port(written: &LocalServices, services: &LocalServices) -> bool {
    let changed = services.list.changed_jobs(&written.list).filter_map(|job| written.list.get(job));
    changed.filter(|old| old.host_network).any(|old| {
        let new = services.list.get(&old.job);
        old.endpoints.iter().any(|(index, task)| new.and_then(|new| new.endpoints.get(index)) != Some(task))
    })
}

/// Whether the stored list must be updated immediately. An agent that starts from it must not route
/// connections to tasks that have left.
fn must_store(written: &LocalServices, services: &LocalServices) -> bool {
    written.list.iter().next().is_none() || !written.list.only_grows_to(&services.list)
}

/// The aliases that each policy group sees.
type Stacks = BTreeMap<Arc<Group>, Stack>;

/// Describes a group's stack and networks, without clients or aliases.
fn empty_stack(group: &Group) -> Stack {
    let networks = group.networks.iter().map(|network| match &network.stack {
        Some(stack) => format!("{stack}-{}", network.name),
        None => network.name.clone(),
    });
    Stack { name: group.stack.clone(), networks: networks.collect(), ..Stack::default() }
}

/// A local task, as the responder knows it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Client<'a> {
    /// `None` on the host network.
    address: Option<Ipv4Addr>,
    job: &'a JobKey,
    index: u32,
    unnamed: bool,
    group: &'a Arc<Group>,
    dns_servers: &'a [String],
}

fn clients(services: &LocalServices) -> BTreeSet<Client<'_>> {
    let mut all = BTreeSet::new();
    for (job, tasks) in &services.tasks {
        all.extend(tasks.iter().map(|task| Client {
            address: task.address.map(|address| address.ip),
            job,
            index: task.index,
            unnamed: task.unnamed,
            group: &task.group,
            dns_servers: &task.dns_servers,
        }));
    }
    all
}

/// One write of the zone.
struct Write {
    /// The zone without its clients and stacks.
    zone: Zone,
    stacks: Stacks,
    services: LocalServices,
    tasks: TaskDns,
    status: NetworkStatus,
    /// If set, the service list is also stored in this directory.
    data: Option<PathBuf>,
    dir: PathBuf,
}

impl Write {
    /// Completes the zone and writes it. Returns the services that were written.
    async fn run(self) -> io::Result<LocalServices> {
        let Write { mut zone, mut stacks, services, tasks, status, data, dir } = self;
        let all: BTreeSet<_> =
            clients(&services).into_iter().map(|it| (it.address, it.group.clone())).collect();
        for (address, group) in all {
            let address = match address {
                Some(address) => address,
                None => tasks.address(&group.owner, group.stack.as_deref()).await?,
            };
            zone.clients.insert(address, group.owner.clone());
            zone.internal.extend(group.internal.then_some(address));
            if let Some(stack) = stacks.get_mut(&group) {
                stack.clients.push(address);
            }
        }
        zone.stacks = stacks.into_values().collect();
        let written = spawn_blocking(move || {
            let written = zone.write(&dir);
            // Tasks do not wait for a write that has failed, either.
            send_if_changed(&status.named, zone.clients.into_keys().collect());
            if written.is_ok() {
                let gangs =
                    services.list.iter().filter_map(|it| it.assembled.map(|placed| (it.job.clone(), placed)));
                send_if_changed(&status.named_gangs, gangs.collect());
            }
            let stored = data.map_or(Ok(()), |data| stored::write_services(&data, &services.list));
            written.and(stored).map(|()| services).context(format_args!("cannot write {}", dir.display()))
        });
        written.await?
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{from_value, json};
    use wire::service::Service;

    use super::*;

    fn jobs(count: u16) -> LocalServices {
        let job = |n| json!({"job": {"owner": "ann", "name": format!("web{n}")}, "address": n, "count": 1, "groups": [], "ports": {}, "endpoints": {}});
        let list = (0..count).map(|n| from_value::<Service>(job(n)).unwrap()).collect();
        LocalServices { list: Arc::new(list), ..LocalServices::default() }
    }

    #[test]
    fn the_stored_list_may_only_lack_new_endpoints_of_a_large_service() {
        let with = |indexes: std::ops::Range<u32>| {
            let (node, generation, version, ports, since_ms) = Default::default();
            let endpoint =
                wire::service::Endpoint { node, generation, version, address: None, ports, since_ms };
            let mut service = (**jobs(1).list.iter().next().unwrap()).clone();
            service.endpoints = indexes.map(|index| (index, endpoint.clone())).collect();
            LocalServices { list: Arc::new([service].into_iter().collect()), ..LocalServices::default() }
        };
        assert!(!must_store(&with(0..10), &with(0..12)) && !must_store(&with(0..1), &with(0..1)));
        assert!(must_store(&with(0..10), &with(1..12)) && must_store(&with(0..1), &with(0..2)));
        assert!(must_store(&jobs(2), &jobs(1)) && must_store(&jobs(0), &jobs(0)));
    }

    #[test]
    fn a_new_name_waits_only_in_a_large_zone() {
        assert_eq!(write_interval(&jobs(9), &jobs(10)), Some(Duration::from_millis(1)));
        assert_eq!(write_interval(&jobs(1_999), &jobs(2_000)), Some(Duration::from_millis(200)));
        assert_eq!(write_interval(&jobs(10), &jobs(9)), Some(MIN_WRITE_INTERVAL));
        assert_eq!(write_interval(&jobs(10), &jobs(10)), None);
        let with_task =
            LocalServices { tasks: [(Default::default(), vec![Default::default()])].into(), ..jobs(2_000) };
        assert_eq!(write_interval(&jobs(2_000), &with_task), Some(Duration::ZERO));
    }
}
