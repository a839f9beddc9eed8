//! Parses health checks.

use super::command;
use crate::job::document::{DAY_MS, duration};
use crate::job::{
    Health, Probe, Template,
    field::{DocumentError, Field, Table},
    keys::{CHECK_TIMING, HEALTH},
};

/// Applies the keys `health` and `ready`.
///
/// The time that a program needs to start is the same for both checks. A check without its own `start`
/// therefore waits at least as long as the other one.
pub(super) fn read_checks(table: &Table<'_>, task: &mut Template) -> Result<(), DocumentError> {
    table.read("health", &mut task.health, |f| health(f, &task.ports))?;
    table.read("ready", &mut task.ready, |f| health(f, &task.ports))?;
    let (Some(live), Some(ready)) = (&mut task.health, &mut task.ready) else { return Ok(()) };
    let longest_ms = live.start_ms.max(ready.start_ms);
    for (key, check) in [("health", live), ("ready", ready)] {
        if table.get(key).is_some_and(|f| f.value.get("start").is_none()) {
            check.start_ms = longest_ms;
        }
    }
    Ok(())
}

/// Parses a check of a task that has these `ports`.
fn health(f: &Field<'_>, ports: &[String]) -> Result<Health, DocumentError> {
    let table = f.table(&HEALTH)?;
    // The mark has no effect on the check itself.
    table.flag("from_image")?;
    with_timing(probe(f, &table, ports)?, &table)
}

/// Validates `image_check`. The keys of its table form are later copied into the image's check.
pub(in crate::job::document) fn validate_image_check(f: &Field<'_>) -> Result<(), DocumentError> {
    if f.value.is_boolean() {
        return Ok(());
    }
    if !f.value.is_object() {
        return Err(f.error("must be true, false or a table such as { interval = \"5s\" }", None));
    }
    with_timing(Probe::Command { command: Vec::new() }, &f.table(&CHECK_TIMING)?).map(drop)
}

fn with_timing(probe: Probe, table: &Table<'_>) -> Result<Health, DocumentError> {
    let time = |key: &str, default, range| table.get(key).map_or(Ok(default), |f| duration(&f, range));
    Ok(Health {
        probe,
        interval_ms: time("interval", 2_000, 100..=DAY_MS)?,
        timeout_ms: time("timeout", 1_000, 1..=DAY_MS)?,
        failures: table.get("failures").map_or(Ok(3), |f| f.integer_u32(1..=1000))?,
        start_ms: time("start", 30_000, 0..=DAY_MS)?,
        start_interval_ms: table.get("start_interval").map(|f| duration(&f, 100..=DAY_MS)).transpose()?,
    })
}

fn probe(f: &Field<'_>, table: &Table<'_>, ports: &[String]) -> Result<Probe, DocumentError> {
    if table.get("http").is_none() {
        table.refuse(&["host"], "is for checks with `http`", "remove it")?;
    }
    let host = table.get("host").as_ref().map(host).transpose()?;
    match (table.get("http"), table.get("tcp"), table.get("command")) {
        (_, None, None) => {
            let hint = "say what to check: http = \"/healthz\", tcp = \"PORT\" or command = [\"…\"]";
            let http = path(&table.required("http", hint)?)?;
            let port = match ports {
                [only] if table.get("port").is_none() => only.clone(),
                _ => port(table)?,
            };
            Ok(Probe::Http { http, port, host })
        }
        (None, Some(tcp), None) => Ok(Probe::Tcp { tcp: super::port_name(&tcp)? }),
        (None, None, Some(words)) => Ok(Probe::Command { command: command(&words)? }),
        _ => Err(f.error("may have only one of `http`, `tcp` and `command`", None)),
    }
}

/// Parses the `Host` header for an HTTP request.
fn host(f: &Field<'_>) -> Result<String, DocumentError> {
    let host = f.text("a string")?;
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._:[]".contains(&b);
    if (1..=255).contains(&host.len()) && host.bytes().all(is_allowed) {
        return Ok(host.to_string());
    }
    Err(f.error("must be a host name such as \"shop.example.com\", with or without a port", None))
}

/// Parses the name of the port for an HTTP request.
pub(in crate::job::document) fn port(table: &Table<'_>) -> Result<String, DocumentError> {
    super::port_name(&table.required("port", "name one of the task's ports")?)
}

/// Parses the path for an HTTP request.
pub(in crate::job::document) fn path(f: &Field<'_>) -> Result<String, DocumentError> {
    let path = f.text("a string")?;
    if path.starts_with('/') && path.len() <= 1024 && path.bytes().all(|b| b.is_ascii_graphic()) {
        return Ok(path.to_string());
    }
    Err(f.error(format_args!("must be a path such as \"/healthz\", not `{path}`"), None))
}
