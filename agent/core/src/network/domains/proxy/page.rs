//! How the proxy passes requests for the web page on to the agent of its node. Proxies run only on full nodes.
//!
//! The path is a Unix socket, because a local program could take over a TCP port while the agent is down, and
//! collect the users' keys.

use serde_json::{Value, json};

use super::{Inputs, SOCKET_DIRECTORY, stream_close_delay};

/// The proxy's variable with the path of the socket.
pub(super) const SOCKET_VARIABLE: &str = "PAGE_SOCKET";

pub(super) fn socket() -> String {
    format!("{SOCKET_DIRECTORY}/socket")
}

/// Returns the last handler of the page's route. Caddy does not buffer events or bodies of unknown length.
pub(super) fn handler(inputs: &Inputs<'_>) -> Value {
    json!({
        "handler": "reverse_proxy",
        "upstreams": [{ "dial": format!("unix/{{env.{SOCKET_VARIABLE}}}") }],
        "transport": {
            "protocol": "http",
            // The agent counts a connection against the user who has authenticated on it, so users must not share one.
            "keep_alive": { "enabled": false },
            "compression": false,
        },
        // Requests wait for an agent that restarts.
        "load_balancing": { "try_duration": "10s", "try_interval": "250ms" },
        "stream_close_delay": stream_close_delay(inputs.domains),
    })
}
