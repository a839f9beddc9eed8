//! Parses the keys that support Compose files: `stack`, `aliases`, `publish`, `depends_on`, and some keys of
//! `[task]`.

use std::{collections::BTreeMap, net::IpAddr};

use super::{MAX_AFTER, MAX_COUNT, duration, label, task::arguments, unique};
use crate::job::{
    Job,
    container::{Container, Network, SharedNamespace, Shell},
    field::{DocumentError, Field, Table},
    keys::SHELL,
    stack::{Condition, Published},
};

/// The shortest and the longest `pull_every`.
const PULL_EVERY_MS: std::ops::RangeInclusive<u64> = 1_000..=366 * 24 * 3_600_000;
const MAX_ALIASES: usize = 32;
/// One job may use all the published ports that its owner can have.
const MAX_PUBLISHED: usize = 250;
/// Maximum number of entries in each of `hosts` and `sysctls`.
const MAX_ENTRIES: usize = 100;
const CONDITIONS: [(&str, Condition); 3] =
    [("started", Condition::Started), ("ready", Condition::Ready), ("succeeded", Condition::Succeeded)];

/// Copies the job-level keys that nodes need, `stack` and `depends_on`, into `container`.
pub(super) fn read_job_keys(
    table: &Table<'_>,
    name: &str,
    container: &mut Container,
) -> Result<(), DocumentError> {
    container.stack = table.get("stack").map(|f| label(&f)).transpose()?;
    if let Some(f) = table.get("pull_every") {
        if container.stack.is_none() {
            return Err(f.key_error("makes releases of a stack", "add stack = \"NAME\""));
        }
        duration(&f, PULL_EVERY_MS)?;
    }
    table.flag("one_off")?;
    table.read("builder", &mut container.builder, Field::flag)?;
    let Some(f) = table.get("depends_on") else { return Ok(()) };
    for (job, item) in f.entries("a table such as { db = \"ready\" }", MAX_AFTER)? {
        if !crate::job::name::is_label(job) || job == name {
            return Err(item.key_error("is not the name of another job", "name a job of the same owner"));
        }
        container.depends_on.insert(job.to_string(), item.one_of(&CONDITIONS)?);
    }
    Ok(())
}

/// Parses `aliases` and converts them to lower case.
pub(super) fn aliases(table: &Table<'_>) -> Result<Vec<String>, DocumentError> {
    let (Some(f), mut all) = (table.get("aliases"), Vec::new()) else { return Ok(Vec::new()) };
    if table.get("stack").is_none() {
        return Err(f.key_error("are names within a stack", "add stack = \"NAME\""));
    }
    for (_, item) in f.texts("a list of names such as [\"my_db\"]", MAX_ALIASES)? {
        unique(&mut all, &host_name(&item, 253)?.to_ascii_lowercase(), &item)?;
    }
    Ok(all)
}

pub(super) fn publish(table: &Table<'_>) -> Result<Vec<Published>, DocumentError> {
    let (Some(f), mut all) = (table.get("publish"), Vec::<Published>::new()) else { return Ok(Vec::new()) };
    for (text, item) in f.texts("a list such as [\"8080:80\"]", MAX_PUBLISHED)? {
        let new: Published =
            text.parse().map_err(|why| item.error(format_args!("cannot be `{text}`: {why}"), None))?;
        if new.wants_free_port() && all.contains(&new) {
            return Err(item.error(format_args!("repeats `{text}`"), None));
        }
        if !new.wants_free_port() && all.iter().any(|other| other.key() == new.key()) {
            return Err(item.error(format_args!("repeats the port {}", new.port), None));
        }
        all.push(new);
    }
    Ok(all)
}

/// Checks that each published port targets a declared port, unless the tasks have addresses of their own. This
/// runs only at submission, because a rollback combines the old version with the new version's `publish`.
pub(super) fn check_published(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    if job.templates().all(|task| task.container.network == Network::Private) {
        return Ok(());
    }
    match (table.get("publish"), job.publish.iter().find(|published| !job.has_port(published.target))) {
        (Some(f), Some(Published { target, .. })) => {
            let hint = format!("add it: ports = [\"NAME={target}\"]");
            Err(f.hinted(format_args!("targets port {target}, which is not in `task.ports`"), hint))
        }
        _ => Ok(()),
    }
}

/// Applies the keys of `[task]` that are present.
pub(super) fn read_task_keys(table: &Table<'_>, container: &mut Container) -> Result<(), DocumentError> {
    table.read("args", &mut container.args, arguments)?;
    table.read("hostname", &mut container.hostname, |f| host_name(f, 64))?;
    if let Some(f) = table.get("hosts") {
        container.hosts = entries(&f, "a name, and an address, `self` or `node`", |name, to| {
            is_host_name(name, 253) && (to == "self" || to == "node" || to.parse::<IpAddr>().is_ok())
        })?;
    }
    if let Some(f) = table.get("sysctls") {
        container.sysctls =
            entries(&f, "a setting that begins with `net.`, and its value", |name, value| {
                name.starts_with("net.") && is_host_name(name, 253) && value.len() <= 253
            })?;
    }
    if let Some(f) = table.get("sysctls").or_else(|| table.get("network"))
        && container.network == Network::Host
        && !container.sysctls.is_empty()
    {
        return Err(f.hinted("would change settings of the node", "remove network = \"host\""));
    }
    table.read("stop_signal", &mut container.stop_signal, signal)?;
    table.read("volumes_of", &mut container.volumes_of, label)?;
    table.read("shell", &mut container.shell, shell)?;
    read_sidecar(table, container)?;
    table.read("init", &mut container.init, Field::flag)?;
    table.read("tty", &mut container.tty, Field::flag)?;
    table.read("stdin_open", &mut container.stdin_open, Field::flag)?;
    table.read("read_only", &mut container.read_only, Field::flag)
}

fn shell(f: &Field<'_>) -> Result<Shell, DocumentError> {
    let table = f.table(&SHELL)?;
    let required = |key: &str| table.required(key, "`covey volume shell` writes this table");
    Ok(Shell {
        job: label(&required("job")?)?,
        index: required("index")?.integer_u32(0..=MAX_COUNT)?,
        volume_index: required("volume_index")?.integer_u32(0..=MAX_COUNT)?,
    })
}

fn read_sidecar(table: &Table<'_>, container: &mut Container) -> Result<(), DocumentError> {
    if let Some(f) = table.get("sidecar_of") {
        let main = label(&f)?;
        container.depends_on.entry(main.clone()).or_insert(Condition::Started);
        container.sidecar_of = Some(main);
    }
    if let Some(f) = table.get("share") {
        if container.sidecar_of.is_none() {
            return Err(f.key_error("is only for sidecars", "add sidecar_of = \"JOB\""));
        }
        let namespaces = [
            ("network", SharedNamespace::Network),
            ("pid", SharedNamespace::Pid),
            ("ipc", SharedNamespace::Ipc),
        ];
        container.share.clear();
        for (_, item) in f.texts("a list such as [\"network\"]", namespaces.len())? {
            container.share.insert(item.one_of(&namespaces)?);
        }
    }
    if container.share.contains(&SharedNamespace::Network) {
        let keys = ["network", "ports", "sysctls", "dns_servers", "dns_search", "dns_options"];
        if let Some(f) = keys.into_iter().find_map(|key| table.get(key)) {
            return Err(f.key_error(
                "cannot be set by a task that shares another task's network",
                "set it in the job that `sidecar_of` names",
            ));
        }
        // The sidecar gets no address and no packet rules of its own.
        container.network = Network::None;
    }
    Ok(())
}

/// Parses the image of a volume. The name must include a digest, because nodes have no other source for it.
pub(super) fn image_with_digest(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    let is_digest = |hex: &str| hex.len() == 64 && hex.bytes().all(|b| b"0123456789abcdef".contains(&b));
    match text.split_once("@sha256:") {
        Some((name, hex)) if (1..=255).contains(&name.len()) && is_digest(hex) => Ok(text.to_string()),
        _ => Err(f.hinted("must be NAME@sha256:…", "`covey image ls --json` shows the digests")),
    }
}

/// The Linux signals that a program can treat as a request to stop.
const SIGNALS: &str = "HUP INT QUIT ABRT KILL USR1 USR2 PIPE ALRM TERM CONT TSTP WINCH PWR";

fn signal(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.scalar("a signal such as \"SIGINT\"")?.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let up_to = |digits: &str, most: u8| digits.parse().is_ok_and(|number: u8| (1..=most).contains(&number));
    let is_real_time = name.strip_prefix("RTMIN+").is_some_and(|number| up_to(number, 29));
    match SIGNALS.split(' ').any(|known| known == name) || up_to(name, 64) || is_real_time {
        true => Ok(text),
        false => Err(f.error(format_args!("must be a signal such as SIGINT, not `{text}`"), None)),
    }
}

fn entries(
    f: &Field<'_>,
    wanted: &str,
    is_valid: impl Fn(&str, &str) -> bool,
) -> Result<BTreeMap<String, String>, DocumentError> {
    let mut all = BTreeMap::new();
    for (name, item) in f.entries("a table of strings", MAX_ENTRIES)? {
        let value = item.scalar("a string")?;
        if !is_valid(name, &value) {
            return Err(item.error(format_args!("must be {wanted}"), None));
        }
        all.insert(name.to_string(), value);
    }
    Ok(all)
}

fn host_name(f: &Field<'_>, most: usize) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    if is_host_name(text, most) {
        return Ok(text.to_string());
    }
    let hint = format!("use letters, digits, `.`, `_` and `-`, at most {most}");
    Err(f.hinted(format_args!("must be a host name, not `{text}`"), hint))
}

fn is_host_name(text: &str, most: usize) -> bool {
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'-')
    };
    text.len() <= most && text.split('.').all(is_part)
}
