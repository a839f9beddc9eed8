//! Matches requests to routes, and applies each route's settings.

use std::cmp::Reverse;

use ledger::JobRoute;
use serde_json::{Value, json};

use super::{Inputs, answer, logging, upstream};

/// Builds Caddy's routes for one port. The last one answers all remaining requests with 404.
///
/// `served` must include the routes of stopped jobs, because their protected paths stay closed.
pub(super) fn table(inputs: &Inputs<'_>, served: &[&JobRoute]) -> Vec<Value> {
    let mut routes: Vec<&JobRoute> = served.iter().copied().filter(|it| !it.is_stopped).collect();
    routes.sort_by_key(|it| (&it.route.name, Reverse(&it.route.path)));
    let unknown = answer(404, "no job has this domain and path, or the domain has no certificate yet\n");
    routes.iter().map(|it| entry(inputs, it)).chain([json!({ "handle": [unknown] })]).collect()
}

fn entry(inputs: &Inputs<'_>, served: &JobRoute) -> Value {
    let route = &served.route;
    let mut matcher = json!({ "host": [route.name] });
    if !route.path.is_empty() {
        matcher["path"] = json!([route.path, format!("{}/*", route.path)]);
    }
    let mut handlers = logging::handlers(served);
    handlers.extend(upstream::handlers(inputs, served));
    json!({ "match": [matcher], "handle": handlers })
}
