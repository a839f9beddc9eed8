//! The rights to claim domains and published ports (PROTOCOL granted-claims).
//!
//! Only a new claim needs a right. An admin can therefore hand out a domain or a port by submitting its job once.

use std::{collections::BTreeSet, ops::RangeInclusive};

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::{
        document::StoredJob,
        domain::{Route, without_wildcard},
        stack::Published,
    },
};
use serde_json::Value;

use super::api_tokens::names_api_token;
use crate::{JobRecord, Ledger, Role, level::LEVEL_2_1, wording::shell_words};

/// Prefix of the right to serve a domain and all names below it.
const DOMAIN: &str = "domain:";
const ALL_DOMAINS: &str = "*";
const MAX_DOMAIN_BYTES: usize = 253;
/// Prefix of the right to publish a port or a range of ports, for both TCP and UDP.
const PORTS: &str = "ports:";
/// The right to publish the ports in [`LOW_RANGE`].
const LOW_PORTS: &str = "host.low_ports";
const LOW_RANGE: RangeInclusive<u16> = 1..=1023;

/// What a right allows its holder to claim.
pub(super) enum Claim<'a> {
    Domain(&'a str),
    Ports(RangeInclusive<u16>),
}

impl<'a> Claim<'a> {
    /// Returns `None` unless `right` is a valid right to domains or ports.
    pub(super) fn parse(right: &'a str) -> Option<Claim<'a>> {
        if right == LOW_PORTS {
            return Some(Claim::Ports(LOW_RANGE));
        }
        if let Some(suffix) = right.strip_prefix(DOMAIN) {
            return (suffix == ALL_DOMAINS || is_suffix(suffix)).then_some(Claim::Domain(suffix));
        }
        let range = right.strip_prefix(PORTS)?;
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let ports = parse_port(first)?..=parse_port(last)?;
        (!ports.is_empty()).then_some(Claim::Ports(ports))
    }

    pub(super) fn includes(&self, other: &Claim<'_>) -> bool {
        match (self, other) {
            (Claim::Domain(suffix), Claim::Domain(name)) => {
                *suffix == ALL_DOMAINS
                    || name.strip_suffix(*suffix).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
            }
            (Claim::Ports(own), Claim::Ports(ports)) => {
                own.contains(ports.start()) && own.contains(ports.end())
            }
            _ => false,
        }
    }
}

/// Whether one of `rights` is a right to domains or ports that covey 2.0 does not know.
pub(crate) fn has_new_claim(rights: &BTreeSet<String>) -> bool {
    rights.iter().any(|right| right != LOW_PORTS && Claim::parse(right).is_some())
}

fn is_suffix(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.len() <= MAX_DOMAIN_BYTES
        && text.split('.').all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

/// Accepts only the normal form, because a right is revoked by its text.
fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port: &u16| *port > 0 && port.to_string() == text)
}

/// The domains and the fixed ports that some jobs name.
#[derive(Default)]
struct Named {
    domains: BTreeSet<String>,
    /// By [`Published::key`].
    ports: BTreeSet<(u16, bool)>,
}

impl Named {
    fn add(&mut self, document: &Value) {
        self.domains.extend(Route::all_in(document).map(|route| route.name));
        let published = StoredJob::new(document).published();
        self.ports.extend(published.iter().filter(|port| !port.wants_free_port()).map(Published::key));
    }
}

impl Ledger {
    /// Checks that a non-admin has the right to each domain and port that these jobs add.
    pub(super) fn authorize_claims(
        &self,
        principal: &Principal,
        jobs: &[(&JobKey, &Value)],
    ) -> Result<(), Refusal> {
        let mut first = None;
        let mut all = BTreeSet::new();
        for &(key, document) in jobs {
            let missing = self.missing_claims(principal, &key.owner, document);
            if first.is_none() && !missing.is_empty() {
                first =
                    Some(self.lacks(principal, &format!("the job {}", key.name), &missing).of_job(&key.name));
            }
            all.extend(missing);
        }
        match first {
            None => Ok(()),
            Some(refusal) if principal.is_task() => {
                Err(refusal.with_hint(&self.task_hint(principal, &Vec::from_iter(all))))
            }
            Some(refusal) => Err(refusal.with_hint(&self.grant_hint(principal, all))),
        }
    }

    /// Returns the rights that the principal lacks for the domains and ports of a job's document.
    fn missing_claims(&self, principal: &Principal, owner: &str, document: &Value) -> Vec<String> {
        let mut wanted = Named::default();
        wanted.add(document);
        if wanted.domains.is_empty() && wanted.ports.is_empty() {
            return Vec::new();
        }
        let held = self.held_claims(principal, owner);
        let mut ports: BTreeSet<u16> = wanted.ports.difference(&held.ports).map(|(port, _)| *port).collect();
        ports.retain(|port| !self.has_right(principal, &format!("{PORTS}{port}")));
        // An older cell cannot grant the other rights.
        if self.level < LEVEL_2_1 {
            let has_low_port = ports.iter().any(|port| LOW_RANGE.contains(port));
            return Vec::from_iter(has_low_port.then(|| LOW_PORTS.to_string()));
        }
        let domains = wanted.domains.difference(&held.domains);
        let mut domains: BTreeSet<String> =
            domains.map(|name| format!("{DOMAIN}{}", without_wildcard(name))).collect();
        domains.retain(|right| !self.has_right(principal, right));
        domains.into_iter().chain(rights_to_ports(ports)).collect()
    }

    /// Returns what the owner's jobs have now, also if they are stopped. A token for a stack has only that stack's.
    fn held_claims(&self, principal: &Principal, owner: &str) -> Named {
        let stack = self.stack_limit(principal);
        let mut held = Named::default();
        for (_, record) in self.jobs_of(owner) {
            if record.run.is_none() && (stack.is_none() || record.stored().stack() == stack) {
                held.add(&record.document);
            }
        }
        held
    }

    /// Returns a hint with the command that gives a user or a token the `missing` rights.
    fn grant_hint(&self, principal: &Principal, mut missing: BTreeSet<String>) -> String {
        let Some(token) = self.api_token(principal) else {
            let rights = shell_words(&missing, " ");
            return format!("an admin can grant it: covey user grant {} {rights}", principal.0);
        };
        missing.extend(token.rights.iter().cloned());
        let stack = token.stack.as_ref().map(|stack| format!(" --stack {stack}")).unwrap_or_default();
        let rights = shell_words(&missing, " --grant ");
        format!(
            "deploy the job once with your own login, or replace the token: \
             covey cell token --role api --name {} --owner {}{stack} --grant {rights}",
            token.name, token.owner
        )
    }

    /// Whether `by` submits a job for an admin without being one. Nodes treat such a job's claims like a tenant's.
    pub(crate) fn is_delegate(&self, by: &Principal, owner: &str) -> bool {
        let is_user = names_api_token(by) || by.is_task() || self.role(by) == Some(Role::User);
        self.level >= LEVEL_2_1 && is_user && self.is_admin_owner(owner)
    }
}

impl JobRecord {
    /// Whether nodes treat the job's ports and domains like a tenant's, even if its owner is an admin.
    pub fn has_delegated_claims(&self) -> bool {
        // covey 2.0 has recorded only who submitted each version.
        let mut submitters = self.versions.iter().filter_map(|version| version.by.as_ref());
        self.is_delegated || submitters.any(names_api_token)
    }
}

/// Returns one right for each run of consecutive ports.
fn rights_to_ports(ports: BTreeSet<u16>) -> Vec<String> {
    let ports = Vec::from_iter(ports);
    let runs = ports.chunk_by(|port, next| next - port == 1);
    runs.filter_map(|run| match run {
        [] => None,
        [port] => Some(format!("{PORTS}{port}")),
        [first, .., last] => Some(format!("{PORTS}{first}-{last}")),
    })
    .collect()
}
