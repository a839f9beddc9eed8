//! Formats amounts, times and exits for people.

use std::time::SystemTime;

use api::documents::task::Exit;
use model::{resources::Resources, task::Cause};

use super::text;
pub(super) use crate::prose::rough_time;

/// Formats an amount with its unit.
pub(super) type Format = fn(u64) -> String;

/// The resources that tables show: heading, name in documents, format.
pub(super) const RESOURCES: [(&str, &str, Format); 2] =
    [("CPU", "cpu_milli", cpu), ("MEMORY", "memory_bytes", bytes)];

/// Formats thousandths of a core: `250m`, `2`, `1.5`.
pub(super) fn cpu(milli: u64) -> String {
    match (milli / 1000, milli % 1000) {
        (0, 0) => "0".to_owned(),
        (0, milli) => format!("{milli}m"),
        (cores, 0) => cores.to_string(),
        (cores, rest) => format!("{cores}.{}", format!("{rest:03}").trim_end_matches('0')),
    }
}

/// Formats bytes: `64.0 MiB`.
pub(super) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut amount = bytes as f64;
    let mut unit = 0;
    // 1023.96 would be rounded to 1024.0.
    while amount >= 1023.95 && unit + 1 < UNITS.len() {
        amount /= 1024.0;
        unit += 1;
    }
    format!("{amount:.1} {}", UNITS[unit])
}

/// The formatted amount of a resource; `-` if it is unknown.
pub(super) fn amount(of: &Resources, resource: &str, unit: Format) -> String {
    known(of.0.get(resource).copied(), unit)
}

/// The formatted limit of a task that is on a node.
pub(super) fn limit(limits: &Resources, resource: &str, unit: Format) -> String {
    limits.0.get(resource).copied().map_or_else(|| "none".to_owned(), unit)
}

/// Summarizes the names of the automatic resources for a narrow column.
pub(super) fn automatic(names: &[String]) -> String {
    match names {
        [] => "-".to_owned(),
        [name] => text(name),
        _ => "both".to_owned(),
    }
}

/// A formatted amount; `-` if it is unknown.
pub(super) fn known(amount: Option<u64>, unit: Format) -> String {
    amount.map_or_else(|| "-".to_owned(), unit)
}

/// The age of a time in RFC 3339: `3m ago`.
pub(super) fn age(time: &str, now: SystemTime) -> String {
    let Ok(time) = humantime::parse_rfc3339_weak(time) else { return "-".to_owned() };
    // The time may be slightly in the future, as clocks of machines differ.
    let (age, unit) = rough_time(now.duration_since(time).unwrap_or_default().as_secs());
    format!("{age}{unit:.1} ago")
}

/// A time in RFC 3339 without its milliseconds.
pub(super) fn whole_seconds(time: &str) -> String {
    text(time.split_once('.').map_or_else(|| time.to_owned(), |(seconds, _)| format!("{seconds}Z")))
}

/// Describes how a task ended: `exited with code 3`, `killed by SIGKILL: memory limit reached`. `None` if it has not run.
pub(crate) fn describe_exit(exit: Option<&Exit>) -> Option<String> {
    let exit = exit?;
    let how = match (exit.code, exit.signal) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("killed by {}", signal_name(signal)),
        // The task never ran.
        (None, None) if exit.cause.is(Cause::Exited) => return None,
        (None, None) => "ended".to_owned(),
    };
    let Some(cause) = exit.cause.known() else { return Some(format!("{how}: {}", text(&exit.cause))) };
    let cause = match cause {
        Cause::Exited => return Some(how),
        Cause::Stopped => "stopped on request",
        Cause::Unhealthy => "its health checks failed",
        Cause::OomLimit => "memory limit reached",
        Cause::Reclaimed => "evicted because the node needed its resources for other tasks",
        Cause::OomHost => "the machine ran out of memory",
        Cause::Preempted => "preempted by a task of higher priority",
        Cause::Disk => "used too much disk",
        Cause::NodeLost => "its lease has ended",
        Cause::Shutdown => "its machine was shut down",
        Cause::ShimLost => "exit status unknown: its machine went down, or its shim was killed",
    };
    Some(format!("{how}: {cause}"))
}

/// The signals of Linux, starting at 1. The client's own system may number them differently.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE",
    "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ",
    "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

fn signal_name(signal: i32) -> String {
    let known = (1..).zip(SIGNALS).find(|(number, _)| *number == signal);
    known.map_or_else(|| format!("signal {signal}"), |(_, name)| format!("SIG{name}"))
}
