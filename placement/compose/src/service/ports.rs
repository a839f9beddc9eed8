//! Ports and names.

use std::{net::Ipv4Addr, ops::RangeInclusive};

use serde_json::{Value, json};

use super::{Project, Service};
use crate::{
    message::{Place, Result},
    units,
    yaml::Node,
};

/// The maximum number of named ports per job. Other ports are reachable too, and can be published.
const MAX_PORTS: usize = 32;
/// The maximum number of published ports per job.
const MAX_PUBLISHED: usize = 250;

/// Names the target port of a route as the job does. `usual` is the port for a route that has none.
fn with_port(mut route: Value, usual: Option<u16>) -> Value {
    if let Some(text) = route.as_str() {
        let (name, port) =
            text.split_once('=').map_or((text, usual), |(name, port)| (name, port.parse().ok()));
        return port.map_or(route.clone(), |port| json!(format!("{name}=p{port}")));
    }
    if route["name"].is_string() && route["port"].is_null() && route["redirect"].is_null() {
        let name = route["name"].take();
        route["name"] = with_port(name, usual);
    }
    route
}

/// If the route's `auth` names a service of the project, replaces that name with the name of its job.
fn with_checker_job(mut route: Value, project: &Project<'_>) -> Value {
    let auth = route["auth"].as_str().unwrap_or_default();
    let (service, rest) = auth.split_at(auth.find([':', '/']).unwrap_or(auth.len()));
    if project.top.get("services").and_then(|services| services.get(service)).is_some() {
        let named = format!("{}{rest}", units::job_name(&project.name, service));
        route["auth"] = named.into();
    }
    route
}

/// Returns the number of the port that a result of [`with_port`] targets.
fn routed_port(route: &Value) -> Option<u16> {
    if let Some(number) = route["port"].as_u64() {
        return u16::try_from(number).ok();
    }
    route.as_str().or(route["name"].as_str())?.split_once("=p")?.1.parse().ok()
}

/// A port that is published on every node.
pub(crate) struct Published {
    address: Option<Ipv4Addr>,
    /// `None` lets the cell choose a free port.
    pub(crate) outside: Option<u16>,
    inside: u16,
    pub(crate) udp: bool,
    pub(crate) at: Place,
}

/// Parses a port or range, such as `80` or `8000-8010`.
fn range(text: &str, at: &Place) -> Result<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse::<u16>(), last.trim().parse::<u16>()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(at.says(format!("`{text}` is not a port from 1 to 65535, nor a range of them"))),
    }
}

fn note_port_options(item: &Node, project: &mut Project<'_>) -> Result {
    if let Some(mode) = item.text_of("mode")?.filter(|mode| !["", "ingress"].contains(mode)) {
        project.note(
            &item.at,
            format!("`mode: {mode}` has no effect here: the port is published on every node"),
        );
    }
    // `name` and `app_protocol` only describe the port, in Docker too.
    let known = ["host_ip", "published", "target", "protocol", "mode", "name", "app_protocol"];
    project.note_unknown_keys("ports", item, &known)
}

impl Service<'_> {
    /// Converts a `ports` item, which is either `[[ADDRESS:]OUTSIDE:]INSIDE[/PROTOCOL]` or a map.
    pub(super) fn port(&mut self, item: &Node, project: &mut Project<'_>) -> Result {
        let at = &item.at;
        let (address, outside, inside, protocol) = match item.as_text() {
            Some(text) => {
                let (text, protocol) = units::split(text, '/');
                let mut parts = text.rsplitn(3, ':');
                let inside = parts.next().unwrap_or(text);
                let outside = parts.next();
                (parts.next(), outside, inside, protocol)
            }
            None => {
                note_port_options(item, project)?;
                (
                    item.text_of("host_ip")?,
                    item.text_of("published")?,
                    item.need("target")?.text()?,
                    item.text_of("protocol")?,
                )
            }
        };
        let udp = match protocol.map(str::to_ascii_lowercase).as_deref() {
            None | Some("tcp") => false,
            Some("udp") => true,
            Some(other) => return Err(at.says(format!("covey publishes tcp and udp, not {other}"))),
        };
        let inside = range(inside, at)?;
        if self.published.len() + inside.len() > MAX_PUBLISHED {
            return at.refuse(
                format!("a job can publish at most {MAX_PUBLISHED} ports"),
                "for more, use `network_mode: host` instead of `ports`",
            );
        }
        self.ports.extend(inside.clone());
        let address = match address.map(|text| (text, text.parse::<Ipv4Addr>())) {
            None | Some(("", _)) => None,
            Some((_, Ok(address))) => Some(address).filter(|address| !address.is_unspecified()),
            Some((text, _)) if text.contains(':') => {
                project
                    .note(at, format!("nothing is published at {text}: covey publishes ports for IPv4 only"));
                return Ok(());
            }
            Some((text, _)) => return Err(at.says(format!("`{text}` is not an address"))),
        };
        let outside: Vec<Option<u16>> = match outside.filter(|text| !["", "0"].contains(text)) {
            Some(text) => range(text, at)?.map(Some).collect(),
            None => vec![None; inside.len()],
        };
        // If a host range maps to a single container port, its first port is enough, because it routes to all
        // tasks.
        if outside.len() != inside.len() && inside.len() != 1 {
            return Err(at.says("the two port ranges differ in length"));
        }
        for (outside, inside) in outside.into_iter().zip(inside) {
            let is_it = |port: &Published| {
                (port.address, port.outside, port.inside, port.udp) == (address, outside, inside, udp)
            };
            if !self.published.iter().any(is_it) {
                self.published.push(Published { address, outside, inside, udp, at: at.clone() });
            }
        }
        Ok(())
    }

    /// Every port of a private task is reachable without `expose`. It only tells covey which ports show that the
    /// task is ready, so the first port of a long range is enough.
    pub(super) fn expose(&mut self, item: &Node) -> Result {
        let ports = range(item.text()?.split('/').next().unwrap_or_default(), &item.at)?;
        let count = if self.ports.len() + ports.len() > MAX_PORTS { 1 } else { ports.len() };
        self.ports.extend(ports.take(count));
        Ok(())
    }

    pub(super) fn extra_hosts(&mut self, node: &Node, project: &mut Project<'_>) -> Result {
        for (name, value) in node.entries()? {
            if let Some(first) = self.job.document["task"]["hosts"][name].as_str() {
                project.note(&value.at, format!("a name can have only one address: {name} stays {first}"));
                continue;
            }
            let address = match value.text()? {
                "host-gateway" => {
                    let text = format!(
                        "{name} is the task's node; the task can reach only the host ports that the agent opens"
                    );
                    project.note(&value.at, text);
                    "node"
                }
                address => address.trim_matches(['[', ']']),
            };
            self.set(&["task", "hosts", name], address, &value.at);
        }
        Ok(())
    }

    pub(super) fn finish_ports(&mut self, project: &mut Project<'_>) -> Result {
        let service = self.node;
        let name = self.name;
        let at = &service.get("ports").or(service.get("expose")).unwrap_or(service).at;
        let exposed = project.facts.images.get(&self.job.image).map(|image| &image.ports);
        if self.job.document["task"]["network"] != "private" {
            let is_host = self.job.document["task"]["network"] == "host";
            if is_host {
                // The image's ports are left out: on this node, they may belong to other programs.
                self.declare_ports(at);
                if self.ports.len() > MAX_PORTS {
                    project.note(at, format!("other services can reach only {MAX_PORTS} ports of `{name}`"));
                }
                if !self.published.is_empty() {
                    project.note(
                        at,
                        "with `network_mode: host`, `ports` publishes nothing and acts like `expose`",
                    );
                }
            } else if !self.ports.is_empty() {
                project.note(at, "`ports` and `expose` have no effect with this `network_mode`");
            }
            let low = self.ports.iter().chain(exposed.into_iter().flatten()).find(|port| **port < 1024);
            if let Some(port) = low.copied().filter(|_| is_host) {
                self.set(&["task", "privileges", "host_users"], true, at);
                project.note(
                    at,
                    format!("`{name}` runs without a user namespace, so that it may listen on port {port}"),
                );
            }
            return Ok(());
        }
        self.route_domains(project);
        let is_batch = self.job.document["kind"] == "batch";
        let more = exposed.into_iter().flatten().filter(|port| !is_batch && !self.ports.contains(port));
        let room = MAX_PORTS.saturating_sub(self.ports.len());
        let more: Vec<u16> = more.copied().collect();
        self.ports.extend(more.into_iter().take(room));
        self.declare_ports(at);
        if self.job.document["internal"] == true && !self.published.is_empty() {
            let note =
                at.says(format!("the ports of `{name}` are not published: all its networks are internal"));
            project.notes.push(note.hint("to publish them, add a network that is not internal"));
            return Ok(());
        }
        for Published { address, outside, inside, udp, at } in std::mem::take(&mut self.published) {
            let prefix = match (address, outside) {
                (Some(address), Some(outside)) => format!("{address}:{outside}:"),
                (Some(address), None) => format!("{address}::"),
                (None, Some(outside)) => format!("{outside}:"),
                (None, None) => String::new(),
            };
            self.push(&["publish"], format!("{prefix}{inside}{}", if udp { "/udp" } else { "" }), &at);
        }
        Ok(())
    }

    /// Names as many ports as a job can have. The targets of domains come first, and long ranges come last,
    /// because programs usually open those ports only on demand.
    fn declare_ports(&mut self, at: &Place) {
        let all: Vec<u16> = self.ports.iter().copied().collect();
        let mut ranges: Vec<&[u16]> = all.chunk_by(|port, next| *next - *port == 1).collect();
        ranges.sort_by_key(|range| range.len());
        let mut ports: Vec<u16> = ranges.concat();
        let routes = self.job.document["domain"].as_array().into_iter().flatten();
        let routed: Vec<u16> = routes.filter_map(routed_port).collect();
        ports.sort_by_key(|port| !routed.contains(port));
        ports.truncate(MAX_PORTS);
        ports.sort_unstable();
        for port in ports {
            self.push(&["task", "ports"], format!("p{port}={port}"), at);
        }
    }

    /// Routes the job's domains through the proxy, which owns ports 80 and 443 on the nodes. The default
    /// target is the port that was published as 80, or else the only port that the service declares.
    fn route_domains(&mut self, project: &mut Project<'_>) {
        let routes = match self.job.document.get("domain") {
            None => return,
            Some(Value::Array(routes)) => routes.clone(),
            Some(route) => vec![route.clone()],
        };
        let at_80 = self.published.iter().find(|port| port.outside == Some(80)).map(|port| port.inside);
        let usual = at_80.or(self.ports.first().copied().filter(|_| self.ports.len() == 1));
        let routes: Vec<Value> =
            routes.into_iter().map(|route| with_checker_job(with_port(route, usual), project)).collect();
        self.ports.extend(routes.iter().filter_map(routed_port));
        self.job.document["domain"] = routes.into();
        for port in self.published.extract_if(.., |port| matches!(port.outside, Some(80 | 443))) {
            project.note(
                &port.at,
                format!(
                    "the port {} is not published: covey's proxy answers there for the domain",
                    port.outside.unwrap_or_default()
                ),
            );
        }
    }

    /// Adds the service's aliases. Inside a single-task service they resolve to the task itself, because
    /// programs bind to their own name and health checks connect to it. The service address would not work
    /// for either.
    pub(super) fn names(&mut self) {
        let document = &self.job.document;
        let highest_count = document["count"].get("max").unwrap_or(&document["count"]);
        let is_alone = highest_count.as_u64().is_none_or(|count| count <= 1) && document["kind"] != "system";
        let is_private = document["task"]["network"] == "private";
        for (alias, at) in std::mem::take(&mut self.aliases) {
            if is_alone && is_private && self.job.document["task"]["hosts"][&alias].is_null() {
                self.set(&["task", "hosts", &alias], "self", &at);
            }
            self.push(&["aliases"], alias, &at);
        }
    }
}
