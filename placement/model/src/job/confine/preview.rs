//! What a preview gets that other copies do not: routes at its own hosts, and sleep (docs/following.md).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Confinement, LeftOut, confine};
use crate::{
    job::{Job, domain::Route},
    preview::{HOST_SEPARATOR, Preview, is_own_secret},
};

/// The length of `NAME` in `NAME--LABEL`, without a number that makes it unique.
const MAX_HOST_PREFIX: usize = 16;

/// Like [`confine`], but keeps the job's routes if all are the preview's own, publishes no port, and lets the job sleep if it can.
pub fn confine_preview(
    document: &mut Value,
    confinement: &Confinement<'_>,
    preview: &Preview,
) -> Vec<LeftOut> {
    let is_own = |item: &Value| parse(item).is_some_and(|route| is_own_route(&route, confinement, preview));
    // Without its protected route, a path would be served by the open route above it.
    let keeps_routes = items(document).iter().all(is_own);
    let idle = document["count"].get("idle").cloned();
    let Some(job) = document.as_object_mut() else { return Vec::new() };
    let domain = if keeps_routes { job.remove("domain") } else { None };
    if let Some(count) = job.get_mut("count").filter(|count| count.is_object()) {
        *count = 1.into();
    }
    let left_out = confine(document, confinement);
    if let Some(domain) = domain {
        document["domain"] = domain;
    }
    unpublish(document);
    let mut sleeping = document.clone();
    sleeping["count"] = json!({"min": 0, "max": 1});
    if let Some(idle) = idle {
        sleeping["count"]["idle"] = idle;
    }
    // The parser knows which services a connection can wake.
    let can_sleep = |job: Job| job.lease_ms.is_none() && job.task.container.sidecar_of.is_none();
    if document["count"] != 0 && Job::from_submission(&sleeping).is_ok_and(can_sleep) {
        *document = sleeping;
    }
    left_out
}

/// A published port would bypass the proxy's TLS and `auth`. A job with only UDP ports keeps them on the loopback address,
/// because nothing else records that no connection can wake it.
fn unpublish(document: &mut Value) {
    let udp_only = Job::from_document(document).ok().filter(|job| !job.has_tcp_port());
    let ports = udp_only.iter().flat_map(|job| &job.publish);
    let local: BTreeSet<String> = ports.map(|port| format!("127.0.0.1::{}/udp", port.target)).collect();
    let Some(job) = document.as_object_mut() else { return };
    if local.is_empty() {
        job.remove("publish");
    } else {
        job.insert("publish".into(), json!(local));
    }
}

fn is_own_route(route: &Route, confinement: &Confinement<'_>, preview: &Preview) -> bool {
    preview.has_host(&route.name)
        && route.secret_names().all(|name| is_own_secret(confinement.stack, name))
        && route.auth.as_ref().is_none_or(|it| it.owner.is_none() && confinement.jobs.contains(&it.job))
}

/// Moves the routes of the jobs that are submitted together to the preview's hosts. The shortest host that is no redirect
/// becomes the main one. If there are no routes, and `needs_route` is set, a service with a published port gets one.
pub fn move_routes(documents: &mut [Value], preview: &Preview, needs_route: bool) {
    let mut routes: Vec<Route> = documents.iter().flat_map(Route::all_in).collect();
    if routes.is_empty() && needs_route {
        add_route(documents, &preview.host);
        return;
    }
    routes
        .sort_by_key(|it| (it.redirect.is_some(), it.name.starts_with('*'), it.name.len(), it.name.clone()));
    let own = routes.iter().filter(|route| preview.has_host(&route.name));
    let mut hosts: BTreeMap<String, String> = own.map(|it| (it.name.clone(), it.name.clone())).collect();
    for route in &routes {
        let first = route.name.split(['.', '-']).next().unwrap_or_default().replace('*', "any");
        let first = &first[..first.len().min(MAX_HOST_PREFIX)];
        let names = [first.to_owned()].into_iter().chain((2..=routes.len()).map(|n| format!("{first}{n}")));
        let further = names.map(|name| format!("{name}{HOST_SEPARATOR}{}", preview.host));
        let mut candidates = [preview.host.clone()].into_iter().chain(further);
        if let Some(host) = candidates.find(|host| hosts.values().all(|taken| taken != host)) {
            hosts.entry(route.name.clone()).or_insert(host);
        }
    }
    for domain in documents.iter_mut().filter_map(|document| document.get_mut("domain")) {
        match domain {
            Value::Array(items) => items.iter_mut().for_each(|item| move_route(item, &hosts)),
            item => move_route(item, &hosts),
        }
    }
}

fn move_route(item: &mut Value, hosts: &BTreeMap<String, String>) {
    let Some(table) = item.as_object_mut() else { return replace_host(item, hosts) };
    // A certificate in a secret is for the original's name.
    table.retain(|key, value| key != "tls" || !value.is_object());
    for (_, value) in table.iter_mut().filter(|(key, _)| ["name", "redirect"].contains(&key.as_str())) {
        replace_host(value, hosts);
    }
}

/// Replaces the name in `[SCHEME://]NAME[/PATH][=PORT]`.
fn replace_host(value: &mut Value, hosts: &BTreeMap<String, String>) {
    let Some(text) = value.as_str() else { return };
    let (scheme, place) = text.split_at(text.find("://").map_or(0, |at| at + "://".len()));
    let (name, rest) = place.split_at(place.find(['/', '=']).unwrap_or(place.len()));
    if let Some(host) = hosts.get(&name.to_ascii_lowercase()) {
        *value = format!("{scheme}{host}{rest}").into();
    }
}

/// Routes `host` to the first port that is published to other machines. A service that keeps data comes last, because it
/// is probably a database.
fn add_route(documents: &mut [Value], host: &str) {
    let candidates = documents.iter_mut().filter_map(|document| {
        let job = Job::from_document(document).ok().filter(|job| job.kind.is_service())?;
        let published = job.publish.iter().find(|port| !port.udp && !port.is_local())?;
        let (port, _) = job.task.service_ports.iter().find(|(_, number)| **number == published.target)?;
        Some((job.keeps_data(), format!("{host}={port}"), document))
    });
    if let Some((_, route, document)) = candidates.min_by_key(|(keeps_data, ..)| *keeps_data) {
        document["domain"] = json!([route]);
    }
}

fn items(document: &Value) -> &[Value] {
    match document.get("domain") {
        Some(Value::Array(items)) => items,
        Some(item) => std::slice::from_ref(item),
        None => &[],
    }
}

fn parse(item: &Value) -> Option<Route> {
    Route::all_in(&json!({"domain": [item]})).next()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn preview() -> Preview {
        Preview { branch: "a".into(), host: "a.example.org".into() }
    }

    fn web(domain: &Value) -> Value {
        json!({"name": "shop-a-web", "domain": domain, "task": {"image": "web:1", "ports": ["http=80"]}})
    }

    fn confined(mut document: Value) -> Value {
        let jobs = BTreeSet::from(["shop-a-login".to_owned()]);
        let confinement = Confinement { stack: "shop-a", original: "shop", allow: &[], jobs: &jobs };
        confine_preview(&mut document, &confinement, &preview());
        let mut again = document.clone();
        assert!(confine_preview(&mut again, &confinement, &preview()).is_empty());
        assert_eq!(again, document);
        Job::from_submission(&document).unwrap();
        document
    }

    #[test]
    fn routes_move_to_the_hosts_of_the_preview() {
        let mut documents = [
            web(&json!(["api.shop.org/v1=http", "api.other.org"])),
            web(&json!([
                {"name": "www.shop.org", "redirect": "https://shop.org/Home", "tls": "off"},
                {"name": "Shop.org", "tls": {"secret": "certificate"}},
            ])),
        ];
        move_routes(&mut documents, &preview(), true);
        let [api, main] = documents.map(confined);
        assert_eq!(api["domain"], json!(["api--a.example.org/v1=http", "api2--a.example.org"]));
        let www =
            json!({"name": "www--a.example.org", "redirect": "https://a.example.org/Home", "tls": "off"});
        assert_eq!(main["domain"], json!([www, {"name": "a.example.org"}]));
        assert_eq!(main["count"], json!({"min": 0, "max": 1}));
    }

    #[test]
    fn one_foreign_route_takes_all_routes_from_a_job() {
        let foreign = [
            json!("shop.example.org"),
            json!("x.y--a.example.org"),
            json!({"name": "a.example.org/admin", "basic_auth": "shop.users"}),
            json!({"name": "a.example.org/admin", "auth": "shop-login/check"}),
            json!({"name": "a.example.org/admin", "auth": "shop-a-login.bob/check"}),
        ];
        for route in foreign {
            assert_eq!(confined(web(&json!(["a.example.org", route]))).get("domain"), None);
        }
    }

    #[test]
    fn a_published_port_gets_the_host_and_a_worker_stays_awake() {
        let task = json!({"image": "web:1", "ports": ["p80=80"]});
        let mut documents = [
            json!({"name": "worker", "count": 2, "task": {"image": "web:1"}}),
            json!({"name": "admin", "publish": ["127.0.0.1:81:80"], "task": task}),
            json!({"name": "web", "publish": ["8000:80"], "task": task}),
        ];
        move_routes(&mut documents, &preview(), true);
        let [worker, admin, web] = documents.map(confined);
        assert_eq!(worker["count"], 2);
        assert_eq!(admin.get("domain"), None);
        assert_eq!(web["domain"], json!(["a.example.org=p80"]));
        for service in [admin, web] {
            assert_eq!(service.get("publish"), None);
            assert_eq!(service["task"]["ports"], json!(["p80=80"]));
            assert_eq!(service["count"], json!({"min": 0, "max": 1}));
        }
    }

    #[test]
    fn a_service_with_only_udp_ports_stays_awake_and_local() {
        let task = json!({"image": "dns:1", "ports": ["p53=53"]});
        let dns = confined(json!({"name": "dns", "count": 1, "publish": ["53:53/udp"], "task": task}));
        assert_eq!(dns["publish"], json!(["127.0.0.1::53/udp"]));
        assert_eq!(dns["count"], 1);
    }
}
