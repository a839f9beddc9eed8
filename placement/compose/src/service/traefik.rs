//! Converts the labels of Traefik's HTTP routers into `domain`.
//!
//! A domain is open to the internet. So if any router of a service might restrict access in a way that
//! covey cannot reproduce, none of its routers is converted. Traefik's own configuration can restrict access too,
//! so only `covey job render` converts labels. Other commands suggest the domains in a note.

use std::collections::BTreeMap;

use super::{Project, Service};
use crate::{message::Result, yaml::Node};

/// The prefix of the labels that this module either converts or explains in a note.
pub(super) const HTTP_PREFIX: &str = "traefik.http.";
/// The maximum number of routes of a job.
const MAX_ROUTES: usize = 16;
/// The usual names of the entry points at the ports 80 and 443.
const PUBLIC_ENTRY_POINTS: [&str; 5] = ["web", "websecure", "web-secure", "http", "https"];
/// Top-level domains for which no public authority issues certificates.
const PRIVATE_DOMAINS: [&str; 7] = ["localhost", "local", "lan", "home", "internal", "test", "arpa"];

const LOGIN_HINT: &str = "a route is public unless it has `auth`, `basic_auth` or `allow`: \
                          `x-covey: { domain: { name: NAME, auth: authelia:9091/api/authz/forward-auth } }`";

/// The values of a service's labels, by their lower-case names without `HTTP_PREFIX`.
struct Labels(BTreeMap<String, String>);

impl Labels {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(&name.to_ascii_lowercase()).map(String::as_str)
    }

    /// Returns the items of a comma-separated list.
    fn list(&self, name: &str) -> Vec<&str> {
        let items = self.get(name).unwrap_or_default().split(',');
        items.map(str::trim).filter(|item| !item.is_empty()).collect()
    }

    /// Returns the target port of each `NAME[/PATH]`, or the reason why the labels cannot be converted.
    fn routes(&self, default_port: Option<u16>) -> Result<BTreeMap<String, u16>, String> {
        let mut routes = BTreeMap::new();
        for (name, value) in &self.0 {
            if name.ends_with(".server.scheme") && value != "http" {
                return Err(format!("covey's proxy connects to tasks with http, not {value}"));
            }
            let router = name.strip_prefix("routers.").and_then(|rest| rest.strip_suffix(".rule"));
            let Some(router) = router else { continue };
            self.check_is_public(router)?;
            let port = self.port(router, default_port);
            let port = port.ok_or_else(|| format!("the port of the router {router} is unknown"))?;
            let places = parse_rule(value).ok_or_else(|| {
                format!("the rule {value} is not a public name with an optional path prefix")
            })?;
            for place in places {
                if routes.insert(place.clone(), port).is_some_and(|other| other != port) {
                    return Err(format!("{place} is routed to two ports"));
                }
            }
        }
        match routes.len() {
            0 => Err("no router has a rule".to_owned()),
            1..=MAX_ROUTES => Ok(routes),
            _ => Err(format!("a job has at most {MAX_ROUTES} routes")),
        }
    }

    /// Returns the middlewares of all routers, except redirects to HTTPS, which covey's proxy makes anyway.
    fn middlewares(&self) -> Vec<&str> {
        let keys =
            self.0.keys().filter(|name| name.starts_with("routers.") && name.ends_with(".middlewares"));
        let mut all: Vec<&str> = keys.flat_map(|name| self.list(name)).collect();
        all.retain(|middleware| {
            let name = middleware.trim_end_matches("@docker");
            self.get(&format!("middlewares.{name}.redirectscheme.scheme")) != Some("https")
        });
        all
    }

    fn check_is_public(&self, router: &str) -> Result<(), String> {
        if let Some(middleware) = self.middlewares().first() {
            return Err(format!("covey cannot apply the middleware {middleware}"));
        }
        for entry_point in self.list(&format!("routers.{router}.entrypoints")) {
            if !PUBLIC_ENTRY_POINTS.contains(&entry_point) {
                return Err(format!("the entry point {entry_point} may be private"));
            }
        }
        match self.get(&format!("routers.{router}.tls.options")) {
            Some(options) => Err(format!("covey cannot apply the TLS options {options}")),
            None => Ok(()),
        }
    }

    fn port(&self, router: &str, default_port: Option<u16>) -> Option<u16> {
        if let Some(service) = self.get(&format!("routers.{router}.service")) {
            let service = service.trim_end_matches("@docker");
            return self.get(&format!("services.{service}.loadbalancer.server.port"))?.parse().ok();
        }
        let mut ports = self.0.iter().filter(|(name, _)| name.ends_with(".loadbalancer.server.port"));
        match (ports.next(), ports.next()) {
            (None, _) => default_port,
            (Some((_, port)), None) => port.parse().ok(),
            (Some(_), Some(_)) => None,
        }
    }
}

/// Parses alternatives of the form `Host(…)` or `Host(…) && PathPrefix(…)` into `NAME[/PATH]`.
fn parse_rule(rule: &str) -> Option<Vec<String>> {
    let mut places = Vec::new();
    for alternative in rule.split("||") {
        let (hosts, paths) = match alternative.split_once("&&") {
            Some((hosts, paths)) => (hosts, arguments(paths, "PathPrefix(")?),
            None => (alternative, vec!["/"]),
        };
        let [path] = paths[..] else { return None };
        for host in arguments(hosts, "Host(")? {
            let host = host.to_ascii_lowercase();
            if !is_public_name(&host) || !path.starts_with('/') {
                return None;
            }
            places.push(format!("{host}{}", path.trim_end_matches('/').to_ascii_lowercase()));
        }
    }
    Some(places)
}

/// Returns the arguments of the matcher that begins with `opening`, if all are plain names or paths.
fn arguments<'a>(matcher: &'a str, opening: &str) -> Option<Vec<&'a str>> {
    let list = matcher.trim().strip_prefix(opening)?.strip_suffix(')')?;
    let all: Vec<&str> = list.split(',').map(|text| text.trim().trim_matches(['`', '"'])).collect();
    let is_plain = all.concat().bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~/".contains(&b));
    is_plain.then_some(all)
}

fn is_public_name(host: &str) -> bool {
    let Some((_, top_level)) = host.rsplit_once('.') else { return false };
    top_level.contains(char::is_alphabetic)
        && !PRIVATE_DOMAINS.contains(&top_level)
        && !host.contains(['_', '~', '/'])
        && host.split('.').all(|part| !part.is_empty() && part.trim_matches('-') == part)
}

impl Service<'_> {
    /// Sets `domain` from Traefik's labels. `x-covey` must have been applied before, because it takes precedence.
    pub(super) fn traefik_domains(&mut self, project: &mut Project<'_>) -> Result {
        let service = self.node;
        let of_swarm = service.get("deploy").and_then(|deploy| deploy.get("labels"));
        let mut labels = Labels(BTreeMap::new());
        let mut first: Option<&Node> = None;
        for node in [service.get("labels"), of_swarm].into_iter().flatten() {
            for (name, value) in node.entries()? {
                let name = name.to_ascii_lowercase();
                if name == "traefik.enable" && !value.flag().unwrap_or(false) {
                    return Ok(());
                }
                if let Some(rest) = name.strip_prefix(HTTP_PREFIX) {
                    labels.0.insert(rest.to_owned(), value.as_text().unwrap_or_default().to_owned());
                    first = first.or(Some(value));
                }
            }
        }
        let Some(first) = first else { return Ok(()) };
        let at = &first.at;
        let document = &self.job.document;
        let middlewares = labels.middlewares().join(", ");
        if !document["domain"].is_null() {
            let text = "`x-covey.domain` is used instead of Traefik's labels";
            if middlewares.is_empty() {
                project.note(at, text);
            } else {
                let note = at.says(format!("{text}, so the middleware {middlewares} does not protect it"));
                project.notes.push(note.hint(LOGIN_HINT));
            }
            return Ok(());
        }
        if document["kind"] == "batch" || document["task"]["network"] != "private" {
            project.note(at, "Traefik's labels have no effect on a batch job, or with `network_mode`");
            return Ok(());
        }
        // Like Traefik, default to the lowest port.
        let exposed = project.facts.images.get(&self.job.image).and_then(|image| image.ports.first());
        let default_port = self.ports.first().into_iter().chain(exposed).min().copied();
        match labels.routes(default_port) {
            Ok(routes) if !project.converts_traefik_labels => {
                let routes: Vec<String> =
                    routes.iter().map(|(place, port)| format!("{place}={port}")).collect();
                let routes = routes.join(", ");
                let note =
                    at.says("Traefik's labels have no effect here: a domain would be open to everybody");
                let hint = format!("`x-covey: {{ domain: [{routes}] }}` makes the service public");
                project.notes.push(note.hint(hint));
            }
            Ok(routes) => {
                for (place, port) in routes {
                    self.push(&["domain"], format!("{place}={port}"), at);
                    project.note(
                        at,
                        format!("covey's proxy serves https://{place} publicly, in place of Traefik"),
                    );
                }
            }
            Err(why) => {
                let note = at.says(format!("Traefik's labels have no effect here: {why}"));
                let public = "`x-covey: { domain: NAME=PORT }` makes the service public";
                project.notes.push(note.hint(if middlewares.is_empty() { public } else { LOGIN_HINT }));
            }
        }
        Ok(())
    }
}
