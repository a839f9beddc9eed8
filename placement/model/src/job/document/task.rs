//! Parses the `[task]` table and its overrides.

pub(super) mod consistency;
pub(super) mod files;
pub(super) mod health;

use super::{DAY_MS, MAX_ITEMS, MAX_MEMORY, bytes, container, duration, unique, within};
use crate::{
    job::{
        Template, expand,
        field::{DocumentError, Field, Table},
        keys::REQUEST_RANGE,
        name, quantity,
    },
    resources::{CPU, DISK, MEMORY, Resources},
    sizing::{INITIAL_REQUEST, RequestRange},
};

const MAX_PORTS: usize = 32;
const MAX_CONTRACTS: usize = 100;
const MAX_CPU_MILLI: u64 = 10_000_000;
/// A smaller value probably lacks its unit, as in `memory = 64`. No container can start with so little
/// memory.
const MIN_MEMORY: u64 = 512 << 10;
const MIN_DISK: u64 = 1 << 20;
pub(super) const MAX_DISK: u64 = 1 << 50;
const MAX_COUNTABLE: u64 = 1 << 32;

/// Reads the `[task]` table, or applies an `[[override]]` to it: environments are merged, everything else is replaced.
pub(super) fn template(table: &Table<'_>, base: Option<&Template>) -> Result<Template, DocumentError> {
    let mut task = match base {
        Some(base) => base.clone(),
        None => Template::new(image(&table.required("image", "say what to run: image = \"hello:1\"")?)?),
    };
    table.read("image", &mut task.image, image)?;
    table.read("command", &mut task.command, command)?;
    if let Some(f) = table.get("env") {
        task.env.extend(env(&f)?);
    }
    if let Some(f) = table.get("cpu") {
        task.automatic.cpu = limit_or_range(&f, CPU, &mut task.request, cores)?;
    }
    if let Some(f) = table.get("memory") {
        let amount = |f: &Field<'_>| bytes(f, "64MiB", MIN_MEMORY..=MAX_MEMORY);
        task.automatic.memory = limit_or_range(&f, MEMORY, &mut task.request, amount)?;
    }
    if let Some(f) = table.get("disk") {
        task.request.set(DISK, bytes(&f, "1GiB", MIN_DISK..=MAX_DISK)?);
    }
    if let Some(f) = table.get("resources") {
        countable(&f, &mut task.request)?;
    }
    if let Some(f) = table.get("ports") {
        ports(&f, &mut task)?;
    }
    table.read("grace", &mut task.grace_ms, |f| duration(f, 0..=DAY_MS))?;
    table.read("settle", &mut task.settle_ms, |f| duration(f, 0..=DAY_MS))?;
    health::read_checks(table, &mut task)?;
    // Only the node that receives the job acts on this key, when it adds the image's check.
    if let Some(f) = table.get("image_check") {
        health::validate_image_check(&f)?;
    }
    let policies = [("always", false), ("on-failure", true)];
    table.read("restart", &mut task.container.may_finish, |f| f.one_of(&policies))?;
    table.read("estimate", &mut task.estimate, Field::flag)?;
    table.read("provides", &mut task.provides, read_contracts)?;
    table.read("needs", &mut task.needs, read_contracts)?;
    container::read(table, &mut task.container)?;
    super::stack::read_task_keys(table, &mut task.container)?;
    files::read(table, &mut task)?;
    super::monitoring::metrics(table, &mut task)?;
    consistency::check(table, &task)?;
    Ok(task)
}

fn cores(f: &Field<'_>) -> Result<u64, DocumentError> {
    let milli = quantity::parse_cpu(&f.scalar("a number of cores")?).map_err(|bad| f.invalid(bad))?;
    within(f, milli, 1..=MAX_CPU_MILLI, quantity::format_cpu)
}

/// Reads `cpu` or `memory` into `request`. Returns the range if the resource is automatic.
fn limit_or_range(
    f: &Field<'_>,
    resource: &str,
    request: &mut Resources,
    amount: fn(&Field<'_>) -> Result<u64, DocumentError>,
) -> Result<Option<RequestRange>, DocumentError> {
    if !f.value.is_object() {
        request.set(resource, amount(f)?);
        return Ok(None);
    }
    let table = f.table(&REQUEST_RANGE)?;
    let mut range = RequestRange::default();
    table.read("min", &mut range.min, amount)?;
    table.read("max", &mut range.max, amount)?;
    if let Some((min, max)) = range.min.zip(range.max).filter(|(min, max)| min > max) {
        let show = if resource == CPU { quantity::format_cpu } else { quantity::format_bytes };
        let min = show(min);
        let max = show(max);
        let message = format_args!("has a `min` of {min}, which is above its `max` of {max}");
        return Err(
            f.hinted(message, "a task cannot request more than its limit: lower `min`, or raise `max`")
        );
    }
    request.set(resource, range.clamp(INITIAL_REQUEST.get(resource)));
    Ok(Some(range))
}

/// Reads a contract such as `"orders/3"`, or a list of them.
fn read_contracts(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let contract = |text: &str, f: &Field<'_>| {
        let is_number =
            |text: &str| !text.is_empty() && text.len() < 10 && text.bytes().all(|b| b.is_ascii_digit());
        match text.split_once('/') {
            Some((name, version)) if name::is_label(name) && is_number(version) => Ok(text.to_string()),
            _ => {
                let hint = "a name and the number of its version: \"orders/3\"";
                Err(f.hinted(format_args!("must be a contract, not `{text}`"), hint))
            }
        }
    };
    let texts = f.text_or_texts("a contract such as \"orders/3\", or a list of them", MAX_CONTRACTS)?;
    texts.into_iter().map(|(text, item)| contract(text, &item)).collect()
}

fn image(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    if (1..=512).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic()) {
        return Ok(text.to_string());
    }
    Err(f.hinted("must be the name of an image", "for instance \"hello:1\""))
}

pub(super) fn command(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let texts = f.texts("a list of strings such as [\"/hello\", \"-v\"]", MAX_ITEMS)?;
    if texts.first().is_none_or(|(program, _)| program.is_empty()) {
        let hint = "leave `command` out to run the image's own";
        return Err(f.hinted("names no program", hint));
    }
    texts.into_iter().map(|(text, item)| value(text, &item)).collect()
}

pub(super) fn arguments(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let texts = f.texts("a list of strings such as [\"-v\"]", MAX_ITEMS)?;
    texts.into_iter().map(|(text, item)| value(text, &item)).collect()
}

pub(super) fn env(f: &Field<'_>) -> Result<Vec<(String, String)>, DocumentError> {
    let mut out = Vec::new();
    for (key, item) in f.entries("a table of strings", MAX_ITEMS)? {
        if key.starts_with("COVEY_") {
            let hint = "names that begin with COVEY_ are reserved";
            return Err(item.hinted("is set by covey", hint));
        }
        if !name::is_variable(key) {
            return Err(item
                .key_error("is not the name of a variable", "it is empty, or contains `=` or a zero byte"));
        }
        out.push((key.to_string(), value(item.text("a string")?, &item)?));
    }
    Ok(out)
}

/// Checks that the text is valid as an argument or a variable value, and that its `${VAR}` references are
/// well-formed.
fn value(text: &str, f: &Field<'_>) -> Result<String, DocumentError> {
    if text.contains('\0') {
        return Err(f.error("contains a zero byte", None));
    }
    expand::variables(text).map_err(|bad| f.invalid(bad))?;
    Ok(text.to_string())
}

/// Returns the number of a port that is written as `80` or `"80"`, and `None` for anything else.
fn bare_port(f: &Field<'_>) -> Result<Option<u64>, DocumentError> {
    if f.value.is_number() {
        return f.integer(1..=65_535).map(Some);
    }
    Ok(f.value.as_str().and_then(|text| text.parse::<u16>().ok()).filter(|port| *port > 0).map(u64::from))
}

/// Reads a reference to a port. The port `80` has the name `p80`, as it has in a Compose stack.
pub(super) fn port_name(f: &Field<'_>) -> Result<String, DocumentError> {
    match bare_port(f)? {
        Some(number) => Ok(format!("p{number}")),
        None => Ok(f.text("a string")?.to_string()),
    }
}

/// Reads `NUMBER`, `NAME`, `NAME=NUMBER` and `NAME=NUMBER:INSIDE`.
fn ports(f: &Field<'_>, task: &mut Template) -> Result<(), DocumentError> {
    (task.ports, task.service_ports, task.container.container_ports) = Default::default();
    for item in f.list("a list of names such as [\"http\"]", MAX_PORTS)? {
        let numbered = bare_port(&item)?.map(|number| format!("p{number}={number}"));
        let text = match &numbered {
            Some(text) => text.as_str(),
            None => item.text("a name or a number")?,
        };
        let (name, numbers) = text.split_once('=').map_or((text, None), |(name, n)| (name, Some(n)));
        if !name::is_port(name) {
            let hint = "it becomes the variable PORT_name: a letter, then letters, digits and _";
            return Err(item.hinted(format_args!("must be the name of a port, not `{name}`"), hint));
        }
        let number = |text: &str| {
            text.parse::<u16>().ok().filter(|n| *n > 0).ok_or_else(|| {
                let hint = "name=80, or name=80:3000 if the program listens on 3000";
                let message = format_args!("must have a number from 1 to 65535 after `=`, not `{text}`");
                item.hinted(message, hint)
            })
        };
        let (outside, inside) = match numbers.map(|n| n.split_once(':').unwrap_or((n, n))) {
            Some((outside, inside)) => (Some(number(outside)?), Some(number(inside)?)),
            None => (well_known_port(name), None),
        };
        unique(&mut task.ports, name, &item)?;
        if let Some(number) = outside {
            if let Some((other, _)) = task.service_ports.iter().find(|(_, taken)| **taken == number) {
                let hint = format!("give one of them another number: {name}=NUMBER");
                return Err(
                    item.hinted(format_args!("has the number {number}, which `{other}` already uses"), hint)
                );
            }
            task.service_ports.insert(name.to_string(), number);
        }
        task.container.container_ports.extend(inside.map(|inside| (name.to_string(), inside)));
    }
    Ok(())
}

/// Returns the port number that a name such as `http` implies.
fn well_known_port(name: &str) -> Option<u16> {
    match name {
        "http" => Some(80),
        "https" => Some(443),
        _ => None,
    }
}

/// Countable resources that nodes declare: `{ gpu = 1 }`.
fn countable(f: &Field<'_>, limit: &mut Resources) -> Result<(), DocumentError> {
    for (key, item) in f.entries("a table of whole numbers such as { gpu = 1 }", MAX_ITEMS)? {
        if ["cpu", "memory", "disk", CPU, MEMORY, DISK].contains(&key) {
            return Err(item.hinted("is not a countable resource", "use task.cpu, task.memory, task.disk"));
        }
        if !name::is_label(key) {
            return Err(item.hinted("is not the name of a resource", "for instance gpu"));
        }
        limit.set(key, item.integer(0..=MAX_COUNTABLE)?);
    }
    Ok(())
}
