//! Serves the certificates that owners supply.
//!
//! Caddy must not load them with its configuration: it would reject the whole configuration for one key that it cannot
//! parse, and it would use a certificate for every name that it lists. Instead, Caddy fetches the certificate for each
//! handshake from one of its own servers, on loopback and with a password.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ledger::{Certificate, JobRoute, Sealed};
use serde_json::{Value, json};

use super::{CERTIFICATE_PORT, Inputs, answer, tls::Served};
use crate::network::domains::sources::{self, PROXY_PASSWORD};

/// The names that use one secret.
struct Group<'a> {
    certificate: &'a Certificate,
    names: Vec<&'a str>,
}

/// Adds the supplied certificates to `served`, if there are any. `names` has one route for each name.
pub(super) fn configure<E>(
    served: &mut Served,
    inputs: &Inputs<'_>,
    names: &BTreeMap<&str, &JobRoute>,
    open: &impl Fn(&Sealed) -> Result<String, E>,
) -> Result<(), E> {
    let Some(password) = inputs.secrets.get(&sources::root_secret(PROXY_PASSWORD)) else { return Ok(()) };
    let authorization = format!("Basic {}", BASE64_STANDARD.encode(format!("covey:{password}")));
    let mut policies = Vec::new();
    let mut routes = Vec::new();
    // Exact names come first, because they can belong to another owner than the wildcard above them.
    for wildcards in [false, true] {
        let mut groups: BTreeMap<&str, Group<'_>> = BTreeMap::new();
        let mut loaded = Vec::new();
        let mut without = Vec::new();
        for (&name, &route) in names.iter().filter(|(_, it)| it.route.is_wildcard() == wildcards) {
            match sources::served(inputs.domains, route) {
                Some(certificate) if sources::is_supplied(certificate) => {
                    let empty = Group { certificate, names: Vec::new() };
                    groups.entry(certificate.server.as_str()).or_insert(empty).names.push(name);
                }
                Some(_) => loaded.push(name),
                None => without.push(name),
            }
        }
        let fetched: Vec<&str> = groups.values().flat_map(|group| group.names.iter().copied()).collect();
        policies.extend([
            json!({ "match": { "sni": loaded } }),
            // No loaded certificate has this tag, so not even a loaded wildcard is chosen.
            json!({ "match": { "sni": fetched }, "certificate_selection": { "any_tag": ["none"] } }),
            json!({ "match": { "sni": without }, "drop": true }),
        ]);
        for group in groups.values() {
            routes.push(response(group, &open(&group.certificate.key)?, &authorization));
        }
    }
    if routes.is_empty() {
        return Ok(());
    }
    routes.push(json!({ "handle": [answer(404, "")] }));
    let getter =
        json!({ "via": "http", "url": format!("http://covey:{password}@127.0.0.1:{CERTIFICATE_PORT}/") });
    served.app["automation"] = json!({ "policies": [{ "get_certificate": [getter] }] });
    served.connection_policies = policies.into();
    served.certificate_routes = Some(routes);
    Ok(())
}

/// The placer has encoded the chain and the key anew, so they contain no placeholders.
fn response(group: &Group<'_>, key: &str, authorization: &str) -> Value {
    let names = group.names.join("|").replace('.', r"\.").replace('*', "[^.]+");
    json!({
        "match": [{
            "header": { "Authorization": [authorization] },
            "vars_regexp": { "{http.request.uri.query.server_name}": { "pattern": format!("(?i)^(?:{names})$") } },
        }],
        "handle": [answer(200, &format!("{}{key}", group.certificate.chain))],
    })
}
