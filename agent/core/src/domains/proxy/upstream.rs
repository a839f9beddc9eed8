//! How the proxy passes a request on to a task.

use ledger::JobRoute;
use serde_json::{Value, json};

use super::{Inputs, answer};

/// Returns the last handlers of a route, which pass the request on to the job.
pub(super) fn handlers(inputs: &Inputs<'_>, route: &JobRoute) -> Vec<Value> {
    let Some(port) = route.port else { return vec![answer(502, "")] };
    let job = &route.job;
    let zone = inputs.zone;
    vec![json!({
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
    })]
}
