//! `covey endpoints` shows where the ready tasks of jobs listen. This node responds from its own list, even
//! without a placer.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use agent_core::{explain::documents, services::LocalServices};
use agent_member::{cell::Cell, handles::Handles};
use agent_node::runner::Containers;
use api::documents::{Coverage, List, endpoint};
use host::clock;
use model::ids::{JobKey, NodeId};
use tokio::sync::watch;
use wire::service::Service;

use crate::request::{connection::Answered, sink::Sink};

/// The addresses of nodes and ready tasks, as this node knows them.
pub(crate) struct Directory {
    cell: Cell,
    containers: Arc<Containers>,
    /// The endpoints of all jobs, as this node knows them.
    pub(crate) local_services: watch::Receiver<LocalServices>,
    /// This node's address in the cell.
    addr: SocketAddr,
}

impl Directory {
    pub(crate) fn new(
        handles: &Handles,
        containers: Arc<Containers>,
        local_services: watch::Receiver<LocalServices>,
        addr: SocketAddr,
    ) -> Self {
        Directory { cell: handles.cell.clone(), containers, local_services, addr }
    }

    /// The address of a node, or its last one if it is not alive.
    pub(crate) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        match node == self.cell.me() {
            true => Some(self.addr),
            false => self.cell.peers.address(node),
        }
    }
}

/// Sends the endpoints of one job or of all jobs. With `follow`, keeps sending a job's whole list after each
/// change.
pub(crate) async fn endpoints(
    directory: &Directory,
    job: Option<JobKey>,
    follow: bool,
    out: &mut Sink<'_, List<endpoint::Endpoint>, endpoint::Service>,
) -> Answered {
    let mut list = directory.local_services.clone();
    let selected = |local: &LocalServices| {
        let all = local.list.iter().filter(|service| job.as_ref().is_none_or(|job| service.job == *job));
        all.map(|service| (service.job.clone(), service.clone())).collect::<BTreeMap<JobKey, Arc<Service>>>()
    };
    let mut now = selected(&list.borrow_and_update());
    if !follow {
        let items = now.values().flat_map(|service| document(directory, service).endpoints).collect();
        let coverage = Coverage { stale: directory.cell.placer().is_none(), ..Coverage::default() };
        return out.respond(documents::list(clock::now().wall_ms, coverage, items)).await;
    }
    for service in now.values() {
        out.item(document(directory, service)).await?;
    }
    while list.changed().await.is_ok() {
        let before = std::mem::replace(&mut now, selected(&list.borrow_and_update()));
        for (job, service) in &now {
            if before.get(job).is_none_or(|before| before.endpoints != service.endpoints) {
                out.item(document(directory, service)).await?;
            }
        }
        for (_, gone) in before.into_iter().filter(|(job, _)| !now.contains_key(job)) {
            let gone = Service { endpoints: BTreeMap::new(), ..(*gone).clone() };
            out.item(document(directory, &gone)).await?;
        }
    }
    Ok(())
}

fn document(directory: &Directory, service: &Service) -> endpoint::Service {
    let range = directory.containers.dns.service_range();
    let mut endpoints = Vec::new();
    for (index, endpoint) in &service.endpoints {
        let addr = directory.address(endpoint.node).map(|addr| addr.ip().to_string()).unwrap_or_default();
        endpoints.extend(endpoint.ports.iter().map(|(name, port)| endpoint::Endpoint {
            job: service.job.name.clone(),
            owner: service.job.owner.clone(),
            index: *index,
            name: name.clone(),
            node: directory.cell.name(endpoint.node),
            addr: addr.clone(),
            port: *port,
            version: endpoint.version.number,
            ready: true,
            since: clock::rfc3339(endpoint.since_ms),
        }));
    }
    endpoint::Service {
        job: service.job.name.clone(),
        owner: service.job.owner.clone(),
        address: range.zip(service.address).map(|(range, number)| range.address(number).to_string()),
        ports: service.ports.clone(),
        endpoints,
    }
}
