//! Decisions about domains (docs/domains.md). [`orders`] schedules certificate orders, and [`proxy`] builds
//! the proxy's job and configuration.

pub mod orders;
pub mod proxy;

use std::{collections::BTreeMap, sync::Arc};

use ledger::{
    Certificate, DomainRecord, DomainSettings, JobRecord, JobRoute, Ledger, Rotation, SecretKey, SecretRecord,
};
use model::ids::CellId;

use crate::services::ServiceList;

/// The inputs of all decisions about domains.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Domains {
    pub routes: Vec<JobRoute>,
    /// The certificate and order state, by domain name.
    pub records: Arc<BTreeMap<String, DomainRecord>>,
    /// The existing secrets that the routes name.
    pub secrets: BTreeMap<SecretKey, Arc<SecretRecord>>,
    pub settings: DomainSettings,
    /// The cell's current authority. Keys sealed under a different authority cannot be decrypted.
    pub authority: Option<CellId>,
    /// The authority rotation, if any. Two authorities are valid while it is in progress.
    pub rotation: Option<Arc<Rotation>>,
    /// The proxy's job.
    pub proxy: Option<Arc<JobRecord>>,
    /// The number of proxy tasks that are ready.
    pub ready_proxies: u32,
}

impl Domains {
    /// Collects the inputs from a node's ledger and service list.
    pub fn of(ledger: &Ledger, services: &ServiceList, authority: CellId) -> Domains {
        let routes = ledger.routes();
        Domains {
            secrets: secrets_of(&routes, ledger),
            routes,
            records: ledger.domains.clone(),
            settings: ledger.settings.domains.clone(),
            authority: Some(authority),
            rotation: ledger.rotation.clone(),
            proxy: ledger.jobs.get(&proxy::key()).cloned(),
            ready_proxies: services.get(&proxy::key()).map_or(0, |it| it.endpoints.len() as u32),
        }
    }

    /// Returns the domain names of running jobs, each with the route of the most recently changed job.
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

fn secrets_of(routes: &[JobRoute], ledger: &Ledger) -> BTreeMap<SecretKey, Arc<SecretRecord>> {
    let keys = routes.iter().flat_map(|it| it.route.secret_names().map(move |name| it.secret_key(name)));
    keys.filter_map(|key| ledger.secrets.get(&key).cloned().map(|record| (key, record))).collect()
}

#[cfg(test)]
mod tests;
