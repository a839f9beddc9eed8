//! The proxy: a system job with Caddy on the public nodes, and its configuration (PROTOCOL 174, 175).

use std::{cmp::Reverse, collections::BTreeSet};

use ledger::{JobRoute, ROOT};
use model::ids::JobKey;
use serde_json::{Value, json};

use super::Domains;

/// The name of the job.
const NAME: &str = model::job::eligibility::PROXY_JOB;
/// The name of the root-owned secret that holds the proxy's configuration.
pub const CONFIGURATION: &str = "covey-proxy.json";
/// Marks the job as covey's own. Another job of this name is left alone.
const LABEL: &str = "covey";

/// Returns the key of the proxy job.
pub fn key() -> JobKey {
    JobKey { owner: ROOT.into(), name: NAME.into() }
}

/// What to do with the proxy's job.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// Submit this document.
    Submit(Value),
    /// Stop and delete the job.
    Remove,
}

/// Returns the change that the proxy job needs, if any. The job exists as long as any job has a domain.
///
/// An admin's edits are preserved except for the image, and a job that they stopped is not restarted.
pub fn change(domains: &Domains) -> Option<Change> {
    let image = domains.settings.proxy_image();
    match &domains.proxy {
        None => (!domains.routes.is_empty()).then(|| Change::Submit(job(image))),
        Some(record) if record.document["labels"][LABEL] != "proxy" => None,
        Some(_) if domains.routes.is_empty() => Some(Change::Remove),
        Some(record) if record.stopped || record.document["task"]["image"] == image => None,
        Some(record) => {
            let mut document = record.document.value();
            *document.pointer_mut("/task/image")? = image.into();
            Some(Change::Submit(document))
        }
    }
}

fn job(image: &str) -> Value {
    let path = format!("/run/secrets/{CONFIGURATION}");
    json!({
        "name": NAME,
        "kind": "system",
        "band": "production",
        "labels": { LABEL: "proxy" },
        "require": ["public=true"],
        "tolerate": ["*"],
        "task": {
            "image": image,
            "command": ["caddy", "run", "--config", path],
            "secrets": [{ "name": CONFIGURATION, "command": ["caddy", "reload", "--config", path] }],
            "cpu": "500m",
            "memory": "256MiB",
            "network": "host",
            "ports": ["health"],
            "health": { "http": "/", "port": "health", "timeout": "5s" },
            // In a user namespace, the proxy could not bind the node's ports 80 and 443. It runs as non-root,
            // with no other capability.
            "privileges": { "host_users": true, "capabilities": ["NET_BIND_SERVICE"] },
            "user": "65532:65532",
            "volumes": [{ "path": "/tmp", "tmpfs": "16MiB" }],
            "env": { "XDG_CONFIG_HOME": "/tmp", "XDG_DATA_HOME": "/tmp" },
        },
    })
}

/// Builds Caddy's configuration, with routes only for names that have a certificate. It does not depend on
/// tasks or orders, so the proxy reloads only when routes or certificates change.
///
/// `zone` is the DNS domain of the cell's jobs, and `thumbprint` is the thumbprint of the ACME account key.
/// `key` decrypts the private key of a certificate.
///
/// # Errors
/// Returns any error from `key`.
pub fn configuration<E>(
    domains: &Domains,
    zone: &str,
    thumbprint: &str,
    key: impl Fn(&ledger::Sealed) -> Result<String, E>,
) -> Result<Value, E> {
    let is_named = |name: &&String| domains.routes.iter().any(|it| it.route.name == **name);
    let names = domains.records.keys().filter(is_named);
    let pair = |it: &ledger::Certificate| Ok(json!({ "certificate": it.chain, "key": key(&it.key)? }));
    let certificates =
        names.filter_map(|name| domains.certificate(name)).map(pair).collect::<Result<Vec<_>, E>>()?;

    // A single name with invalid Punycode would make Caddy reject the whole configuration. Such a name never
    // gets a certificate.
    let is_served = |it: &&JobRoute| !it.is_stopped && domains.certificate(&it.route.name).is_some();
    let mut routes: Vec<&JobRoute> = domains.routes.iter().filter(is_served).collect();
    routes.sort_by_key(|it| (&it.route.name, Reverse(&it.route.path)));
    let answer = |status: u16, body: &str| json!([{ "handler": "static_response", "status_code": status, "body": body }]);
    let unknown = answer(404, "no job has this domain and path, or the domain has no certificate yet\n");
    let unknown = json!({ "handle": unknown });
    let https: Vec<Value> = routes.iter().map(|it| route(it, zone)).chain([unknown.clone()]).collect();
    // The challenge response is derived from the token and the account key (RFC 8555, 8.1), so every proxy
    // can serve it statelessly.
    let challenge = json!({
        "match": [{ "path_regexp": { "name": "token", "pattern": r"^/\.well-known/acme-challenge/([\w-]+)$" } }],
        "handle": answer(200, &format!("{{http.regexp.token.1}}.{thumbprint}")),
    });
    let redirect = json!({
        "match": [{ "host": routes.iter().map(|it| &it.route.name).collect::<BTreeSet<_>>() }],
        "handle": [{
            "handler": "static_response",
            "status_code": 308,
            "headers": { "Location": ["https://{http.request.host}{http.request.uri}"] },
        }],
    });
    let server = |listen: &str, routes: Value| {
        json!({
            "listen": [listen],
            "routes": routes,
            "protocols": ["h1", "h2"],
            "read_header_timeout": "1m",
            "automatic_https": { "disable": true },
        })
    };
    let mut servers = json!({
        "https": server(":443", https.into()),
        "http": server(":80", json!([challenge, redirect, unknown])),
        "health": server(":{env.PORT_health}", json!([{ "handle": answer(200, "") }])),
    });
    servers["https"]["tls_connection_policies"] = json!([{}]);
    Ok(json!({
        // Use a Unix socket, because every task on the node's network could reach a TCP port.
        "admin": { "listen": "unix//tmp/admin.sock", "config": { "persist": false } },
        "apps": {
            "http": { "servers": servers },
            "tls": { "certificates": { "load_pem": certificates }, "disable_ocsp_stapling": true },
        },
    }))
}

fn route(JobRoute { route, job, port, .. }: &JobRoute, zone: &str) -> Value {
    let mut matcher = json!({ "host": [route.name] });
    if !route.path.is_empty() {
        matcher["path"] = json!([route.path, format!("{}/*", route.path)]);
    }
    let handler = match port {
        None => json!({ "handler": "static_response", "status_code": 502 }),
        Some(port) => json!({
            "handler": "reverse_proxy",
            // Dial by name, because the service address range can differ between nodes. `tcp4` avoids the
            // IPv6 lookup.
            "upstreams": [{ "dial": format!("tcp4/{}.{}.{zone}.:{port}", job.name, job.owner) }],
            // A keep-alive connection would stay pinned to a stopping task, and could close just as a request
            // is sent.
            "transport": { "protocol": "http", "keep_alive": { "enabled": false }, "dial_timeout": "1s" },
            // Retry any request that failed to connect, and any GET that got no response.
            "load_balancing": { "retries": 10, "try_duration": "15s", "try_interval": "250ms" },
            // How long WebSocket connections survive a reload.
            "stream_close_delay": "720h",
        }),
    };
    json!({ "match": [matcher], "handle": [handler] })
}
