//! DNS for the node's tasks: runs the responder (the `names` crate), and writes the zone that it serves.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use agent_core::services::LocalServices;
use agent_member::cell::Cell;
use host::{private_files, sync::send_if_changed};
use model::ids::NodeId;
use names::{Alias, JobEntry, Responder, Stack, TaskEntry, Zone};
use oci_network::{Resolver, Subnet};
use tokio::{
    sync::Notify,
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

use super::{Settings, ipv4, stored};
use crate::{
    network::task_dns::{DnsState, SUFFIX, TaskDns},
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

pub(super) enum DnsChange {
    /// The responder has ended.
    Ended,
    /// A write of the zone has finished. Contains the error if it failed.
    Written(Option<String>),
}

pub(super) struct Dns {
    tasks: TaskDns,
    exe: PathBuf,
    /// The node's data directory. `dir` is the responder's directory inside it.
    data: PathBuf,
    dir: PathBuf,
    cgroups: Vec<PathBuf>,
    /// This node's address in the cell.
    own: SocketAddr,
    written: LocalServices,
    /// The write that is under way.
    writing: Option<JoinHandle<Result<LocalServices, String>>>,
    /// Why the last write has failed.
    failure: Option<String>,
    /// When the last write began.
    last_write: Instant,
    /// When the next write is due, or `None` if nothing has changed.
    next_write: Option<Instant>,
    /// When the stored list has to catch up with `written`, or `None` if it is up to date.
    next_store: Option<Instant>,
    /// Notified when the responder has ended.
    ended: Arc<Notify>,
}

/// Ends the responder of the node with this data directory.
pub(super) fn stop(data: &Path) {
    if let Some(responder) = Responder::find(&data.join(DIRECTORY)) {
        responder.stop();
    }
}

impl Dns {
    pub(super) fn new(containers: &Containers, settings: &Settings) -> Dns {
        Dns {
            tasks: containers.dns.clone(),
            exe: containers.exe.clone(),
            data: settings.dir.clone(),
            dir: settings.dir.join(DIRECTORY),
            cgroups: containers.tree.shim_cgroups(),
            own: settings.addr,
            written: LocalServices::default(),
            writing: None,
            failure: None,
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
    pub(super) async fn start(&mut self) -> Result<Resolver, String> {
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
            private_files::create_directory(&dir)
                .map_err(|e| format!("cannot create {}: {e}", dir.display()))?;
            if !Zone::is_readable(&dir) {
                let empty = Zone { cell, suffix: SUFFIX.to_string(), ..Zone::default() };
                empty.write(&dir).map_err(|e| format!("cannot write to {}: {e}", dir.display()))?;
            }
            let responder = Responder::start(&exe, &dir, &cgroups).map_err(|e| e.to_string())?;
            let port = responder.port();
            // Use a plain thread, because the runtime would wait for a blocking task at shutdown.
            thread::spawn(move || {
                responder.wait();
                ended.notify_one();
            });
            Ok(Resolver { addresses, port })
        });
        started.await.map_err(|e| e.to_string())?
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

    /// Begins to write the zone if a change is due, and does not wait for the disk. After a failure, such as a full disk, the
    /// responder answers from the last zone.
    pub(super) fn follow(&mut self, services: &LocalServices, cell: &Cell, range: Subnet) {
        let shortest = if self.failure.is_some() { MIN_WRITE_INTERVAL } else { Duration::ZERO };
        let due = write_interval(&self.written, services).map(|it| self.last_write + it.max(shortest));
        self.next_write = due.or(self.next_store);
        if self.next_write().is_some_and(|at| at <= Instant::now()) {
            if self.written.list != services.list {
                self.next_store.get_or_insert(Instant::now() + STORE_DELAY);
            }
            let is_due = self.next_store.is_some_and(|at| at <= Instant::now());
            let data = (is_due || must_store(&self.written, services)).then(|| self.data.clone());
            self.next_store.take_if(|_| data.is_some());
            let zone = self.zone(services, cell, range);
            let stacks = self.stacks(services, cell);
            let task = tokio::spawn(write(
                zone,
                stacks,
                services.clone(),
                self.tasks.clone(),
                data,
                self.dir.clone(),
            ));
            self.writing = Some(task);
            self.last_write = Instant::now();
            self.next_write = None;
        }
    }

    /// Waits for the write in progress, if any. Returns the error if the last write failed.
    pub(super) async fn finish_write(&mut self) -> Option<String> {
        if let Some(writing) = &mut self.writing {
            let result = writing.await.unwrap_or_else(|error| Err(error.to_string()));
            self.writing = None;
            self.failure = result.map(|written| self.written = written).err();
            if self.failure.is_some() {
                self.next_store = Some(Instant::now() + STORE_DELAY);
            }
        }
        self.failure.clone()
    }

    /// The aliases of the stacks that have a task on this node. Their clients are not filled in.
    fn stacks(&self, services: &LocalServices, cell: &Cell) -> Stacks {
        let here =
            services.clients.iter().filter_map(|(owner, stack, _)| Some((owner.clone(), stack.clone()?)));
        let mut stacks: Stacks = here.map(|key| (key, Stack::default())).collect();
        for service in services.list.iter() {
            let Some(member) = &service.stack else { continue };
            let Some(stack) = stacks.get_mut(&(service.job.owner.clone(), member.stack.clone())) else {
                continue;
            };
            let address = member.node.and_then(|id| self.node_address(cell, id));
            let alias = Alias { job: service.job.name.clone(), address };
            stack.aliases.extend(member.aliases.iter().map(|name| (name.clone(), alias.clone())));
        }
        stacks
    }

    fn node_address(&self, cell: &Cell, id: NodeId) -> Option<Ipv4Addr> {
        ipv4(cell.peers.address(id).or((id == cell.me()).then_some(self.own))?)
    }

    fn zone(&self, services: &LocalServices, cell: &Cell, range: Subnet) -> Zone {
        let node = |id| self.node_address(cell, id);
        let jobs = services.list.iter().filter_map(|service| {
            let tasks = service.endpoints.iter().filter_map(|(index, endpoint)| {
                Some(TaskEntry { index: *index, node: node(endpoint.node)?, ports: endpoint.ports.clone() })
            });
            Some(JobEntry {
                owner: service.job.owner.clone(),
                name: service.job.name.clone(),
                address: range.address(service.address?),
                tasks: tasks.collect(),
            })
        });
        Zone {
            cell: self.tasks.cell_name.clone(),
            suffix: SUFFIX.to_string(),
            jobs: jobs.collect(),
            ..Zone::default()
        }
    }
}

/// Returns how long after the last write `services` should be written, or `None` if nothing has changed.
///
/// The interval depends on the size of the zone rather than on the duration of the last write, so that one
/// slow write does not delay the next name.
fn write_interval(written: &LocalServices, services: &LocalServices) -> Option<Duration> {
    // A new task queries DNS immediately.
    if services.clients != written.clients {
        return Some(Duration::ZERO);
    }
    if services.list == written.list {
        return None;
    }
    let has_new_name = services.list.iter().any(|new| {
        written.list.get(&new.job).is_none_or(|old| old.address != new.address || old.stack != new.stack)
    });
    let entries: usize = services.list.iter().map(|service| 1 + service.endpoints.len()).sum();
    let shortest = if has_new_name { Duration::ZERO } else { MIN_WRITE_INTERVAL };
    Some(
        (WRITE_INTERVAL_PER_ENTRY * u32::try_from(entries).unwrap_or(u32::MAX))
            .clamp(shortest, MAX_WRITE_INTERVAL),
    )
}

/// Whether the stored list must be updated immediately. An agent that starts from it must not route
/// connections to tasks that have left.
fn must_store(written: &LocalServices, services: &LocalServices) -> bool {
    written.list.iter().next().is_none() || !written.list.only_grows_to(&services.list)
}

/// Stacks, keyed by owner and stack name.
type Stacks = BTreeMap<(String, String), Stack>;

/// Adds the clients and their stacks to the zone, and writes it. If `data` is set, also stores the service
/// list there. Returns the services that were written.
async fn write(
    mut zone: Zone,
    mut stacks: Stacks,
    services: LocalServices,
    tasks: TaskDns,
    data: Option<PathBuf>,
    dir: PathBuf,
) -> Result<LocalServices, String> {
    for (owner, stack, address) in &services.clients {
        let address = match address {
            Some(address) => *address,
            None => tasks.address(owner, stack.as_deref()).await?,
        };
        zone.clients.insert(address, owner.clone());
        if let Some(stack) = stack {
            stacks.entry((owner.clone(), stack.clone())).or_default().clients.push(address);
        }
    }
    zone.stacks = stacks.into_values().collect();
    let written = spawn_blocking(move || {
        let written =
            data.map_or(Ok(()), |data| stored::write(&data, &services.list)).and_then(|()| zone.write(&dir));
        written.map(|()| services).map_err(|e| format!("cannot write {}: {e}", dir.display()))
    });
    written.await.map_err(|e| e.to_string())?
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{from_value, json};
    use wire::service::Service;

    use super::*;

    fn jobs(count: u16) -> LocalServices {
        let job = |n| json!({"job": {"owner": "ann", "name": format!("web{n}")}, "address": n, "ports": {}, "endpoints": {}});
        let list = (0..count).map(|n| from_value::<Service>(job(n)).unwrap()).collect();
        LocalServices { list: Arc::new(list), ..LocalServices::default() }
    }

    #[test]
    fn the_stored_list_may_only_lack_new_endpoints_of_a_large_service() {
        let with = |indexes: std::ops::Range<u32>| {
            let (node, generation, version, ports, since_ms) = Default::default();
            let endpoint = wire::service::Endpoint { node, generation, version, ports, since_ms };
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
        let with_task = LocalServices { clients: [("ann".into(), None, None)].into(), ..jobs(2_000) };
        assert_eq!(write_interval(&jobs(2_000), &with_task), Some(Duration::ZERO));
    }
}
