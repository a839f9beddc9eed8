//! The proxy: a system job with Caddy on the public nodes, and its configuration (PROTOCOL 174, 175).

use std::{cmp::Reverse, collections::BTreeSet};

use placement::{
    ids::JobKey,
    ledger::{JobRoute, ROOT},
};
use serde_json::{Value, json};

use super::Domains;

/// The name of the job.
const NAME: &str = placement::feasible::PROXY_JOB;
/// The secret of root that has the configuration.
pub const CONFIGURATION: &str = "covey-proxy.json";
/// Marks the job as covey's own. Another job of this name is left alone.
const LABEL: &str = "covey";

/// The proxy's job.
pub fn key() -> JobKey {
    JobKey { owner: ROOT.into(), name: NAME.into() }
}

/// What to do with the proxy's job.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// Submit this document.
    Submit(Value),
    /// Stop and delete it.
    Remove,
}

/// The job exists while a job has a domain. Of what an admin has set in it only the image is changed, and it is not started again
/// if he has stopped it.
pub fn change(domains: &Domains) -> Option<Change> {
    let image = domains.settings.proxy_image();
    match &domains.proxy {
        None => (!domains.routes.is_empty()).then(|| Change::Submit(job(image))),
        Some(record) if record.document["labels"][LABEL] != "proxy" => None,
        Some(_) if domains.routes.is_empty() => Some(Change::Remove),
        Some(record) if record.stopped || record.document["task"]["image"] == image => None,
        Some(record) => {
            let mut document = record.document.clone();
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
            "ports": ["health"],
            "health": { "http": "/", "port": "health", "timeout": "5s" },
            // In a user namespace it could not open the node's ports 80 and 443. It is not root, and has no other capability.
            "privileges": { "host_users": true, "capabilities": ["NET_BIND_SERVICE"] },
            "user": "65532:65532",
            "volumes": [{ "path": "/tmp", "tmpfs": "16MiB" }],
            "env": { "XDG_CONFIG_HOME": "/tmp", "XDG_DATA_HOME": "/tmp" },
        },
    })
}

/// Caddy's configuration. It depends on no task and no order, so only a change of routes or certificates reloads the proxy.
/// It has only the routes of names with a certificate.
///
/// `zone`: the DNS domain of the cell's jobs. `thumbprint`: of the ACME account's key. `key`: opens the key of a name's certificate.
///
/// # Errors
/// Those of `key`.
pub fn configuration<E>(
    domains: &Domains,
    zone: &str,
    thumbprint: &str,
    key: impl Fn(&placement::ledger::Sealed) -> Result<String, E>,
) -> Result<Value, E> {
    let is_named = |name: &&String| domains.routes.iter().any(|it| it.route.name == **name);
    let names = domains.records.keys().filter(is_named);
    let pair =
        |it: &placement::ledger::Certificate| Ok(json!({ "certificate": it.chain, "key": key(&it.key)? }));
    let certificates =
        names.filter_map(|name| domains.certificate(name)).map(pair).collect::<Result<Vec<_>, E>>()?;

    // Caddy refuses its whole configuration for one name with invalid Punycode. Such a name gets no certificate.
    let is_served = |it: &&JobRoute| !it.is_stopped && domains.certificate(&it.route.name).is_some();
    let mut routes: Vec<&JobRoute> = domains.routes.iter().filter(is_served).collect();
    routes.sort_by_key(|it| (&it.route.name, Reverse(&it.route.path)));
    let answer = |status: u16, body: &str| json!([{ "handler": "static_response", "status_code": status, "body": body }]);
    let unknown = answer(404, "no job has this domain and path, or the domain has no certificate yet\n");
    let unknown = json!({ "handle": unknown });
    let https: Vec<Value> = routes.iter().map(|it| route(it, zone)).chain([unknown.clone()]).collect();
    // The answer to a challenge follows from its token and the account (RFC 8555, 8.1), so every proxy has it before it is asked.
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
        // Not on a port, which every task on the node's network would reach.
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
            // By name, since the range of service addresses can differ between nodes. `tcp4` saves the query for IPv6.
            "upstreams": [{ "dial": format!("tcp4/{}.{}.{zone}.:{port}", job.name, job.owner) }],
            // A kept connection would stay with a task that stops, and could be closed just as a request is sent.
            "transport": { "protocol": "http", "keep_alive": { "enabled": false }, "dial_timeout": "1s" },
            // Any request that got no connection is repeated, and a GET that got no response.
            "load_balancing": { "retries": 10, "try_duration": "15s", "try_interval": "250ms" },
            // WebSockets outlive a reload by so long.
            "stream_close_delay": "720h",
        }),
    };
    json!({ "match": [matcher], "handle": [handler] })
}
