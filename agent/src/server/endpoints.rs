//! `covey endpoints` shows where the ready tasks of jobs listen. This node responds from its own list, even
//! without a placer.

use std::{collections::BTreeMap, sync::Arc};

use agent_core::{explain::documents, services::LocalServices};
use api::documents::{Coverage, List, endpoint};
use host::clock;
use model::ids::JobKey;
use wire::service::Service;

use super::{Answered, Services, sink::Sink};

/// Sends the endpoints of one job or of all jobs. With `follow`, keeps sending a job's whole list after each
/// change.
pub(super) async fn endpoints(
    services: &Services,
    job: Option<JobKey>,
    follow: bool,
    out: &mut Sink<'_, List<endpoint::Endpoint>, endpoint::Service>,
) -> Answered {
    let mut list = services.local_services.clone();
    let selected = |local: &LocalServices| {
        let all = local.list.iter().filter(|service| job.as_ref().is_none_or(|job| service.job == *job));
        all.map(|service| (service.job.clone(), service.clone())).collect::<BTreeMap<JobKey, Arc<Service>>>()
    };
    let mut now = selected(&list.borrow_and_update());
    if !follow {
        let items = now.values().flat_map(|service| document(services, service).endpoints).collect();
        let coverage = Coverage { stale: services.cell.placer().is_none(), ..Coverage::default() };
        return out.respond(documents::list(clock::now().wall_ms, coverage, items)).await;
    }
    for service in now.values() {
        out.item(document(services, service)).await?;
    }
    while list.changed().await.is_ok() {
        let before = std::mem::replace(&mut now, selected(&list.borrow_and_update()));
        for (job, service) in &now {
            if before.get(job).is_none_or(|before| before.endpoints != service.endpoints) {
                out.item(document(services, service)).await?;
            }
        }
        for (_, gone) in before.into_iter().filter(|(job, _)| !now.contains_key(job)) {
            let gone = Service { endpoints: BTreeMap::new(), ..(*gone).clone() };
            out.item(document(services, &gone)).await?;
        }
    }
    Ok(())
}

fn document(services: &Services, service: &Service) -> endpoint::Service {
    let range = services.containers.dns.service_range();
    let mut endpoints = Vec::new();
    for (index, endpoint) in &service.endpoints {
        let addr = services.address(endpoint.node).map(|addr| addr.ip().to_string()).unwrap_or_default();
        endpoints.extend(endpoint.ports.iter().map(|(name, port)| endpoint::Endpoint {
            job: service.job.name.clone(),
            owner: service.job.owner.clone(),
            index: *index,
            name: name.clone(),
            node: services.cell.name(endpoint.node),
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
