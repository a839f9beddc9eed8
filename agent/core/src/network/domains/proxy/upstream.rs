//! How the proxy passes a request on to a task (PROTOCOL stable-proxy).
//!
//! The proxy learns the ready tasks from SRV records of the node's DNS responder. It dials a task by a name such as
//! `10-61-2-7-8080.v3.web.ann.ZONE.`, which has the task's address, port and version.

use ledger::JobRoute;
use model::job::domain::Protocol;
use serde_json::{Value, json};

use super::{Inputs, PUBLIC_SERVERS, answer};

/// The routes that many domains share. Separate handlers for each domain would take too much memory.
struct SharedRoutes {
    http: &'static str,
    http2: &'static str,
    /// How long the proxy keeps dialling for one request.
    try_duration: &'static str,
}

const USUAL: SharedRoutes = SharedRoutes { http: "to-http", http2: "to-http2", try_duration: "15s" };
/// A request to a job that scales to zero waits for as long as the node lets the task wake (PROTOCOL local-wake).
const WAKING: SharedRoutes = SharedRoutes { http: "wake-http", http2: "wake-http2", try_duration: "2m" };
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
        let proxy = |version: &str| reverse_proxy(version, stream_close_delay, shared.try_duration);
        for name in PUBLIC_SERVERS {
            let named = &mut configuration["apps"]["http"]["servers"][name]["named_routes"];
            let routes = [detected_grpc(shared.http2), json!({ "handle": [mark_retries(), proxy("1.1")] })];
            named[shared.http] = json!({ "handle": [{ "handler": "subroute", "routes": routes }] });
            named[shared.http2] = json!({ "handle": [mark_retries(), proxy("h2c")] });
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

fn reverse_proxy(http_version: &str, stream_close_delay: &str, try_duration: &str) -> Value {
    json!({
        "handler": "reverse_proxy",
        // Caddy caches only 100 names. A miss costs one query to the node's own responder.
        "dynamic_upstreams": {
            "source": "srv",
            // `{covey.retry}` is empty in the first attempt, so the responder can recognize a retry.
            "name": "_{http.vars.service_port}._proxy{covey.retry}.{http.vars.service}",
            // Requests queue for one lock to refresh the records. If the records expire before a busy proxy gets to
            // the next request, each of them makes its own query. A stale record only costs a retry.
            "refresh": "2s",
            // Avoids an IPv6 lookup for each request.
            "dial_network": "tcp4",
        },
        // Caddy falls back to the service address if the SRV query fails, as it does with an older responder.
        "upstreams": [{ "dial": "tcp4/{http.vars.service}:{http.vars.service_port}" }],
        "transport": {
            "protocol": "http",
            "versions": [http_version],
            // A stopping task could close a keep-alive connection just as a request is sent.
            // An idle connection would also keep a task from sleeping.
            "keep_alive": { "enabled": false },
            // This includes the time that a busy proxy takes to notice the DNS response and the connection.
            "dial_timeout": "3s",
        },
        "load_balancing": {
            "retries": 100,
            "try_duration": try_duration,
            // During an update, many requests first meet a stale record.
            "try_interval": "25ms",
            "retry_match": [repeat_once()],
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
