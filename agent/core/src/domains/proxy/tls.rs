//! The proxy's certificates, and which routes are served on which port.

use std::collections::BTreeSet;

use ledger::{Certificate, JobRoute, Sealed};
use serde_json::{Value, json};

use super::{Inputs, answer, routes};

/// The parts of the configuration that depend on certificates.
pub(super) struct Served {
    /// Caddy's `tls` app.
    pub(super) app: Value,
    pub(super) connection_policies: Value,
    /// Caddy's routes for port 443.
    pub(super) https: Vec<Value>,
    /// Caddy's routes for port 80.
    pub(super) http: Vec<Value>,
}

pub(super) fn served<E>(
    inputs: &Inputs<'_>,
    open: &impl Fn(&Sealed) -> Result<String, E>,
) -> Result<Served, E> {
    let domains = inputs.domains;
    let is_named = |name: &&String| domains.routes.iter().any(|it| it.route.name == **name);
    let names = domains.records.keys().filter(is_named);
    let pair = |it: &Certificate| Ok(json!({ "certificate": it.chain, "key": open(&it.key)? }));
    let certificates =
        names.filter_map(|name| domains.certificate(name)).map(pair).collect::<Result<Vec<_>, E>>()?;

    // A single name with invalid Punycode would make Caddy reject the whole configuration. Such a name never
    // gets a certificate.
    let secure: Vec<&JobRoute> =
        domains.routes.iter().filter(|it| domains.certificate(&it.route.name).is_some()).collect();
    let mut http = vec![challenge(inputs.thumbprint), redirect_to_https(&secure)];
    http.extend(routes::table(inputs, &[]));
    Ok(Served {
        app: json!({ "certificates": { "load_pem": certificates }, "disable_ocsp_stapling": true }),
        connection_policies: json!([{}]),
        https: routes::table(inputs, &secure),
        http,
    })
}

/// The challenge response is derived from the token and the account key (RFC 8555, 8.1), so every proxy can serve it
/// statelessly.
fn challenge(thumbprint: &str) -> Value {
    json!({
        "match": [{ "path_regexp": { "name": "token", "pattern": r"^/\.well-known/acme-challenge/([\w-]+)$" } }],
        "handle": [answer(200, &format!("{{http.regexp.token.1}}.{thumbprint}"))],
    })
}

fn redirect_to_https(routes: &[&JobRoute]) -> Value {
    let names: BTreeSet<&String> =
        routes.iter().filter(|it| !it.is_stopped).map(|it| &it.route.name).collect();
    json!({
        "match": [{ "host": names }],
        "handle": [{
            "handler": "static_response",
            "status_code": 308,
            "headers": { "Location": ["https://{http.request.host}{http.request.uri}"] },
        }],
    })
}
