//! Forward authentication: the proxy asks the job that a route names in `auth` about each request.

use ledger::JobRoute;
use serde_json::{Value, json};

use super::{Inputs, PUBLIC_SERVERS, answer};

/// The headers in which Authelia and oauth2-proxy name the user. The proxy copies them from the checker's answer.
const IDENTITY_HEADERS: [&str; 9] = [
    "Remote-User",
    "Remote-Groups",
    "Remote-Name",
    "Remote-Email",
    "X-Auth-Request-User",
    "X-Auth-Request-Groups",
    "X-Auth-Request-Email",
    "X-Auth-Request-Preferred-Username",
    "X-Auth-Request-Access-Token",
];
/// The headers from which applications read a user. Names with `_` or `Forwarded` are dropped on all routes.
const FORGEABLE_IDENTITIES: [&str; 7] =
    ["Remote-*", "X-Auth-Request-*", "X-Authentik-*", "X-Remote-*", "X-WebAuth-*", "X-User", "X-Email"];
/// At this path, oauth2-proxy answers 401 and leaves the redirect to the proxy.
const OAUTH2_CHECK: &str = "/oauth2/auth";
/// At this path, oauth2-proxy redirects to the provider.
const OAUTH2_START: &str = "/oauth2/start?";

// The shared routes. Separate handlers for each domain would take too much memory.
const ASK: &str = "ask-checker";
const ASK_OAUTH2: &str = "ask-oauth2-proxy";

/// Returns the handlers that drop the client's identity headers, and ask the route's checker.
///
/// A job with a guarded route believes these headers, so they are dropped on its other routes too.
pub(super) fn handlers(inputs: &Inputs<'_>, served: &JobRoute) -> Vec<Value> {
    if !inputs.guarded_jobs.contains(&served.job) {
        return Vec::new();
    }
    // Caddy does not forward the headers that `Connection` names, so a client could use it to hide its groups.
    let unlisted =
        json!({ "Connection": [{ "search_regexp": "(?i)remote-|x-auth-", "replace": "ignored" }] });
    let forget =
        json!({ "handler": "headers", "request": { "delete": FORGEABLE_IDENTITIES, "replace": unlisted } });
    let Some(checker) = &served.route.auth else { return vec![forget] };
    let Some(Ok(port)) = served.checker_port else {
        return vec![answer(503, "the job that checks logins is not available\n")];
    };
    let key = checker.key(&served.job.owner);
    let address = format!("{}.{}.{}.:{port}", key.name, key.owner, inputs.zone);
    let shared = if checker.uri.split('?').next() == Some(OAUTH2_CHECK) { ASK_OAUTH2 } else { ASK };
    vec![
        forget,
        json!({ "handler": "vars", "checker": address, "checker_uri": checker.uri }),
        json!({ "handler": "invoke", "name": shared }),
    ]
}

/// Adds the shared routes to each server in which [`handlers`] can invoke them.
pub(super) fn configure(configuration: &mut Value) {
    let admit = json!({ "match": { "status_code": [2] }, "routes": IDENTITY_HEADERS.map(copy_header) });
    let log_in = json!({ "match": { "status_code": [401] }, "routes": [{ "handle": [ask(OAUTH2_START)] }] });
    for (shared, responses) in [(ASK, json!([admit])), (ASK_OAUTH2, json!([admit, log_in]))] {
        // The `?` keeps the client's query from the checker, which may take it for its own settings.
        let mut handler = ask("{http.vars.checker_uri}?");
        handler["handle_response"] = responses;
        for name in PUBLIC_SERVERS {
            let named = &mut configuration["apps"]["http"]["servers"][name]["named_routes"];
            named[shared] = json!({ "handle": [handler] });
        }
    }
}

/// Returns a handler that sends the request's headers to `uri` of the checker, and its answer to the client.
fn ask(uri: &str) -> Value {
    let scheme = "{http.request.header.X-Forwarded-Proto}";
    json!({
        "handler": "reverse_proxy",
        "upstreams": [{ "dial": "tcp4/{http.vars.checker}", "max_requests": super::upstream::CHECKER_MARK }],
        "rewrite": { "method": "GET", "uri": uri },
        "headers": { "request": { "set": {
            "X-Forwarded-Method": ["{http.request.method}"],
            "X-Forwarded-Uri": ["{http.request.uri}"],
            "X-Auth-Request-Redirect": [format!("{scheme}://{{http.request.hostport}}{{http.request.uri}}")],
        } } },
        "transport": {
            "protocol": "http",
            "keep_alive": { "enabled": false },
            "dial_timeout": "3s",
            "response_header_timeout": "10s",
        },
        "load_balancing": { "try_duration": "5s" },
    })
}

/// Returns a route that passes a header of the checker's answer on to the task, if there is one.
fn copy_header(name: &str) -> Value {
    let value = format!("{{http.reverse_proxy.header.{name}}}");
    json!({
        "match": [{ "not": [{ "vars": { value.as_str(): [""] } }] }],
        "handle": [{ "handler": "headers", "request": { "set": { name: [value] } } }],
    })
}
