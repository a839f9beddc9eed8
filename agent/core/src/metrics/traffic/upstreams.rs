//! Maps the addresses that the proxy dials to the tasks of a job.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
    sync::Arc,
};

use model::ids::NodeId;
use wire::service::Service;

use crate::services::ALL_PORTS;

/// A request can end after its task has left the service list, so a task is remembered for this many changes of its job.
const REMEMBERED_CHANGES: u64 = 64;

/// Looks up a node's mesh address, at which the proxy reaches tasks on the host network.
pub type MeshAddresses<'a> = &'a dyn Fn(NodeId) -> Option<Ipv4Addr>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Upstream {
    pub(super) index: u32,
    pub(super) version: u64,
    /// The last change after which the task was ready.
    seen: u64,
}

/// The tasks of one job that are ready, or were ready recently.
#[derive(Debug, Default)]
pub(super) struct Upstreams {
    service: Arc<Service>,
    changes: u64,
    tasks: BTreeMap<SocketAddrV4, Upstream>,
}

impl Upstreams {
    /// Adds the ready tasks. Returns at once if the service has not changed.
    pub(super) fn learn(&mut self, service: &Arc<Service>, mesh: MeshAddresses<'_>) {
        if Arc::ptr_eq(&self.service, service) {
            return;
        }
        self.service = service.clone();
        self.changes += 1;
        for (index, endpoint) in &service.endpoints {
            let task = Upstream { index: *index, version: endpoint.version.number, seen: self.changes };
            if let Some(address) = endpoint.address {
                self.tasks.insert(SocketAddrV4::new(address, ALL_PORTS), task);
            } else if let Some(address) = mesh(endpoint.node) {
                self.tasks
                    .extend(endpoint.ports.values().map(|port| (SocketAddrV4::new(address, *port), task)));
            }
        }
        let oldest = self.changes.saturating_sub(REMEMBERED_CHANGES);
        self.tasks.retain(|_, task| task.seen >= oldest);
    }

    pub(super) fn task_at(&self, socket: SocketAddrV4) -> Option<Upstream> {
        let whole_address = SocketAddrV4::new(*socket.ip(), ALL_PORTS);
        self.tasks.get(&whole_address).or_else(|| self.tasks.get(&socket)).copied()
    }
}
