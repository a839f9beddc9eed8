//! Reads one route, in its one-line form or as a table.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{Protocol, Redirect, Route, Tls, checker, names};
use crate::job::{
    document::bytes,
    field::{DocumentError, Field},
    files::{SECRET_NAME_RULE, is_secret_name},
    keys::{ROUTE, TLS},
};

const MAX_NETWORKS: usize = 32;
const MAX_BODY_BYTES: u64 = 1 << 40;
const PROTOCOLS: [(&str, Protocol); 3] =
    [("http", Protocol::Http), ("http2", Protocol::Http2), ("grpc", Protocol::Grpc)];

pub(super) fn route(f: &Field<'_>) -> Result<Route, DocumentError> {
    let route = if f.value.is_object() { from_table(f)? } else { one_line(f)? };
    names::check(f, &route)?;
    Ok(route)
}

fn from_table(f: &Field<'_>) -> Result<Route, DocumentError> {
    let table = f.table(&ROUTE)?;
    let mut route = one_line(&table.required("name", "add name = \"app.example.org\"")?)?;
    if route.port.is_some() {
        table.refuse(&["port"], "repeats the port in `name`", "remove one of them")?;
    }
    table.read("port", &mut route.port, port)?;
    table.read("protocol", &mut route.protocol, |f| f.one_of(&PROTOCOLS))?;
    table.read("strip_prefix", &mut route.strip_prefix, |f| f.flag())?;
    table.read("max_body", &mut route.max_body, |f| bytes(f, "10MiB", 1..=MAX_BODY_BYTES))?;
    table.read("allow", &mut route.allow, networks)?;
    table.read("basic_auth", &mut route.basic_auth, secret_name)?;
    table.read("auth", &mut route.auth, checker::read)?;
    table.read("tls", &mut route.tls, tls)?;
    let scheme = route.scheme();
    table.read("redirect", &mut route.redirect, |f| redirect(f, scheme))?;
    if route.redirect.is_some() {
        let for_tasks = ["port", "protocol", "strip_prefix", "max_body"];
        table.refuse(&for_tasks, "has no effect on a redirect", "remove it, or `redirect`")?;
    }
    if route.strip_prefix && route.path.is_empty() {
        table.refuse(&["strip_prefix"], "needs a path to remove", "write name = \"example.org/api\"")?;
    }
    Ok(route)
}

fn one_line(f: &Field<'_>) -> Result<Route, DocumentError> {
    let text = f.text("a string")?;
    // The port is never the cause, and the user may not have written it: the conversion of Compose files adds one.
    let name = text.split_once('=').map_or(text, |(name, _port)| name);
    Route::parse(text).map_err(|hint| f.hinted(format_args!("must be a domain, not `{name}`"), hint))
}

/// Reads a port's name. As in `ports`, the number 80 is short for `p80`.
fn port(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.scalar("the name of a port")?;
    Ok(if text.parse::<u16>().is_ok() { format!("p{text}") } else { text })
}

fn secret_name(f: &Field<'_>) -> Result<String, DocumentError> {
    let name = f.text("the name of a secret")?;
    if !is_secret_name(name) {
        // The value is not quoted, because it may be a password.
        return Err(f.hinted("must be the name of a secret", SECRET_NAME_RULE));
    }
    Ok(name.into())
}

fn tls(f: &Field<'_>) -> Result<Tls, DocumentError> {
    if f.value.is_object() {
        let secret = f.table(&TLS)?.required("secret", "write tls = { secret = \"NAME\" }")?;
        return secret_name(&secret).map(Tls::Secret);
    }
    match f.value.as_str() {
        Some("acme") => Ok(Tls::Acme),
        Some("cell") => Ok(Tls::Cell),
        Some("off") => Ok(Tls::Off),
        _ => Err(f.error("must be \"acme\", \"cell\", \"off\" or { secret = \"NAME\" }", None)),
    }
}

fn networks(f: &Field<'_>) -> Result<Vec<IpNet>, DocumentError> {
    let items = f.text_or_texts("a list of networks such as \"10.0.0.0/8\"", MAX_NETWORKS)?;
    if items.is_empty() {
        return Err(f.hinted("lists no network", "add one, or remove `allow` to admit all clients"));
    }
    items.iter().map(|(text, item)| network(text, item)).collect()
}

fn network(text: &str, f: &Field<'_>) -> Result<IpNet, DocumentError> {
    let bad = |hint: &str| f.hinted(format_args!("must be a network, not `{text}`"), hint);
    let parsed = match text.split_once('/') {
        Some((address, length)) => {
            let parts = address.parse::<IpAddr>().ok().zip(length.parse::<u8>().ok());
            parts.and_then(|(address, length)| IpNet::new(address, length).ok())
        }
        None => text.parse::<IpAddr>().ok().map(IpNet::from),
    };
    let network = parsed.ok_or_else(|| bad("write \"10.0.0.0/8\", \"2001:db8::/32\" or a single address"))?;
    if network != network.trunc() {
        return Err(bad(&format!("did you mean \"{}\" or \"{}\"?", network.trunc(), network.addr())));
    }
    Ok(network)
}

/// Reads `[SCHEME://]NAME[/PATH]`. The target has the syntax of a route, so it cannot contain Caddy's placeholders.
fn redirect(f: &Field<'_>, default_scheme: &'static str) -> Result<Redirect, DocumentError> {
    let text = f.text("a name such as \"example.org\"")?;
    let (scheme, place) = match text.split_once("://") {
        Some(("https", place)) => ("https", place),
        Some(("http", place)) => ("http", place),
        _ => (default_scheme, text),
    };
    let Some(target) = Route::parse(place).ok().filter(|_| !place.contains(['=', '*'])) else {
        let hint = "write \"example.org\" or \"https://example.org/new\", without a port or a query";
        return Err(f.hinted(format_args!("must be a domain with an optional path, not `{text}`"), hint));
    };
    let path = place.get(target.name.len()..).unwrap_or_default().trim_end_matches('/');
    Ok(Redirect { scheme, name: target.name, path: path.into() })
}
