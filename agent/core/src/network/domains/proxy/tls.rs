//! The proxy's certificates, and which routes are served on which port.

use std::collections::BTreeSet;

use ledger::{JobRoute, Sealed};
use model::job::domain::{Tls, without_wildcard};
use serde_json::{Value, json};

use super::{Inputs, answer, routes, supplied};
use crate::network::domains::sources;

/// The parts of the configuration that depend on certificates.
pub(super) struct Served {
    /// Caddy's `tls` app.
    pub(super) app: Value,
    pub(super) connection_policies: Value,
    /// Caddy's routes for port 443.
    pub(super) https: Vec<Value>,
    /// Caddy's routes for port 80.
    pub(super) http: Vec<Value>,
    /// The routes from which Caddy fetches the certificates that owners supply.
    pub(super) certificate_routes: Option<Vec<Value>>,
}

pub(super) fn served<E>(
    inputs: &Inputs<'_>,
    open: &impl Fn(&Sealed) -> Result<String, E>,
) -> Result<Served, E> {
    let domains = inputs.domains;
    let names = domains.deciding_routes();
    let mut certificates = Vec::new();
    for route in names.values() {
        if let Some(it) = sources::served(domains, route).filter(|it| !sources::is_supplied(it)) {
            certificates.push(json!({ "certificate": it.chain, "key": open(&it.key)? }));
        }
    }
    // All routes of a name share a port. Otherwise a protected path would fall to a shorter route on the other port.
    let mut secure: Vec<&JobRoute> = Vec::new();
    let mut plain: Vec<&JobRoute> = Vec::new();
    for route in &domains.routes {
        let deciding = names.get(route.route.name.as_str()).copied().unwrap_or(route);
        if deciding.route.tls == Some(Tls::Off) {
            plain.push(route);
        } else if sources::served(domains, deciding).is_some() {
            secure.push(route);
        }
    }
    let mut http = vec![challenge(inputs.thumbprint), redirect_to_https(inputs, &secure)];
    http.extend(table(inputs, &plain));
    let mut served = Served {
        app: json!({ "certificates": { "load_pem": certificates }, "disable_ocsp_stapling": true }),
        connection_policies: json!([{}]),
        https: table(inputs, &secure),
        http,
        certificate_routes: None,
    };
    supplied::configure(&mut served, inputs, &names, open)?;
    Ok(served)
}

/// Builds the routes of one port, with the wildcards in a table of their own.
fn table(inputs: &Inputs<'_>, served: &[&JobRoute]) -> Vec<Value> {
    let (wildcards, exact): (Vec<&JobRoute>, Vec<&JobRoute>) =
        served.iter().copied().partition(|it| it.route.is_wildcard());
    let mut table = routes::table(inputs, &exact);
    if let Some(matcher) = wildcard_matcher(inputs, &wildcards) {
        let handler = json!({ "handler": "subroute", "routes": routes::table(inputs, &wildcards) });
        table.insert(0, json!({ "match": [matcher], "handle": [handler] }));
    }
    table
}

/// Matches the wildcards among `served`, except for the names that have routes of their own. Such a name may belong to
/// another owner, so it is excluded even while its job is stopped or it has no certificate.
fn wildcard_matcher(inputs: &Inputs<'_>, served: &[&JobRoute]) -> Option<Value> {
    let wildcards: BTreeSet<&str> =
        served.iter().filter(|it| it.route.is_wildcard()).map(|it| it.route.name.as_str()).collect();
    if wildcards.is_empty() {
        return None;
    }
    let parents: BTreeSet<&str> = wildcards.iter().copied().map(without_wildcard).collect();
    let is_covered = |name: &&str| {
        name.split_once('.').is_some_and(|(label, parent)| label != "*" && parents.contains(parent))
    };
    let taken: BTreeSet<&str> =
        inputs.domains.routes.iter().map(|it| it.route.name.as_str()).filter(is_covered).collect();
    Some(json!({ "host": wildcards, "not": [{ "host": taken }] }))
}

/// The challenge response is derived from the token and the account key (RFC 8555, 8.1), so every proxy can serve it
/// statelessly.
fn challenge(thumbprint: &str) -> Value {
    json!({
        "match": [{ "path_regexp": { "name": "token", "pattern": r"^/\.well-known/acme-challenge/([\w-]+)$" } }],
        "handle": [answer(200, &format!("{{http.regexp.token.1}}.{thumbprint}"))],
    })
}

fn redirect_to_https(inputs: &Inputs<'_>, routes: &[&JobRoute]) -> Value {
    let running: Vec<&JobRoute> = routes.iter().copied().filter(|it| !it.is_stopped).collect();
    let names: BTreeSet<&String> =
        running.iter().filter(|it| !it.route.is_wildcard()).map(|it| &it.route.name).collect();
    let mut matchers = vec![json!({ "host": names })];
    matchers.extend(wildcard_matcher(inputs, &running));
    json!({
        "match": matchers,
        "handle": [{
            "handler": "static_response",
            "status_code": 308,
            "headers": { "Location": ["https://{http.request.host}{http.request.uri}"] },
        }],
    })
}
