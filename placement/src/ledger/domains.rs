//! Domains: who has which name, and the orders and certificates of the names (PROTOCOL 170 to 174).
//!
//! The jobs alone say who has a name. Certificates are the cell's: no owner sees their keys.

use alloc::{
    collections::BTreeMap,
    format,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Answer, Ledger, ROOT, Refusal, Rejection, Sealed,
    apply::{CHANGED, Context},
    refusal::excerpt,
    truncate,
};
use crate::{ids::JobKey, job::domain::Route};

/// Routes of all jobs together. The proxy's configuration, with all certificates, is one secret of at most 1 MiB.
pub const MAX_CELL_ROUTES: usize = 100;
/// Routes of an owner other than root.
const MAX_OWNER_ROUTES: usize = 50;
/// A certificate and its intermediates, as PEM. Those of Let's Encrypt have 3 to 5 KiB.
pub const MAX_CHAIN_BYTES: usize = 8 << 10;
const MAX_FAILURE_BYTES: usize = 400;

const DEFAULT_ACME: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The digest is that of the official image's index. docs/domains.md says where it comes from, and what another image must have.
const DEFAULT_PROXY_IMAGE: &str =
    "caddy:2.11.4-alpine@sha256:5f5c8640aae01df9654968d946d8f1a56c497f1dd5c5cda4cf95ab7c14d58648";

/// The cell's settings for domains. None: the default. In a command: no change, and an empty text restores the default.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DomainSettings {
    /// The URL of the ACME server's directory.
    pub acme: Option<String>,
    /// The authorities that the ACME server's own certificate is checked with, as PEM. None: those of the node.
    pub acme_ca: Option<String>,
    /// An image with Caddy 2.7 or newer.
    pub proxy_image: Option<String>,
}

impl DomainSettings {
    /// The ACME server that counts.
    pub fn acme(&self) -> &str {
        self.acme.as_deref().unwrap_or(DEFAULT_ACME)
    }

    /// The image of a new proxy.
    pub fn proxy_image(&self) -> &str {
        self.proxy_image.as_deref().unwrap_or(DEFAULT_PROXY_IMAGE)
    }

    pub(super) fn change(&mut self, new: &DomainSettings) -> Result<(), Rejection> {
        let is_word = |text: &str| text.bytes().all(|b| b.is_ascii_graphic());
        let set = |old: &mut Option<String>,
                   new: &Option<String>,
                   fits: &dyn Fn(&str) -> bool,
                   reason: DomainReason| {
            match new.as_deref() {
                None => {}
                Some("") => *old = None,
                Some(text) if fits(text) => *old = new.clone(),
                Some(_) => return Err(Rejection::from(reason)),
            }
            Ok(())
        };
        let is_url = |text: &str| text.starts_with("https://") && is_word(text);
        set(&mut self.acme, &new.acme, &is_url, DomainReason::BadAcmeUrl)?;
        let is_pem =
            |text: &str| text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY");
        set(&mut self.acme_ca, &new.acme_ca, &is_pem, DomainReason::BadAcmeAuthority)?;
        set(&mut self.proxy_image, &new.proxy_image, &is_word, DomainReason::BadProxyImage)
    }
}

/// What the ledger has of a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DomainRecord {
    /// The last one.
    pub order: Order,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Certificate>,
}

/// An order of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    /// Who had the name.
    pub owner: String,
    /// The directory of the ACME server.
    pub server: String,
    /// Milliseconds since 1970.
    pub began_ms: u64,
    /// Orders in a row at this server without a certificate, this one included. 0: it has succeeded.
    pub attempts: u32,
    /// None: it has succeeded, is open, or its placer was lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<OrderFailure>,
}

/// Why an order has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub text: String,
    /// The ACME server did not get the cell's answer to its challenge at that name.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub leads_elsewhere: bool,
}

/// The certificate of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// With its intermediates, as PEM.
    pub chain: String,
    /// Its private key, as PEM.
    pub key: Sealed,
    /// The directory of the ACME server that has issued it.
    pub server: String,
    /// When it is valid, in milliseconds since 1970.
    pub from_ms: u64,
    pub until_ms: u64,
}

/// What the placer does about a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DomainStep {
    /// Begins an order. `after_ms` is `began_ms` of the last one, or 0: of two orders that follow the same one, the second is refused.
    Order {
        owner: String,
        server: String,
        after_ms: u64,
    },
    Issued(Certificate),
    /// The old certificate stays.
    Failed(OrderFailure),
    /// Deletes the record.
    Forget,
}

/// A route of a job in the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRoute {
    pub route: Route,
    pub job: JobKey,
    pub is_stopped: bool,
    /// The port of the job's service address. None: the job went back to a version without it.
    pub port: Option<u16>,
    /// When the job was last changed or restarted, in milliseconds since 1970.
    pub changed_ms: u64,
}

/// Read directly from the document, like its count.
fn routes_in(document: &Value) -> impl Iterator<Item = Route> {
    let items =
        document["domain"].as_array().map_or(core::slice::from_ref(&document["domain"]), Vec::as_slice);
    items.iter().filter_map(|item| Route::parse(item.as_str()?).ok())
}

/// Whether the job has a domain. `domain = []` is none.
pub(super) fn has_routes(document: &Value) -> bool {
    routes_in(document).next().is_some()
}

impl Ledger {
    /// The routes of all jobs, also of stopped ones. If a recovery has given a name to two owners, the older job has it.
    pub fn routes(&self) -> Vec<JobRoute> {
        let index = self.index();
        let mut jobs: Vec<_> =
            index.with_domain.keys().filter_map(|key| Some((key, self.jobs.get(key)?))).collect();
        jobs.sort_by_key(|(_, record)| record.uid);
        let mut all: Vec<JobRoute> = Vec::new();
        for (key, record) in jobs {
            let job = record.job().ok();
            for route in routes_in(&record.document) {
                if all.iter().all(|other| other.route.name != route.name || other.job.owner == key.owner) {
                    let port = job.as_ref().and_then(|job| record.port_of_route(job, &route));
                    let is_stopped = record.stopped;
                    let changed_ms = record.changed_ms;
                    all.push(JobRoute { route, job: key.clone(), is_stopped, port, changed_ms });
                }
            }
        }
        all
    }

    /// Checks that these jobs may have their routes, beside those of all other jobs.
    pub(super) fn check_domains(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Rejection> {
        let mut new =
            jobs.iter().flat_map(|&(key, document)| routes_in(document).map(move |it| (key, it))).peekable();
        if new.peek().is_none() {
            return Ok(());
        }
        let index = self.index();
        let mut taken = Vec::new();
        for key in index.with_domain.keys().filter(|key| jobs.iter().all(|&(own, _)| own != *key)) {
            let Some(record) = self.jobs.get(key) else { continue };
            taken.extend(routes_in(&record.document).map(|route| (key.clone(), route, record.stopped)));
        }
        for (key, route) in new {
            for (other, theirs, is_stopped) in &taken {
                if theirs.name == route.name && other.owner != key.owner {
                    return Err(
                        DomainReason::OtherOwner { name: route.name.clone(), other: other.clone() }.into()
                    );
                }
                if theirs.is_same(&route) && !is_stopped {
                    return Err(
                        DomainReason::RouteTaken { route: route.to_string(), other: other.clone() }.into()
                    );
                }
            }
            let own = taken.iter().filter(|(other, ..)| other.owner == key.owner).count();
            if taken.len() >= MAX_CELL_ROUTES || own >= MAX_OWNER_ROUTES && key.owner != ROOT {
                return Err(DomainReason::TooManyRoutes { route: route.to_string() }.into());
            }
            taken.push((key.clone(), route, false));
        }
        Ok(())
    }

    pub(super) fn step_domain(
        &mut self,
        at: &Context<'_>,
        name: &str,
        step: &DomainStep,
    ) -> Result<Answer, Rejection> {
        let domains: &mut BTreeMap<String, DomainRecord> = Arc::make_mut(&mut self.domains);
        let mut record = domains.get(name).cloned().unwrap_or_default();
        let order = &mut record.order;
        match step {
            DomainStep::Order { after_ms, .. } if *after_ms != order.began_ms => {
                return Err(DomainReason::NewerOrder { name: excerpt(name) }.into());
            }
            DomainStep::Order { owner, server, .. } => {
                let attempts = if order.server == *server { order.attempts.saturating_add(1) } else { 1 };
                let owner = owner.clone();
                let server = server.clone();
                *order = Order { owner, server, began_ms: at.ms, attempts, failure: None };
            }
            DomainStep::Issued(certificate) if certificate.chain.len() > MAX_CHAIN_BYTES => {
                return Err(DomainReason::ChainTooLong.into());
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

/// Why the ledger rejects a domain, a certificate or their settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DomainReason {
    BadAcmeUrl,
    BadAcmeAuthority,
    BadProxyImage,
    OtherOwner { name: String, other: JobKey },
    RouteTaken { route: String, other: JobKey },
    TooManyRoutes { route: String },
    NewerOrder { name: String },
    ChainTooLong,
}

impl DomainReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::BadAcmeUrl => Refusal::invalid("acme must be the URL of a directory: https://HOST/PATH"),
            Self::BadAcmeAuthority => Refusal::invalid("acme-ca must have certificates as PEM, and no key"),
            Self::BadProxyImage => Refusal::invalid("proxy-image must be the name of an image"),
            Self::OtherOwner { name, other } => {
                let message = format_args!("the domain {} belongs to `{}`", name, other.owner);
                let hint = format!("it is free once no job of `{}` names it, as {other} does", other.owner);
                Refusal::conflict(message, &hint)
            }
            Self::RouteTaken { route, other } => {
                let hint = format!("give one of them a path, or stop that job: covey stop {other}");
                Refusal::conflict(format_args!("{route} leads to the job {other}"), &hint)
            }
            Self::TooManyRoutes { route } => {
                let message = format_args!(
                    "there is no room for {route}: an owner has at most {MAX_OWNER_ROUTES} routes, and the cell {MAX_CELL_ROUTES}"
                );
                Refusal::over_quota(message, "stopped jobs count too: covey rm JOB")
            }
            Self::NewerOrder { name } => Refusal::invalid(format_args!("{name} has a newer order")),
            Self::ChainTooLong => {
                Refusal::invalid(format_args!("the chain has more than {MAX_CHAIN_BYTES} bytes"))
            }
        }
    }
}
