//! Matches requests to routes, and applies each route's settings.

mod guards;

use std::cmp::Reverse;

use ledger::JobRoute;
use model::job::domain::{Redirect, Route};
use serde_json::{Value, json};

use super::{Inputs, answer, logging, login, page, upstream};
use crate::network::domains::route_map::RouteMap;

/// Builds Caddy's routes for one port. The last one answers all remaining requests with 404.
///
/// `served` must include the routes of stopped jobs, because their protected paths stay closed. For the same reason, it
/// must have either all routes of a name or none.
pub(super) fn table(inputs: &Inputs<'_>, served: &[&JobRoute]) -> Vec<Value> {
    let mut routes: Vec<&JobRoute> =
        served.iter().copied().filter(|it| !it.is_stopped || it.route.is_protected()).collect();
    // The first match wins, so a running job can take over the very path of a stopped one.
    routes.sort_by_key(|it| (&it.route.name, Reverse(&it.route.path), it.is_stopped));
    let map = RouteMap::new(routes.iter().map(|it| &it.route));
    let unknown = answer(404, "no job has this domain and path, or the domain has no certificate yet\n");
    routes.iter().map(|it| entry(inputs, it, &map)).chain([json!({ "handle": [unknown] })]).collect()
}

fn entry(inputs: &Inputs<'_>, served: &JobRoute, map: &RouteMap<'_>) -> Value {
    let route = &served.route;
    let mut matcher = json!({ "host": [route.name] });
    if !route.path.is_empty() {
        matcher["path"] = json!([route.path, format!("{}/*", route.path)]);
    }
    let mut handlers = logging::handlers(served);
    if served.is_stopped {
        handlers.push(answer(503, "the job that serves this path is stopped\n"));
    } else {
        handlers.extend(checks(inputs, served, map));
        handlers.extend(response(inputs, served));
    }
    json!({ "match": [matcher], "handle": handlers })
}

/// Returns the handlers that may reject a request.
fn checks(inputs: &Inputs<'_>, served: &JobRoute, map: &RouteMap<'_>) -> Vec<Value> {
    let route = &served.route;
    let mut handlers = Vec::new();
    let has_protected_sibling =
        map.of_name(&route.name).iter().any(|other| other.is_protected() && !other.is_same(route));
    // A checker may have rules for paths.
    if has_protected_sibling || route.auth.is_some() {
        handlers.extend(guards::unambiguous_path());
    }
    handlers.extend(guards::networks(route));
    if let Some(secret) = &route.basic_auth {
        handlers.extend(guards::basic_auth(route, inputs.secret(served, secret)));
    }
    if let Some(bytes) = route.max_body {
        handlers.extend(guards::body_limit(bytes));
    }
    handlers.extend(login::handlers(inputs, served));
    handlers
}

fn response(inputs: &Inputs<'_>, served: &JobRoute) -> Vec<Value> {
    let route = &served.route;
    if served.is_page {
        return vec![page::handler(inputs)];
    }
    if let Some(target) = &route.redirect {
        return redirect(route, target);
    }
    let mut handlers = Vec::new();
    if route.strip_prefix {
        handlers.push(strip_prefix(route));
    }
    handlers.extend(upstream::handlers(inputs, served));
    handlers
}

fn redirect(route: &Route, target: &Redirect) -> Vec<Value> {
    let to = |rest: &str| {
        let location = format!("{target}{rest}");
        json!({ "handler": "static_response", "status_code": 308, "headers": { "Location": [location] } })
    };
    let mut handlers = Vec::new();
    if !route.path.is_empty() {
        // Caddy would turn the empty rest of the path into a trailing slash.
        handlers.push(when(&json!({ "path": [route.path] }), &to("{http.request.uri.prefixed_query}")));
        handlers.push(strip_prefix(route));
    }
    handlers.push(to("{http.request.uri}"));
    handlers
}

fn strip_prefix(route: &Route) -> Value {
    json!({
        "handler": "rewrite",
        "strip_path_prefix": route.path,
        // Without a leading slash, the rest of `/old%2f@evil.org` would change the host of a redirect.
        "path_regexp": [{ "find": "^([^/])", "replace": "/$1" }],
    })
}

/// Returns a handler that runs `handler` only for matching requests.
fn when(matcher: &Value, handler: &Value) -> Value {
    json!({ "handler": "subroute", "routes": [{ "match": [matcher], "handle": [handler] }] })
}
