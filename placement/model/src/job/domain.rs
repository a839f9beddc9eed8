//! The key `domain`: the names and paths at which the internet reaches a job (docs/domains.md).

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use derive_more::Display;

use super::{
    Job, Template,
    field::{DocumentError, Field, Table},
};

const MAX_ROUTES: usize = 16;
/// Maximum length of a domain name (RFC 1035).
pub const MAX_NAME_BYTES: usize = 253;
/// Maximum length of a route's path.
pub const MAX_PATH_BYTES: usize = 100;

/// An item of `domain`: `NAME[/PATH][=PORT]`.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{name}{path}")]
pub struct Route {
    /// The domain name, in lower case.
    pub name: String,
    /// The path prefix in lower case, with a leading but no trailing `/`, or empty. The proxy matches paths
    /// case-insensitively.
    pub path: String,
    /// The name of the target port. If absent, `Route::port_of` chooses one.
    pub port: Option<String>,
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
        let has_top_level = name.rsplit_once('.').is_some_and(|(_, last)| last.contains(char::is_alphabetic));
        if name.contains('*') {
            Err("covey cannot get certificates for wildcards: list the names")
        } else if name.contains(':') {
            Err("write the name without `https://` and without a port")
        } else if name.len() > MAX_NAME_BYTES || !has_top_level || !name.split('.').all(is_label) {
            Err("a name has letters, digits and `-` between its dots: \"app.example.org\"")
        } else if path.len() > MAX_PATH_BYTES || !path.split('/').skip(1).all(is_segment) {
            Err(
                "a path has at most 100 letters, digits and `-._~/`, and includes all below it: \"example.org/api\"",
            )
        } else {
            Ok(Route { name: name.into(), path: path.into(), port: port.map(Into::into) })
        }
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

    /// Whether both have the same name and path.
    pub fn is_same(&self, other: &Route) -> bool {
        self.name == other.name && self.path == other.path
    }
}

/// Reads a route, or a list of them.
pub(super) fn read(f: &Field<'_>) -> Result<Vec<Route>, DocumentError> {
    let mut routes: Vec<Route> = Vec::new();
    for (text, f) in f.text_or_texts("a name such as \"app.example.org\", or a list of them", MAX_ROUTES)? {
        let bad = |hint: &str| f.hinted(format_args!("must be a domain, not `{text}`"), hint);
        let route = Route::parse(text).map_err(bad)?;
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
    let Some(route) = job.domain.iter().find(|route| route.port_of(&job.task).is_none()) else {
        return Ok(());
    };
    let hint = match (&route.port, job.task.service_ports.keys().next()) {
        (Some(port), _) => {
            format!("after `=` comes the name of a port with a number: ports = [\"{port}=8080\"]")
        }
        (None, Some(first)) => format!("name the one that speaks HTTP: \"{route}={first}\""),
        (None, None) => "add ports = [\"http\"] below [task]".to_string(),
    };
    Err(f.hinted(format_args!("cannot route `{route}` to any port of the task"), hint))
}
