//! The proxy's listeners.

use serde_json::{Value, json};

use super::{Inputs, answer, tls::Served};

/// Builds Caddy's HTTP servers, by name.
pub(super) fn servers(_inputs: &Inputs<'_>, served: &Served) -> Value {
    let mut https = server(":443", &served.https);
    https["tls_connection_policies"] = served.connection_policies.clone();
    json!({
        "https": https,
        "http": server(":80", &served.http),
        "health": server(":{env.PORT_health}", &[json!({ "handle": [answer(200, "")] })]),
    })
}

fn server(listen: &str, routes: &[Value]) -> Value {
    json!({
        "listen": [listen],
        "routes": routes,
        "protocols": ["h1", "h2"],
        "read_header_timeout": "1m",
        "automatic_https": { "disable": true },
    })
}
