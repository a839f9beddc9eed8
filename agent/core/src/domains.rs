//! Decisions about domains (docs/domains.md): [`orders`] says which certificate is ordered when, [`proxy`] what the proxy's job and
//! its configuration are.

pub mod orders;
pub mod proxy;

use std::{collections::BTreeMap, sync::Arc};

use placement::{
    ids::CellId,
    ledger::{Certificate, DomainRecord, DomainSettings, JobRecord, JobRoute, Ledger, Rotation},
};

use crate::services::ServiceList;

/// All that the decisions depend on.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Domains {
    pub routes: Vec<JobRoute>,
    /// By name.
    pub records: Arc<BTreeMap<String, DomainRecord>>,
    pub settings: DomainSettings,
    /// The cell's present authority. Keys that were sealed under another one are lost.
    pub authority: Option<CellId>,
    /// The rotation, during which there are two.
    pub rotation: Option<Arc<Rotation>>,
    /// The proxy's job.
    pub proxy: Option<Arc<JobRecord>>,
    /// How many of its tasks are ready.
    pub ready_proxies: u32,
}

impl Domains {
    /// As a node with this ledger and this list of services sees them.
    pub fn of(ledger: &Ledger, services: &ServiceList, authority: CellId) -> Domains {
        Domains {
            routes: ledger.routes(),
            records: ledger.domains.clone(),
            settings: ledger.settings.domains.clone(),
            authority: Some(authority),
            rotation: ledger.rotation.clone(),
            proxy: ledger.jobs.get(&proxy::key()).cloned(),
            ready_proxies: services.get(&proxy::key()).map_or(0, |it| it.endpoints.len() as u32),
        }
    }

    /// The names of the jobs that run, each with the route whose job was changed last.
    pub fn names(&self) -> BTreeMap<&str, &JobRoute> {
        let mut running: Vec<&JobRoute> = self.routes.iter().filter(|route| !route.is_stopped).collect();
        running.sort_by_key(|route| route.changed_ms);
        let mut names = BTreeMap::new();
        names.extend(running.into_iter().map(|route| (route.route.name.as_str(), route)));
        names
    }

    /// The certificate of a name, unless its key is lost. It may have expired.
    pub fn certificate(&self, name: &str) -> Option<&Certificate> {
        let certificate = self.records.get(name)?.certificate.as_ref();
        certificate.filter(|certificate| {
            let authority = &certificate.key.authority;
            Some(authority) == self.authority.as_ref()
                || self.rotation.as_ref().is_some_and(|it| it.accepts(authority))
        })
    }
}

#[cfg(test)]
mod tests;
