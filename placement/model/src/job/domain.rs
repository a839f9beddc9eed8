//! The key `domain`: the names and paths at which the internet reaches a job (docs/domains.md).

mod checker;
mod names;
mod table;

use derive_more::Display;
use ipnet::IpNet;
use serde_json::Value;

pub use self::{
    checker::Checker,
    names::{INTERNAL_DOMAINS, without_wildcard},
};
use super::{
    Job, Template,
    field::{DocumentError, Field, Table},
    quantity::format_bytes,
};

const MAX_ROUTES: usize = 16;
/// Maximum length of a domain name (RFC 1035).
pub const MAX_NAME_BYTES: usize = 253;
/// Maximum length of a route's path.
pub const MAX_PATH_BYTES: usize = 100;

/// An item of `domain`: `NAME[/PATH][=PORT]`, or a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Display)]
#[display("{name}{path}")]
pub struct Route {
    /// The domain name, in lower case.
    pub name: String,
    /// The path prefix in lower case, with a leading but no trailing `/`, or empty. The proxy matches paths
    /// case-insensitively.
    pub path: String,
    /// The name of the target port. If absent, `Route::port_of` chooses one.
    pub port: Option<String>,
    pub protocol: Protocol,
    /// If set, the proxy answers with a redirect, and no request reaches the job.
    pub redirect: Option<Redirect>,
    /// Whether the proxy removes `path` from the requests.
    pub strip_prefix: bool,
    /// The maximum size of a request's body, in bytes.
    pub max_body: Option<u64>,
    /// The networks whose clients are admitted. An empty list admits all clients.
    pub allow: Vec<IpNet>,
    /// The name of the owner's secret that lists users and passwords.
    pub basic_auth: Option<String>,
    /// The job that decides whether a request is admitted.
    pub auth: Option<Checker>,
    /// The source of the certificate, if the route names one.
    pub tls: Option<Tls>,
}

/// The protocol between the proxy and the task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/2 without TLS.
    Http2,
    Grpc,
}

/// The source of a domain's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tls {
    Acme,
    /// The cell's own authority.
    Cell,
    /// The domain is served over plain HTTP.
    Off,
    /// The name of the owner's secret that holds the certificate chain and the key.
    Secret(String),
}

/// The target of a redirect. The rest of the request's path and its query are appended to it.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{scheme}://{name}{path}")]
pub struct Redirect {
    /// `https` or `http`.
    pub scheme: &'static str,
    /// The domain name, in lower case.
    pub name: String,
    /// The path as it was written, with a leading but no trailing `/`, or empty.
    pub path: String,
}

impl Route {
    /// Parses `NAME[/PATH][=PORT]`.
    ///
    /// # Errors
    /// Returns a hint for the user if the name or the path is invalid.
    pub fn parse(text: &str) -> Result<Route, &'static str> {
        let (place, port) = text.split_once('=').map_or((text, None), |(place, port)| (place, Some(port)));
        let place = place.trim_end_matches('/').to_ascii_lowercase();
        let (name, path) = place.split_at(place.find('/').unwrap_or(place.len()));
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.trim_matches('-') == label
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        let is_segment = |segment: &str| {
            !segment.trim_matches('.').is_empty()
                && segment.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~".contains(&b))
        };
        let base = without_wildcard(name);
        let has_top_level = base.rsplit_once('.').is_some_and(|(_, last)| last.contains(char::is_alphabetic));
        if base.contains('*') {
            Err("only the whole first label can be a wildcard: \"*.example.org\"")
        } else if name.contains(':') {
            Err("write the name without `https://` and without a port")
        } else if name == "localhost" {
            Err("use a name below localhost, such as \"app.localhost\"")
        } else if name.parse::<std::net::Ipv4Addr>().is_ok() {
            Err("use a name such as \"app.internal\", or `publish` a port to serve at an IP address")
        } else if !name.is_ascii() {
            Err("write an international name in Punycode, such as \"xn--bcher-kva.example.org\"")
        } else if name.len() > MAX_NAME_BYTES || !has_top_level || !base.split('.').all(is_label) {
            Err("a name has letters, digits and `-` between its dots: \"app.example.org\"")
        } else if path.len() > MAX_PATH_BYTES || !path.split('/').skip(1).all(is_segment) {
            Err(
                "a path has at most 100 letters, digits and `-._~/`, and includes all below it: \"example.org/api\"",
            )
        } else {
            Ok(Route { name: name.into(), path: path.into(), port: port.map(Into::into), ..Route::default() })
        }
    }

    /// Returns the valid routes of a job's document, without parsing the whole job.
    pub fn all_in(document: &Value) -> impl Iterator<Item = Route> {
        let domain = document.get("domain").map(|value| match value {
            Value::Array(items) => items.as_slice(),
            single => std::slice::from_ref(single),
        });
        domain.into_iter().flatten().filter_map(|item| table::route(&Field::root(item)).ok())
    }

    /// Returns the names of the owner's secrets that the proxy needs for this route.
    pub fn secret_names(&self) -> impl Iterator<Item = &str> {
        let certificate = match &self.tls {
            Some(Tls::Secret(name)) => Some(name.as_str()),
            _ => None,
        };
        self.basic_auth.as_deref().into_iter().chain(certificate)
    }

    /// Returns the URL at which clients reach the route.
    pub fn url(&self) -> String {
        format!("{}://{self}", self.scheme())
    }

    fn scheme(&self) -> &'static str {
        if self.tls == Some(Tls::Off) { "http" } else { "https" }
    }

    /// Returns the service port that this route targets. If the route names no port, this is `http`, the
    /// task's only port, or port 80.
    pub fn port_of(&self, task: &Template) -> Option<u16> {
        let ports = &task.service_ports;
        let port = match &self.port {
            Some(name) => ports.get(name),
            None => {
                ports.get("http").or_else(|| ports.values().find(|port| ports.len() == 1 || **port == 80))
            }
        };
        port.copied()
    }

    /// Whether the route admits only some clients.
    pub fn is_protected(&self) -> bool {
        !self.allow.is_empty() || self.basic_auth.is_some() || self.auth.is_some()
    }

    /// Whether `path`, in lower case, is the route's path or lies below it.
    pub fn covers(&self, path: &str) -> bool {
        path.strip_prefix(self.path.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Describes the settings that restrict or change requests, each in a few words.
    pub fn settings(&self) -> Vec<String> {
        let networks: Vec<String> = self.allow.iter().map(ToString::to_string).collect();
        let protocol = match self.protocol {
            Protocol::Http => None,
            Protocol::Http2 => Some("HTTP/2"),
            Protocol::Grpc => Some("gRPC"),
        };
        let settings = [
            self.redirect.as_ref().map(|target| format!("redirects to {target}")),
            protocol.map(String::from),
            self.strip_prefix.then(|| format!("strips {}", self.path)),
            self.max_body.map(|bytes| format!("bodies up to {}", format_bytes(bytes))),
            (!networks.is_empty()).then(|| format!("only from {}", networks.join(" "))),
            self.basic_auth.as_ref().map(|secret| format!("passwords in the secret {secret}")),
            self.auth.as_ref().map(|checker| format!("logins checked by {}", checker.job)),
        ];
        settings.into_iter().flatten().collect()
    }

    /// Whether both have the same name and path.
    pub fn is_same(&self, other: &Route) -> bool {
        self.name == other.name && self.path == other.path
    }
}

fn items<'a>(f: &Field<'a>) -> Result<Vec<Field<'a>>, DocumentError> {
    if f.value.is_string() || f.value.is_object() {
        return Ok(Vec::from([f.clone()]));
    }
    f.list("a name such as \"app.example.org\", or a list of them", MAX_ROUTES)
}

/// Reads a route, or a list of them.
pub(super) fn read(f: &Field<'_>) -> Result<Vec<Route>, DocumentError> {
    let mut routes: Vec<Route> = Vec::new();
    for f in items(f)? {
        let route = table::route(&f)?;
        if routes.iter().any(|other| other.is_same(&route)) {
            return Err(f.error(format_args!("repeats `{route}`"), None));
        }
        routes.push(route);
    }
    Ok(routes)
}

/// Checks that the job is a service and that each route targets one of its ports. This runs only at
/// submission, because a rollback combines the old version with the new version's `domain`.
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let Some(f) = table.get("domain") else { return Ok(()) };
    if !job.kind.is_service() {
        return Err(f.key_error("is for services and system jobs", "remove it, or `kind`"));
    }
    check_stripped_routes(&f, job)?;
    let lacks_port = |route: &Route| route.redirect.is_none() && route.port_of(&job.task).is_none();
    let Some((route, item)) = job.domain.iter().zip(items(&f)?).find(|(route, _)| lacks_port(route)) else {
        return Ok(());
    };
    let hint = match (&route.port, job.task.service_ports.keys().next()) {
        (Some(port), _) if item.value.is_object() => {
            format!("`port` must name a port with a number: ports = [\"{port}=8080\"]")
        }
        (Some(port), _) => {
            format!("after `=` comes the name of a port with a number: ports = [\"{port}=8080\"]")
        }
        (None, Some(first)) => format!("name the one that speaks HTTP: \"{route}={first}\""),
        (None, None) => {
            "add ports = [\"http\"] below [task] (in a Compose file, `expose: [8000]`)".to_string()
        }
    };
    Err(item.hinted(format_args!("cannot route `{route}` to any port of the task"), hint))
}

/// Rejects a route that gets around another route's protection. With `strip_prefix`, `/api/admin` arrives as `/admin`.
fn check_stripped_routes(f: &Field<'_>, job: &Job) -> Result<(), DocumentError> {
    for (route, item) in job.domain.iter().zip(items(f)?) {
        if !route.strip_prefix || route.is_protected() {
            continue;
        }
        let is_bypassed = |other: &&Route| {
            other.is_protected()
                && other.redirect.is_none()
                && other.port_of(&job.task) == route.port_of(&job.task)
        };
        if let Some(other) = job.domain.iter().find(is_bypassed) {
            return Err(item.hinted(
                format_args!(
                    "would open the protected `{other}`: `strip_prefix` reaches every path of the same port"
                ),
                "protect this route too, or serve it on another port",
            ));
        }
    }
    Ok(())
}
