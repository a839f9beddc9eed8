//! How the proxy passes a request on to a task (PROTOCOL stable-proxy).
//!
//! The proxy learns the ready tasks from SRV records of the node's DNS responder. It dials a task by a name such as
//! `10-61-2-7-8080.v3.web.ann.ZONE.`, which has the task's address, port and version.

use std::time::Duration;

use ledger::JobRoute;
use model::job::domain::Protocol;
use serde_json::{Value, json};

use super::{Inputs, PUBLIC_SERVERS, answer};

/// The routes that many domains share. Separate handlers for each domain would take too much memory.
struct SharedRoutes {
    http: &'static str,
    http2: &'static str,
    /// The part of `http` that opens a new connection for a request.
    dial_http: &'static str,
    /// How long the proxy keeps dialling for one request.
    try_duration: &'static str,
    keeps_connections: bool,
}

const USUAL: SharedRoutes = SharedRoutes {
    http: "to-http",
    http2: "to-http2",
    dial_http: "dial-http",
    try_duration: "15s",
    keeps_connections: true,
};
/// A request to a job that scales to zero waits for as long as the node lets the task wake (PROTOCOL local-wake).
/// The node counts an open connection as activity, so the proxy keeps none.
const WAKING: SharedRoutes = SharedRoutes {
    http: "wake-http",
    http2: "wake-http2",
    dial_http: "dial-wake-http",
    try_duration: "2m",
    keeps_connections: false,
};
/// How long the proxy uses a list of tasks, and so how long a task that has left can get requests over kept connections.
///
/// Requests queue for one lock to refresh the records. If the records expired before a busy proxy got to the next
/// request, each of them would make its own query.
pub const RECORD_LIFETIME: Duration = Duration::from_secs(2);
/// An idle connection is closed after this time, so only a busy task has kept connections. A longer time would save
/// little, and a server with a single thread accepts no other connection meanwhile.
const KEPT_CONNECTION_TIMEOUT: &str = "50ms";
/// The most idle connections to one task. Go tries each of them with a request that makes the task drop connections.
const MAX_IDLE_CONNECTIONS: u32 = 4;
/// The methods of the requests that may be sent twice. PUT is idempotent too, but the proxy does not keep its body.
const REPEATABLE_METHODS: [&str; 2] = ["GET", "HEAD"];
/// The `max_requests` of a checker. It is never reached, and only tells a checker from a task.
pub(super) const CHECKER_MARK: u32 = 1_000_000;
/// The gRPC status `UNAVAILABLE`.
const GRPC_UNAVAILABLE: &str = "14";

/// Returns the last handlers of a route, which pass the request on to the job.
pub(super) fn handlers(inputs: &Inputs<'_>, route: &JobRoute) -> Vec<Value> {
    let Some(port) = route.port else { return vec![answer(502, "")] };
    let service = format!("{}.{}.{}.", route.job.name, route.job.owner, inputs.zone);
    let names = if route.may_sleep { WAKING } else { USUAL };
    let shared = match route.route.protocol {
        Protocol::Http => names.http,
        Protocol::Http2 | Protocol::Grpc => names.http2,
    };
    vec![json!({ "handler": "vars", "service": service, "service_port": port.to_string() }), invoke(shared)]
}

/// Adds the shared routes to each server in which [`handlers`] can invoke them.
pub(super) fn configure(configuration: &mut Value, job_routes: &[JobRoute], stream_close_delay: &str) {
    let waking = job_routes.iter().any(|route| route.may_sleep).then_some(WAKING);
    for shared in [USUAL].into_iter().chain(waking) {
        let dial = |version: &str| {
            let proxy = over_new_connection(version, stream_close_delay, shared.try_duration);
            json!({ "handle": [mark_retries(), proxy] })
        };
        let mut routes = vec![detected_grpc(shared.http2)];
        if shared.keeps_connections {
            routes.push(over_kept_connection(stream_close_delay, shared.dial_http));
        }
        routes.push(json!({ "handle": [invoke(shared.dial_http)] }));
        for name in PUBLIC_SERVERS {
            let named = &mut configuration["apps"]["http"]["servers"][name]["named_routes"];
            named[shared.http] = json!({ "handle": [{ "handler": "subroute", "routes": routes }] });
            named[shared.dial_http] = dial("1.1");
            named[shared.http2] = dial("h2c");
        }
    }
}

/// Returns a handler that defines `{covey.retry}`: the port of the previous attempt to reach a task, or nothing.
///
/// Caddy evaluates it at each use. The placeholders of an upstream cannot be reset, and may still describe a checker.
fn mark_retries() -> Value {
    json!({
        "handler": "map",
        "source": "{http.reverse_proxy.upstream.max_requests}",
        "destinations": ["{covey.retry}"],
        "mappings": [{ "input": CHECKER_MARK.to_string(), "outputs": [""] }],
        "defaults": ["{http.reverse_proxy.upstream.port}"],
    })
}

fn invoke(name: &str) -> Value {
    json!({ "handler": "invoke", "name": name })
}

/// Returns a route that forwards gRPC calls over HTTP/2, although the domain has no `protocol`.
///
/// Anybody can send such a call to a task that speaks only HTTP/1.1. The failure must not be a 502, or strangers
/// could make an update's gate fail.
fn detected_grpc(http2_route: &str) -> Value {
    let unavailable = json!({
        "handler": "static_response",
        "status_code": 415,
        "headers": {
            "Content-Type": ["application/grpc"],
            "Grpc-Status": [GRPC_UNAVAILABLE],
            "Grpc-Message": ["the proxy could not forward the call to a task"],
        },
    });
    json!({
        // This excludes gRPC-Web, which works over HTTP/1.1.
        "match": [{ "header": { "Content-Type": ["application/grpc", "application/grpc+*"] } }],
        "handle": [{
            "handler": "subroute",
            "routes": [{ "handle": [invoke(http2_route)] }],
            "errors": { "routes": [{ "handle": [unavailable] }] },
        }],
    })
}

/// Returns a route that tries a repeatable request once over a kept connection, and then leaves it to `dial_route`.
///
/// Other requests need a new connection, because a task could close a kept one just as they are sent.
///
/// If a kept connection breaks, Go dials the same task again, and reports only that failure. The request may have crashed
/// the task, so even a failed dial uses up the request's one repetition.
fn over_kept_connection(stream_close_delay: &str, dial_route: &str) -> Value {
    let mut proxy = reverse_proxy("1.1", stream_close_delay);
    proxy["transport"]["keep_alive"] =
        json!({ "idle_timeout": KEPT_CONNECTION_TIMEOUT, "max_idle_conns_per_host": MAX_IDLE_CONNECTIONS });
    let no_body = json!({ "Content-Length": null, "Transfer-Encoding": null });
    json!({
        "match": [{ "method": REPEATABLE_METHODS, "header": no_body }],
        "handle": [{
            "handler": "subroute",
            "routes": [{ "handle": [mark_retries(), proxy] }],
            "errors": { "routes": [{ "match": [repeat_once()], "handle": [invoke(dial_route)] }] },
        }],
    })
}

/// Returns a handler that dials for each request, until a task accepts the connection.
fn over_new_connection(http_version: &str, stream_close_delay: &str, try_duration: &str) -> Value {
    let mut proxy = reverse_proxy(http_version, stream_close_delay);
    proxy["transport"]["keep_alive"] = json!({ "enabled": false });
    proxy["load_balancing"] = json!({
        "retries": 100,
        "try_duration": try_duration,
        // During an update, many requests first meet a stale record.
        "try_interval": "25ms",
        "retry_match": [repeat_once()],
    });
    proxy
}

fn reverse_proxy(http_version: &str, stream_close_delay: &str) -> Value {
    json!({
        "handler": "reverse_proxy",
        // Caddy caches only 100 names. A miss costs one query to the node's own responder.
        "dynamic_upstreams": {
            "source": "srv",
            // `{covey.retry}` is empty in the first attempt, so the responder can recognize a retry.
            "name": "_{http.vars.service_port}._proxy{covey.retry}.{http.vars.service}",
            "refresh": format!("{}ms", RECORD_LIFETIME.as_millis()),
            // Avoids an IPv6 lookup for each request.
            "dial_network": "tcp4",
        },
        // Caddy falls back to the service address if the SRV query fails, as it does with an older responder.
        "upstreams": [{ "dial": "tcp4/{http.vars.service}:{http.vars.service_port}" }],
        "transport": {
            "protocol": "http",
            "versions": [http_version],
            // This includes the time that a busy proxy takes to notice the DNS response and the connection.
            "dial_timeout": "3s",
        },
        // How long WebSocket connections survive a reload.
        "stream_close_delay": stream_close_delay,
    })
}

/// Returns a matcher that accepts a repeatable request only the first time that it is evaluated.
///
/// Caddy evaluates it after each attempt that may have reached a task, but not after a failed dial. Caddy does not
/// count these attempts, so the capture of a regular expression serves as a flag. `not` is used because it evaluates
/// its operands in order, unlike a set of matchers.
fn repeat_once() -> Value {
    let was_repeated = json!({ "vars": { "{http.regexp.repeated.0}": REPEATABLE_METHODS } });
    let pattern = format!("^({})$", REPEATABLE_METHODS.join("|"));
    let is_repeatable =
        json!({ "vars_regexp": { "{http.request.method}": { "name": "repeated", "pattern": pattern } } });
    json!({ "not": [was_repeated, { "not": [is_repeatable] }] })
}
