//! Domain ownership, ACME orders and certificates (PROTOCOL domain-owner, certificate-orders, stable-proxy).
//!
//! The jobs alone determine who owns a domain. Certificates belong to the cell, and owners never see their
//! keys.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::domain::{Route, without_wildcard},
    network::IpNet,
    util::text::truncate,
};
use public_suffix::{DEFAULT_PROVIDER, EffectiveTLDProvider as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::checkers::CheckerFault;
use crate::{Answer, Ledger, Role, Sealed, answer::CHANGED, context::Context, wording::excerpt};

/// Maximum number of routes in the cell. Each proxy holds all routes and certificates in memory.
pub const MAX_CELL_ROUTES: usize = 1_000;
/// Maximum number of routes per owner. Admins are exempt.
const MAX_OWNER_ROUTES: usize = 50;
/// Maximum size of a PEM certificate chain. Chains from Let's Encrypt are 3 to 5 KiB.
pub const MAX_CHAIN_BYTES: usize = 8 << 10;
const MAX_FAILURE_BYTES: usize = 400;
/// Each network is a packet rule on every public node.
const MAX_TRUSTED_PROXIES: usize = 256;

const DEFAULT_ACME: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Pinned to the digest of the official image's index. The digest comes from unrelated public projects that
/// pin the same tag, and was not verified against the registry.
/// docs/domains.md says what a replacement image must provide.
const DEFAULT_PROXY_IMAGE: &str =
    "caddy:2.11.4-alpine@sha256:5f5c8640aae01df9654968d946d8f1a56c497f1dd5c5cda4cf95ab7c14d58648";

/// The cell's settings for domains. In the ledger, `None` means the default. In a command, `None` means no
/// change, and an empty string restores the default.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DomainSettings {
    /// The URL of the ACME server's directory.
    pub acme: Option<String>,
    /// The CA certificates, in PEM, that verify the ACME server itself. Defaults to the node's trust store.
    pub acme_ca: Option<String>,
    /// An image with Caddy 2.11 or newer.
    pub proxy_image: Option<String>,
    /// The addresses and networks of the CDNs or load balancers in front of the proxy, separated by commas.
    pub trusted_proxies: Option<String>,
}

impl DomainSettings {
    /// Returns the configured ACME directory URL, or the default.
    pub fn acme(&self) -> &str {
        self.acme.as_deref().unwrap_or(DEFAULT_ACME)
    }

    /// The image of a new proxy.
    pub fn proxy_image(&self) -> &str {
        self.proxy_image.as_deref().unwrap_or(DEFAULT_PROXY_IMAGE)
    }

    /// The configured networks of trusted proxies, in canonical form.
    pub fn trusted_proxies(&self) -> Vec<IpNet> {
        self.trusted_proxies.as_deref().and_then(parse_trusted_proxies).unwrap_or_default()
    }

    pub fn change(&mut self, new: &DomainSettings) -> Result<(), Refusal> {
        let is_word = |text: &str| text.bytes().all(|b| b.is_ascii_graphic());
        let set =
            |old: &mut Option<String>, new: &Option<String>, fits: &dyn Fn(&str) -> bool, rule: &str| {
                match new.as_deref() {
                    None => {}
                    Some("") => *old = None,
                    Some(text) if fits(text) => *old = new.clone(),
                    Some(_) => return Err(Refusal::invalid(rule)),
                }
                Ok(())
            };
        let is_url = |text: &str| text.starts_with("https://") && is_word(text);
        set(&mut self.acme, &new.acme, &is_url, "acme must be the URL of a directory: https://HOST/PATH")?;
        let is_pem =
            |text: &str| text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY");
        set(&mut self.acme_ca, &new.acme_ca, &is_pem, "acme-ca must have certificates as PEM, and no key")?;
        let is_list = |text: &str| parse_trusted_proxies(text).is_some();
        let rule = "trusted-proxies must list at most 256 addresses or networks other than /0, such as \
                    192.0.2.7,2001:db8::/32";
        set(&mut self.trusted_proxies, &new.trusted_proxies, &is_list, rule)?;
        set(&mut self.proxy_image, &new.proxy_image, &is_word, "proxy-image must be the name of an image")
    }
}

fn parse_trusted_proxies(text: &str) -> Option<Vec<IpNet>> {
    let mut networks = Vec::new();
    for word in text.split(',').map(str::trim) {
        let network = match word.parse::<IpAddr>() {
            Ok(address) => IpNet::from(address),
            Err(_) => word.parse::<IpNet>().ok()?,
        };
        // Trusting everybody would let any client choose its address.
        if network.prefix_len() == 0 {
            return None;
        }
        networks.push(network.trunc());
    }
    (networks.len() <= MAX_TRUSTED_PROXIES).then_some(networks)
}

/// The ledger's record of a domain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DomainRecord {
    /// The most recent order.
    pub order: Order,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Certificate>,
}

/// One attempt to obtain a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    /// The domain's owner at the time of the order.
    pub owner: String,
    /// The directory of the ACME server.
    pub server: String,
    /// When the order began, in milliseconds since 1970.
    pub began_ms: u64,
    /// The number of consecutive orders at this server that produced no certificate, including this one.
    /// Reset to 0 on success.
    pub attempts: u32,
    /// Absent if the order succeeded, is still open, or lost its placer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<OrderFailure>,
}

/// Why an order has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrderFailure {
    pub text: String,
    /// Whether the ACME server failed to get the cell's challenge response at this domain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leads_elsewhere: bool,
}

/// A domain's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Certificate {
    /// The certificate and its intermediates, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: Sealed,
    /// The directory URL of the issuing ACME server, or the secret from which the certificate was made.
    pub server: String,
    /// The start of the validity period, in milliseconds since 1970.
    pub from_ms: u64,
    pub until_ms: u64,
}

/// A step that the placer takes to manage a domain's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DomainStep {
    /// Begins an order. `after_ms` is the previous order's `began_ms`, or 0. If two orders name the same
    /// predecessor, the second is rejected.
    Order {
        owner: String,
        server: String,
        after_ms: u64,
    },
    Issued(Certificate),
    /// The order failed. The old certificate stays in use.
    Failed(OrderFailure),
    /// Deletes the record.
    Forget,
}

/// A route of a job in the ledger, or that of the cell's web page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRoute {
    pub route: Route,
    pub job: JobKey,
    /// Whether the route leads to the agent's web page. `job` is then the proxy's own job.
    pub is_page: bool,
    pub is_stopped: bool,
    /// Whether the job scales to zero, so that a request may have to wait for its start.
    pub may_sleep: bool,
    /// The port on the job's service address, or `None` if the job was rolled back to a version without that
    /// port.
    pub port: Option<u16>,
    /// The port of the job that the route names in `auth`, if it names one.
    pub checker_port: Option<Result<u16, CheckerFault>>,
    /// When the job was last changed or restarted, in milliseconds since 1970.
    pub changed_ms: u64,
}

impl JobRoute {
    /// Returns the key of the secret `name` of the route's owner.
    pub fn secret_key(&self, name: &str) -> crate::SecretKey {
        JobKey { owner: self.job.owner.clone(), name: name.into() }
    }

    /// Whether `name` is this route's domain, or lies above or below it.
    pub(crate) fn overlaps_domain(&self, name: &str) -> bool {
        is_within(name, &self.route.name) || is_within(&self.route.name, name)
    }
}

impl Ledger {
    /// Returns the routes of all jobs, including stopped ones, and that of the page. If a recovery gave a domain
    /// to two owners, the older job wins.
    pub fn routes(&self) -> Vec<JobRoute> {
        let index = self.index();
        let mut jobs: Vec<_> =
            index.with_domain.keys().filter_map(|key| Some((key, self.jobs.get(key)?))).collect();
        jobs.sort_by_key(|(_, record)| record.uid);
        let mut all = Vec::from_iter(self.page_route());
        let mut owners: BTreeMap<String, &str> = BTreeMap::new();
        for (key, record) in jobs {
            let job = record.job().ok();
            for route in Route::all_in(&record.document) {
                let first_owner = *owners.entry(route.name.clone()).or_insert(key.owner.as_str());
                if first_owner == key.owner && self.check_not_page(&route).is_ok() {
                    let port = job.as_ref().and_then(|job| record.port_of_route(job, &route));
                    let is_stopped = record.stopped;
                    let changed_ms = record.changed_ms;
                    let scaling = job.as_ref().and_then(|job| job.scaling.as_ref());
                    let may_sleep = scaling.is_some_and(|scaling| scaling.min == 0);
                    let guarded = route.auth.as_ref().zip(job.as_ref());
                    let checker_port =
                        guarded.map(|(checker, job)| self.checker_port(checker, &key.owner, job));
                    all.push(JobRoute {
                        route,
                        job: key.clone(),
                        is_page: false,
                        is_stopped,
                        may_sleep,
                        port,
                        checker_port,
                        changed_ms,
                    });
                }
            }
        }
        all
    }

    /// Whether the owner is an admin, to whom the limits for tenants' domains do not apply.
    pub fn is_admin_owner(&self, owner: &str) -> bool {
        self.role(&Principal(owner.into())) == Some(Role::Admin)
    }

    /// Checks that a non-admin takes no name below or above another owner's domain. The nearest domain at or above
    /// a name decides, so an admin can delegate a name by submitting a job with it for another owner.
    pub(crate) fn authorize_domains(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let mut cached = None;
        for &(key, document) in jobs {
            for route in Route::all_in(document) {
                let taken: &Vec<JobRoute> = cached.get_or_insert_with(|| self.routes());
                let above = taken.iter().filter(|it| is_within(&route.name, &it.route.name));
                let nearness = |it: &&JobRoute| {
                    let name = &it.route.name;
                    (*name == route.name, without_wildcard(name).len(), it.route.is_wildcard())
                };
                let rival = match above.max_by_key(nearness) {
                    // `check_domains` rejects the very name of another owner, also for admins.
                    Some(nearest) if nearest.route.name == route.name || nearest.job.owner == key.owner => {
                        None
                    }
                    Some(nearest) => Some(nearest),
                    None => taken
                        .iter()
                        .find(|it| it.job.owner != key.owner && is_within(&it.route.name, &route.name)),
                };
                if let Some(rival) = rival {
                    let message = format!(
                        "the domain {} overlaps {}, which belongs to `{}`",
                        route.name, rival.route.name, rival.job.owner
                    );
                    let hint = format!(
                        "choose another name, or ask an admin to submit the job once: covey run FILE --owner {}",
                        key.owner
                    );
                    return Err(Refusal::conflict(message, &hint).of_route(key, &route));
                }
            }
        }
        Ok(())
    }

    /// Checks that these jobs' routes stay within the limits and do not conflict with other jobs.
    pub(crate) fn check_domains(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let mut new = jobs
            .iter()
            .flat_map(|&(key, document)| Route::all_in(document).map(move |it| (key, it)))
            .peekable();
        if new.peek().is_none() {
            return Ok(());
        }
        let index = self.index();
        let mut taken = Vec::new();
        for key in index.with_domain.keys().filter(|key| jobs.iter().all(|&(own, _)| own != *key)) {
            let Some(record) = self.jobs.get(key) else { continue };
            taken.extend(Route::all_in(&record.document).map(|route| (key.clone(), route, record.stopped)));
        }
        for (key, route) in new {
            self.check_not_page(&route).map_err(|why| why.of_route(key, &route))?;
            for (other, theirs, is_stopped) in &taken {
                if theirs.name == route.name && other.owner != key.owner {
                    let message = format_args!("the domain {} belongs to `{}`", route.name, other.owner);
                    let hint =
                        format!("it is free once no job of `{}` names it, as {other} does", other.owner);
                    return Err(Refusal::conflict(message, &hint).of_route(key, &route));
                }
                if theirs.is_same(&route) && !is_stopped {
                    let hint = format!("give one of them a path, or stop that job: covey stop {other}");
                    return Err(Refusal::conflict(
                        format_args!("{route} is already routed to the job {other}"),
                        &hint,
                    )
                    .of_route(key, &route));
                }
            }
            let own = taken.iter().filter(|(other, ..)| other.owner == key.owner).count();
            if taken.len() >= MAX_CELL_ROUTES || own >= MAX_OWNER_ROUTES && !self.is_admin_owner(&key.owner) {
                let message = format_args!(
                    "there is no room for {route}: an owner who is not an admin can have at most {MAX_OWNER_ROUTES} routes, and the cell {MAX_CELL_ROUTES}"
                );
                return Err(Refusal::over_quota(message, "stopped jobs count too: covey rm JOB")
                    .of_route(key, &route));
            }
            taken.push((key.clone(), route, false));
        }
        Ok(())
    }

    pub(crate) fn step_domain(
        &mut self,
        at: &Context<'_>,
        name: &str,
        step: &DomainStep,
    ) -> Result<Answer, Refusal> {
        let domains: &mut BTreeMap<String, DomainRecord> = Arc::make_mut(&mut self.domains);
        let mut record = domains.get(name).cloned().unwrap_or_default();
        let order = &mut record.order;
        match step {
            DomainStep::Order { after_ms, .. } if *after_ms != order.began_ms => {
                let name = excerpt(name);
                return Err(Refusal::invalid(format_args!("{name} has a newer order")));
            }
            DomainStep::Order { owner, server, .. } => {
                let attempts = if order.server == *server { order.attempts.saturating_add(1) } else { 1 };
                let owner = owner.clone();
                let server = server.clone();
                *order = Order { owner, server, began_ms: at.ms, attempts, failure: None };
            }
            DomainStep::Issued(certificate) if certificate.chain.len() > MAX_CHAIN_BYTES => {
                return Err(Refusal::invalid(format_args!(
                    "the chain has more than {MAX_CHAIN_BYTES} bytes"
                )));
            }
            DomainStep::Issued(certificate) => {
                order.attempts = 0;
                order.failure = None;
                record.certificate = Some(certificate.clone());
            }
            DomainStep::Failed(OrderFailure { text, leads_elsewhere }) => {
                let text = truncate(text.clone(), MAX_FAILURE_BYTES);
                order.failure = Some(OrderFailure { text, leads_elsewhere: *leads_elsewhere });
            }
            DomainStep::Forget => {
                domains.remove(name);
                return Ok(CHANGED);
            }
        }
        domains.insert(name.into(), record);
        Ok(CHANGED)
    }
}

/// Whether `name` is `domain` or a name below it with the same registrant. The names below a public suffix such as
/// `co.uk` belong to unrelated people.
///
/// The list of suffixes differs between releases, so code that applies a ledger entry must not call this.
fn is_within(name: &str, domain: &str) -> bool {
    // A wildcard claims the same names as the domain above it.
    let name = without_wildcard(name);
    let domain = without_wildcard(domain);
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        && registered_domain(name) == registered_domain(domain)
}

/// Returns `example.co.uk` for `www.example.co.uk`. A public suffix is returned unchanged.
fn registered_domain(name: &str) -> &str {
    DEFAULT_PROVIDER.effective_tld_plus_one(name).unwrap_or(name)
}
