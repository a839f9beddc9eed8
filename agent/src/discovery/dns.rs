//! DNS for the node's tasks: runs the responder (crate `names`), and writes what it answers from.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use agent_core::services::LocalServices;
use host::private_files;
use names::{Alias, JobEntry, Responder, Stack, TaskEntry, Zone};
use oci::network::{Resolver, Subnet};
use placement::ids::NodeId;
use tokio::{sync::Notify, task::spawn_blocking, time::Instant};

use super::{Settings, stored};
use crate::{
    cell::Cell,
    runner::Containers,
    task_dns::{DnsState, SUFFIX, TaskDns},
};

/// The responder's directory in the node's data directory.
const DIRECTORY: &str = "names";
/// The zone is written at most this often, unless somebody new asks.
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// Share of the time in which it may be written, as a divisor.
const WRITE_SHARE: u32 = 50;

pub(super) struct Dns {
    tasks: TaskDns,
    exe: PathBuf,
    /// The node's data directory, and the responder's in it.
    data: PathBuf,
    dir: PathBuf,
    cgroups: Vec<PathBuf>,
    /// This node's address in the cell.
    own: SocketAddr,
    written: LocalServices,
    /// The last write has failed.
    failed: bool,
    next_write: Instant,
    /// Changes wait for `next_write`.
    pending: bool,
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
            failed: false,
            next_write: Instant::now(),
            pending: false,
            ended: Arc::default(),
        }
    }

    pub(super) fn set_state(&self, state: DnsState) {
        self.tasks.state.send_if_modified(|now| {
            let changed = *now != state;
            *now = state;
            changed
        });
    }

    /// Starts the responder, or finds the running one.
    pub(super) async fn start(&self) -> Result<Resolver, String> {
        let (exe, dir, cgroups, addresses) =
            (self.exe.clone(), self.dir.clone(), self.cgroups.clone(), self.tasks.addresses);
        let (cell, ended) = (self.tasks.cell_name.clone(), self.ended.clone());
        let started = spawn_blocking(move || {
            private_files::create_directory(&dir)
                .map_err(|e| format!("cannot create {}: {e}", dir.display()))?;
            if !fs::exists(dir.join("zone")).unwrap_or(false) {
                let empty = Zone { cell, suffix: SUFFIX.to_string(), ..Zone::default() };
                empty.write(&dir).map_err(|e| format!("cannot write to {}: {e}", dir.display()))?;
            }
            let responder = Responder::start(&exe, &dir, &cgroups).map_err(|e| e.to_string())?;
            let port = responder.port();
            // Not a thread of the runtime, which would wait for it.
            thread::spawn(move || {
                responder.wait();
                ended.notify_one();
            });
            Ok(Resolver { addresses, port })
        });
        started.await.map_err(|e| e.to_string())?
    }

    /// Waits until the responder has ended.
    pub(super) async fn ended(&self) {
        self.ended.notified().await;
    }

    pub(super) fn next_write(&self) -> Option<Instant> {
        self.pending.then_some(self.next_write)
    }

    /// Writes the zone if it has changed. Changes are gathered, but a new task is answered at once. After a failure, such as a
    /// full disk, the responder answers from the last zone. Returns the reason of the first failure in a row.
    pub(super) async fn follow(
        &mut self,
        services: &LocalServices,
        cell: &Cell,
        range: Subnet,
    ) -> Option<String> {
        let news = services.clients != self.written.clients;
        self.pending = news || services.list != self.written.list || services.own != self.written.own;
        if !self.pending || !news && Instant::now() < self.next_write {
            return None;
        }
        let begun = Instant::now();
        let failure = self.write(services, cell, range).await.err();
        self.next_write = begun + (begun.elapsed() * WRITE_SHARE).max(MIN_WRITE_INTERVAL);
        if failure.is_none() {
            (self.pending, self.written) = (false, services.clone());
        }
        let failed_before = std::mem::replace(&mut self.failed, failure.is_some());
        failure.filter(|_| !failed_before)
    }

    async fn write(&self, services: &LocalServices, cell: &Cell, range: Subnet) -> Result<(), String> {
        let mut zone = self.zone(services, cell, range);
        let mut stacks = BTreeMap::<(&str, &str), Stack>::new();
        for (owner, stack, address) in &services.clients {
            let address = match address {
                Some(address) => *address,
                None => self.tasks.address(owner, stack.as_deref()).await?,
            };
            zone.clients.insert(address, owner.clone());
            if let Some(stack) = stack {
                stacks.entry((owner, stack)).or_default().clients.push(address);
            }
        }
        for service in services.list.iter() {
            let Some(member) = &service.stack else { continue };
            let Some(stack) = stacks.get_mut(&(service.job.owner.as_str(), member.stack.as_str())) else {
                continue;
            };
            let address = member.node.and_then(|id| self.node_address(cell, id));
            let alias = Alias { job: service.job.name.clone(), address };
            stack.aliases.extend(member.aliases.iter().map(|name| (name.clone(), alias.clone())));
        }
        zone.stacks = stacks.into_values().collect();
        let (list, data, dir) = (services.list.clone(), self.data.clone(), self.dir.clone());
        let written = spawn_blocking(move || {
            stored::write(&data, &list)?;
            zone.write(&dir)
        });
        written
            .await
            .map_err(|e| e.to_string())?
            .map_err(|e| format!("cannot write {}: {e}", self.dir.display()))
    }

    fn node_address(&self, cell: &Cell, id: NodeId) -> Option<Ipv4Addr> {
        match cell.peers.address(id).or((id == cell.me()).then_some(self.own))?.ip() {
            IpAddr::V4(addr) => Some(addr),
            IpAddr::V6(_) => None,
        }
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
            clients: BTreeMap::new(),
            stacks: Vec::new(),
            jobs: jobs.collect(),
        }
    }
}
