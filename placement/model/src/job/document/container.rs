//! Parses the keys of `[task]` that configure the container.

use std::{collections::BTreeMap, net::IpAddr};

use super::{
    DAY_MS, MAX_MEMORY, bytes, duration,
    monitoring::{OWN_ENDPOINT, own_endpoint},
    task::{MAX_DISK, command, env},
    unique,
};
use crate::job::{
    container::{
        Class, Container, DeviceMapping, HostNamespace, Io, Network, OnNodeLoss, Privileges, Process,
        ProcessKind, Source, Ulimit, Volume,
    },
    field::{DocumentError, Field, Table},
    keys::{IO, PRIVILEGES, PROCESS, SIGNAL, VOLUME},
    name,
    signal::{PressureResource, Signal, SignalSource},
};

const MAX_VOLUMES: usize = 32;
const MAX_PROCESSES: usize = 16;
const MAX_GROUPS: usize = 64;
const MAX_DNS_ENTRIES: usize = 16;
const MAX_PIDS: u64 = 4 << 20;
const MAX_IOPS: u64 = 10_000_000;
const MIN_BANDWIDTH: u64 = 4096;
const MIN_LOG: u64 = 64 << 10;
const MAX_LOG: u64 = 1 << 40;

/// The capabilities of Linux, up to 6.x.
const CAPABILITIES: &str = "AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN DAC_OVERRIDE \
    DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD NET_ADMIN \
    NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN SYS_BOOT SYS_CHROOT \
    SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM";

/// The resource limits of Linux.
const ULIMITS: &str =
    "as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";

/// Applies the keys that are present to `container`.
pub(super) fn read(table: &Table<'_>, container: &mut Container) -> Result<(), DocumentError> {
    let networks = [("host", Network::Host), ("private", Network::Private), ("none", Network::None)];
    let classes = [("latency", Class::Latency), ("batch", Class::Batch)];
    table.read("user", &mut container.user, user)?;
    table.read("workdir", &mut container.workdir, absolute)?;
    table.read("network", &mut container.network, |f| f.one_of(&networks))?;
    table.read("dns_servers", &mut container.dns_servers, dns_servers)?;
    table.read("dns_search", &mut container.dns_search, dns_search)?;
    table.read("dns_options", &mut container.dns_options, dns_options)?;
    table.read("groups", &mut container.groups, groups)?;
    table.read("drop_capabilities", &mut container.drop_capabilities, drop_capabilities)?;
    table.read("ulimits", &mut container.ulimits, ulimits)?;
    table.read("pids", &mut container.pids, |f| f.integer(1..=MAX_PIDS))?;
    table.read("io", &mut container.io, io)?;
    table.read("class", &mut container.class, |f| f.one_of(&classes))?;
    table.read("signal", &mut container.signal, signal)?;
    table.read("logs", &mut container.log_bytes, |f| bytes(f, "64MiB", MIN_LOG..=MAX_LOG))?;
    table.read("volumes", &mut container.volumes, volumes)?;
    table.read("process", &mut container.processes, processes)?;
    table.read("privileges", &mut container.privileges, privileges)
}

fn io(f: &Field<'_>) -> Result<Io, DocumentError> {
    let table = f.table(&IO)?;
    let mut io = Io::default();
    table.read("iops", &mut io.iops, |f| f.integer(1..=MAX_IOPS))?;
    table.read("bandwidth", &mut io.bandwidth, |f| bytes(f, "64MiB", MIN_BANDWIDTH..=MAX_MEMORY))?;
    Ok(io)
}

const MAX_ABOVE: u64 = 1 << 53;

fn signal(f: &Field<'_>) -> Result<Signal, DocumentError> {
    let table = f.table_allowing(&SIGNAL, OWN_ENDPOINT)?;
    let of = match (table.get("pressure"), table.get("metric")) {
        (Some(f), None) => {
            table.refuse(OWN_ENDPOINT, "has no effect with `pressure`", "leave it out")?;
            let resources = [
                ("cpu", PressureResource::Cpu),
                ("memory", PressureResource::Memory),
                ("io", PressureResource::Io),
            ];
            SignalSource::Pressure { pressure: f.one_of(&resources)? }
        }
        (None, Some(f)) => SignalSource::Metric { endpoint: own_endpoint(&table)?, metric: metric(&f)? },
        _ => {
            let hint = "for instance pressure = \"cpu\", or metric = \"queue_length\"";
            return Err(f.hinted("must have either `pressure` or `metric`, but not both", hint));
        }
    };
    let most = if matches!(of, SignalSource::Pressure { .. }) { 99 } else { MAX_ABOVE };
    let above = table.required("above", "give the threshold: above = 10")?.integer(0..=most)?;
    let for_ms = table.get("for").map_or(Ok(3_000), |f| duration(&f, 1_000..=DAY_MS))?;
    Ok(Signal { source: of, above, for_ms })
}

fn metric(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    let fits = |b: u8| b.is_ascii_alphanumeric() || b == b'_' || b == b':';
    match (1..=200).contains(&text.len()) && text.bytes().all(fits) {
        true => Ok(text.to_string()),
        false => Err(f.hinted(
            format_args!("must be the name of a metric, not `{text}`"),
            "a signal cannot select series by their labels",
        )),
    }
}

fn user(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.scalar("a user such as \"app\" or \"1000:1000\"")?;
    let part = |part: &str| part.len() <= 64 && name::is_plain(part);
    let mut parts = text.split(':');
    if parts.clone().count() <= 2 && parts.all(part) {
        return Ok(text);
    }
    Err(f.error(format_args!("must be USER or USER:GROUP, not `{text}`"), None))
}

/// Parses an absolute path that does not contain `..`.
pub(super) fn absolute(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    let clean = text.starts_with('/') && text.len() <= 4096 && !text.contains('\0');
    if clean && text.split('/').all(|part| part != "..") {
        return Ok(text.to_string());
    }
    Err(f.error(format_args!("must be an absolute path without `..`, not `{text}`"), None))
}

/// Parses a relative path that does not contain `..`.
fn relative(f: &Field<'_>) -> Result<String, DocumentError> {
    let text = f.text("a string")?;
    let clean = !text.starts_with('/') && (1..=1024).contains(&text.len()) && !text.contains('\0');
    if clean && text.split('/').all(|part| part != "..") {
        return Ok(text.to_string());
    }
    Err(f.error(format_args!("must be a relative path without `..`, not `{text}`"), None))
}

/// Whether every container mounts this path itself. Other paths below `/dev` are allowed, so that `/dev/shm`
/// can be replaced by a larger one.
pub(super) fn reserved(path: &str) -> bool {
    let mut parts = path.split('/').filter(|part| !part.is_empty() && *part != ".");
    match (parts.next(), parts.next()) {
        (Some("proc" | "sys"), _) => true,
        (Some("dev"), below) => matches!(below, None | Some("pts")),
        _ => false,
    }
}

const MIN_VOLUME_BYTES: u64 = 1 << 20;

fn volumes(f: &Field<'_>) -> Result<Vec<Volume>, DocumentError> {
    let mut out: Vec<Volume> = Vec::new();
    let mut paths = Vec::new();
    for item in f.list("a list of tables such as [{ name = \"data\", path = \"/data\" }]", MAX_VOLUMES)? {
        let table = item.table(&VOLUME)?;
        let at = table.required("path", "say where it is mounted: path = \"/data\"")?;
        let path = absolute(&at)?;
        if path.split('/').all(|part| part.is_empty() || part == ".") {
            return Err(at.error("cannot be the whole root", None));
        }
        if reserved(&path) {
            let hint = "every container mounts these itself";
            return Err(at.hinted(format_args!("cannot be `{path}`"), hint));
        }
        unique(&mut paths, &path, &at)?;
        let source = match ["name", "tmpfs", "host", "shared", "image", "nfs"].map(|key| table.get(key)) {
            [Some(f), None, None, None, None, None] => {
                let text = f.text("a string")?;
                if !name::is_label(text) {
                    let hint = "a lower-case letter, then lower-case letters, digits and -, at most 63";
                    return Err(f.hinted(format_args!("cannot be `{text}`"), hint));
                }
                Source::Name(text.to_string())
            }
            [None, Some(f), None, None, None, None] => Source::Tmpfs(bytes(&f, "64MiB", 4096..=MAX_MEMORY)?),
            [None, None, Some(f), None, None, None] => Source::Host(absolute(&f)?),
            [None, None, None, Some(f), None, None] => Source::Shared(super::label(&f)?),
            [None, None, None, None, Some(f), None] => Source::Image(super::stack::image_with_digest(&f)?),
            [None, None, None, None, None, Some(f)] => Source::Nfs(super::nfs::share(&f, &table)?),
            _ => {
                let hint = "name = \"data\" stays with the task's index, tmpfs = \"64MiB\" is memory, host = \"/path\" is the node's";
                let message = "needs one of `name`, `shared`, `tmpfs`, `host`, `image` and `nfs`";
                return Err(item.hinted(message, hint));
            }
        };
        refuse_keys_of_other_sources(&table, &source)?;
        let flag = |key: &str| table.flag(key).map(Option::unwrap_or_default);
        let size = table.get("size").map(|f| bytes(&f, "10GiB", MIN_VOLUME_BYTES..=MAX_DISK)).transpose()?;
        let policies = [("wait", OnNodeLoss::Wait), ("empty", OnNodeLoss::Empty)];
        let volume = Volume {
            path,
            source,
            write: flag("write")?,
            stay: flag("stay")?,
            read_only: flag("read_only")?,
            as_root: flag("as_root")?,
            no_links: flag("no_links")?,
            of_stack: flag("of_stack")?,
            per_task: flag("per_task")?,
            no_copy: flag("no_copy")?,
            subpath: table.get("subpath").map(|f| relative(&f)).transpose()?,
            size,
            on_node_loss: table.get("on_node_loss").map_or(Ok(OnNodeLoss::Wait), |f| f.one_of(&policies))?,
            mirrored: super::mirrors::is_mirrored(&table, size)?,
        };
        let settings = |mount: &Volume| (mount.size, mount.mirrored, mount.on_node_loss, mount.of_stack);
        if out.iter().any(|other| other.source == volume.source && settings(other) != settings(&volume)) {
            let hint = "give all mounts of a volume the same `size`, `copies`, `on_node_loss` and `of_stack`";
            return Err(item.hinted("contradicts an earlier mount of the same volume", hint));
        }
        out.push(volume);
    }
    Ok(out)
}

fn refuse_keys_of_other_sources(table: &Table<'_>, source: &Source) -> Result<(), DocumentError> {
    let refuse = |keys: &[&str], hint: &str| table.refuse(keys, "is not for this kind of volume", hint);
    if !matches!(source, Source::Host(_)) {
        refuse(&["write", "stay", "as_root", "no_links"], "it is for `host`")?;
    }
    if !matches!(source, Source::Name(_) | Source::Nfs(_)) {
        refuse(&["read_only"], "only a volume with `name` or `nfs` can have this key")?;
    }
    if !matches!(source, Source::Nfs(_)) {
        refuse(&["options", "many_writers"], "it is for `nfs`")?;
    }
    if !matches!(source, Source::Name(_)) {
        refuse(
            &["subpath", "no_copy", "size", "copies", "of_stack", "per_task"],
            "only a volume with a `name` can have this key",
        )?;
        refuse(&["on_node_loss"], "it is for a volume with a `name`, whose data stays on one node")?;
    }
    Ok(())
}

fn processes(f: &Field<'_>) -> Result<Vec<Process>, DocumentError> {
    let mut out = Vec::new();
    let mut names = Vec::new();
    for item in f.list("a list of tables, [[task.process]]", MAX_PROCESSES)? {
        let table = item.table(&PROCESS)?;
        let called = table.required("name", "give the process a name")?;
        let name = called.text("a string")?;
        if !name::is_label(name) || name == "main" {
            let hint = "a lower-case letter, then lower-case letters, digits and -; `main` is the task's own command";
            return Err(called.hinted(format_args!("cannot be `{name}`"), hint));
        }
        unique(&mut names, name, &called)?;
        let kind = table.required("kind", "say when it runs: init, side, final, post_start or pre_stop")?;
        let kind = kind.one_of(&[
            ("init", ProcessKind::Init),
            ("side", ProcessKind::Side),
            ("final", ProcessKind::Final),
            ("post_start", ProcessKind::PostStart),
            ("pre_stop", ProcessKind::PreStop),
        ])?;
        let words = table.required("command", "say what it runs: command = [\"/bin/prepare\"]")?;
        let variables = table.get("env").map(|f| env(&f)).transpose()?;
        out.push(Process {
            name: name.to_string(),
            kind,
            command: command(&words)?,
            env: variables.into_iter().flatten().collect(),
            user: table.get("user").map(|f| user(&f)).transpose()?,
            workdir: table.get("workdir").map(|f| absolute(&f)).transpose()?,
        });
    }
    Ok(out)
}

fn privileges(f: &Field<'_>) -> Result<Privileges, DocumentError> {
    let table = f.table(&PRIVILEGES)?;
    let mut out = Privileges::default();
    if let Some(f) = table.get("capabilities") {
        for (text, item) in f.texts("a list such as [\"NET_ADMIN\"]", 64)? {
            unique(&mut out.capabilities, capability(text, &item)?, &item)?;
        }
    }
    if let Some(f) = table.get("devices") {
        for (text, item) in f.texts("a list such as [\"/dev/kvm\"]", 64)? {
            let path = absolute(&item)?;
            if !path.starts_with("/dev/") {
                return Err(item.error(format_args!("must be below /dev, not `{text}`"), None));
            }
            check_device_mapping(DeviceMapping::parse(&path), &item)?;
            unique(&mut out.devices, &path, &item)?;
        }
    }
    if let Some(f) = table.get("host_namespaces") {
        let namespaces = [
            ("pid", HostNamespace::Pid),
            ("ipc", HostNamespace::Ipc),
            ("uts", HostNamespace::Uts),
            ("cgroup", HostNamespace::Cgroup),
        ];
        for item in f.list("a list such as [\"pid\"]", namespaces.len())? {
            out.host_namespaces.insert(item.one_of(&namespaces)?);
        }
    }
    table.read("privileged", &mut out.privileged, Field::flag)?;
    out.new_privileges = out.privileged;
    table.read("host_users", &mut out.host_users, Field::flag)?;
    table.read("new_privileges", &mut out.new_privileges, Field::flag)?;
    table.read("no_seccomp", &mut out.no_seccomp, Field::flag)?;
    Ok(out)
}

fn check_device_mapping(mapping: DeviceMapping<'_>, item: &Field<'_>) -> Result<(), DocumentError> {
    let DeviceMapping { source, target, .. } = mapping;
    if source.split('/').chain(target.split('/')).any(|part| part == "..") {
        return Err(item.error("cannot contain `..`", None));
    }
    let is_standard = matches!(
        target.strip_prefix("/dev/"),
        Some("null" | "zero" | "full" | "random" | "urandom" | "tty" | "ptmx")
    );
    if target != source && (is_standard || target == "/" || reserved(target)) {
        let hint = "every container has its own; choose another path";
        return Err(item.hinted(format_args!("cannot replace `{target}`"), hint));
    }
    Ok(())
}

/// Returns the name of a capability without its `CAP_` prefix.
fn capability<'a>(text: &'a str, item: &Field<'_>) -> Result<&'a str, DocumentError> {
    let name = text.strip_prefix("CAP_").unwrap_or(text);
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_') {
        return Err(item.error(format_args!("must be a capability such as NET_ADMIN, not `{text}`"), None));
    }
    if name != "ALL" && !CAPABILITIES.split_whitespace().any(|known| known == name) {
        return Err(item.error(format_args!("cannot be `{text}`: Linux has no such capability"), None));
    }
    Ok(name)
}

fn drop_capabilities(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let mut out = Vec::new();
    for (text, item) in f.texts("a list such as [\"ALL\"]", 64)? {
        let name = capability(text, &item)?;
        unique(&mut out, name, &item)?;
    }
    Ok(out)
}

fn dns_servers(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    checked_list(f, "an IP address", MAX_DNS_ENTRIES, |text| text.parse::<IpAddr>().is_ok())
}

fn dns_search(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    checked_list(f, "a domain", MAX_DNS_ENTRIES, name::is_plain)
}

fn dns_options(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    checked_list(f, "a resolver option such as `ndots:2`", MAX_DNS_ENTRIES, |text| {
        text.splitn(2, ':').all(name::is_plain)
    })
}

fn groups(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    checked_list(f, "the name or number of a group", MAX_GROUPS, name::is_plain)
}

/// Parses a list of distinct values. `wanted` describes a valid item.
fn checked_list(
    f: &Field<'_>,
    wanted: &str,
    most: usize,
    is_valid: fn(&str) -> bool,
) -> Result<Vec<String>, DocumentError> {
    let mut out = Vec::new();
    for item in f.list("a list", most)? {
        let text = item.scalar(wanted)?;
        if !is_valid(&text) {
            return Err(item.error(format_args!("must be {wanted}, not `{text}`"), None));
        }
        unique(&mut out, &text, &item)?;
    }
    Ok(out)
}

fn ulimits(f: &Field<'_>) -> Result<BTreeMap<String, Ulimit>, DocumentError> {
    let mut out = BTreeMap::new();
    for (name, item) in f.entries("a table such as { nofile = 4096 }", 64)? {
        if !ULIMITS.split(' ').any(|known| known == name) {
            return Err(item.key_error("is not a resource limit", &format!("use one of: {ULIMITS}")));
        }
        out.insert(name.to_string(), ulimit(&item)?);
    }
    Ok(out)
}

fn ulimit(f: &Field<'_>) -> Result<Ulimit, DocumentError> {
    let wanted = "a number, \"unlimited\" or \"SOFT:HARD\"";
    let text = f.scalar(wanted)?;
    let number = |part: &str| match part {
        "unlimited" | "-1" => Some(u64::MAX),
        _ => part.parse::<u64>().ok(),
    };
    let (soft, hard) = text.split_once(':').unwrap_or((text.as_str(), text.as_str()));
    match (number(soft), number(hard)) {
        (Some(soft), Some(hard)) if soft <= hard => Ok(Ulimit { soft, hard }),
        (Some(_), Some(_)) => Err(f.error("has a soft limit above its hard limit", None)),
        _ => Err(f.error(format_args!("must be {wanted}, not `{text}`"), None)),
    }
}
