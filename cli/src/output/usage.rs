//! Limits, reservations and usage (`covey usage`).

use std::borrow::Cow;

use placement::{
    resources::{CPU, MEMORY, Resources},
    task::ResourcePressure,
};
use wire::documents::usage::{
    BandUsage, Evictions, JobUsage, NodeUsage, Notice, NoticeCount, Share, TaskUsage, Usage, UsageItems,
};

use super::{
    counted, full_name, notes, optional, printable,
    table::{RowStyle, Table, paragraph},
    text,
    units::{Format, RESOURCES, bytes, cpu, known},
};

/// An amount of a resource. `None` if it is unknown.
type Amount = fn(&Share, &str) -> Option<u64>;

/// The amounts that are shown for each resource, with their headings.
const AMOUNTS: [(&str, Amount); 4] = [
    ("LIMIT", |share, resource| share.limit.0.get(resource).copied()),
    ("RESERVED", |share, resource| share.reservation.0.get(resource).copied()),
    ("USED", |share, resource| share.used(resource)),
    ("RECLAIMED", |share, resource| share.reclaimed.0.get(resource).copied()),
];

pub(crate) fn usage(document: &Usage, wide: bool) -> String {
    let total = &document.cell.total;
    let (by, rows): (&str, Vec<Vec<String>>) = match &document.items {
        UsageItems::Band(items) => return usage_by_band(document, items, wide),
        UsageItems::Owner(items) => {
            ("OWNER", items.iter().map(|item| row(&text(&item.owner), &item.share, None)).collect())
        }
        UsageItems::Job(items) => {
            let name = |job: &JobUsage| full_name(&job.owner, &job.job, None);
            ("JOB", items.iter().map(|item| row(&name(item), &item.share, None)).collect())
        }
        UsageItems::Node(items) => {
            ("NODE", items.iter().map(|item| row(&optional(item.node.as_ref()), &item.share, None)).collect())
        }
        UsageItems::Task(items) => {
            let name = |task: &TaskUsage| full_name(&task.owner, &task.job, Some(task.index));
            ("TASK", items.iter().map(|item| row(&name(item), &item.share, None)).collect())
        }
    };
    let reasons = match &document.items {
        UsageItems::Node(nodes) => predictions(nodes),
        _ => String::new(),
    };
    let mut table = table(by, false, wide);
    rows.into_iter().for_each(|row| table.row(RowStyle::Plain, row));
    table.row(RowStyle::Done, row("total", &total.share, None));
    table.render("")
        + &reasons
        + &other_resources(&total.share)
        + &capacity(document)
        + &notes(&document.coverage)
}

/// With evictions, pressure and termination notices.
fn usage_by_band(document: &Usage, bands: &[BandUsage], wide: bool) -> String {
    let mut table = table("BAND", true, wide);
    for band in bands {
        table.row(RowStyle::Plain, row(&text(&band.band), &band.share, Some(&band.evicted)));
    }
    let cell = &document.cell;
    table.row(RowStyle::Done, row("total", &cell.total.share, Some(&cell.total.evicted)));
    table.render("")
        + &other_resources(&cell.total.share)
        + &capacity(document)
        + &pressure(bands)
        + &termination_notice(&cell.total.notice)
        + &notes(&document.coverage)
}

fn table(by: &str, evictions: bool, wide: bool) -> Table {
    let mut head = vec![by.to_owned(), ">TASKS".to_owned()];
    for (resource, ..) in RESOURCES {
        head.extend(AMOUNTS.iter().enumerate().map(|(n, (name, _))| match n {
            0 => format!(">{resource} {name}"),
            // The difference of two others.
            3 => format!("+>{name}"),
            _ => format!(">{name}"),
        }));
    }
    head.extend(evictions.then(|| ">EVICTED".to_owned()));
    Table::fitting(&head.iter().map(String::as_str).collect::<Vec<_>>(), wide)
}

fn row(name: &str, share: &Share, evicted: Option<&Evictions>) -> Vec<String> {
    let mut cells = vec![name.to_owned(), share.tasks.to_string()];
    for (_, resource, unit) in RESOURCES {
        cells.extend(AMOUNTS.iter().map(|(_, amount)| known(amount(share, resource), unit)));
    }
    cells.extend(evicted.map(|evicted| evicted.day.to_string()));
    cells
}

/// One line for each node: the most that its tasks are expected to use, and why.
fn predictions(nodes: &[NodeUsage]) -> String {
    let line = |node: &NodeUsage| {
        let (peak, measured) = (node.predicted.as_ref()?, node.measured.as_ref()?);
        let untested = node.untested.as_ref()?;
        let one = |(name, resource, unit): &(&str, &str, Format)| {
            let [peak, measured, untested] = [peak, measured, untested].map(|of| of.get(resource));
            let why = match peak >= node.share.limit.get(resource) {
                true => "the tasks' limits".to_owned(),
                false => reason(peak, measured, untested, node.observed_s.unwrap_or(0)),
            };
            format!("{} {name} ({why})", unit(peak))
        };
        let both =
            [("CPU", CPU, cpu as Format), ("memory", MEMORY, bytes)].iter().map(one).collect::<Vec<_>>();
        let idle = node.idle_cpu_milli.map(|idle| {
            format!("  {} of that CPU is idle now, and available to batch and free tasks\n", cpu(idle))
        });
        Some(format!(
            "{} expects at most {}\n{}",
            optional(node.node.as_ref()),
            both.join(", "),
            idle.unwrap_or_default()
        ))
    };
    nodes.iter().filter(|node| node.share.tasks > 0).filter_map(line).collect()
}

/// The parts of a prediction: `peak of 3 days + 12 % margin + 4 % for young tasks`.
fn reason(peak: u64, measured: u64, untested: u64, observed_s: u64) -> String {
    let time = match observed_s {
        0..=119 => format!("{observed_s} seconds"),
        120..=7199 => format!("{} minutes", observed_s / 60),
        7200..=172_799 => format!("{} hours", observed_s / 3600),
        _ => format!("{} days", observed_s / 86_400),
    };
    let part = |amount: u64, of: &str| match (100 * amount).checked_div(measured) {
        Some(percent @ 1..) => format!(" + {percent} % {of}"),
        _ => String::new(),
    };
    let margin = peak.saturating_sub(measured).saturating_sub(untested);
    format!("peak of {time}{}{}", part(margin, "margin"), part(untested, "for young tasks"))
}

/// One line for each further resource that has limits.
fn other_resources(total: &Share) -> String {
    let others = total.limit.0.iter().filter(|(name, _)| RESOURCES.iter().all(|(_, known, _)| known != name));
    let line = |(name, limit): (&String, &u64)| {
        let unit = |amount: u64| if name.ends_with("_bytes") { bytes(amount) } else { amount.to_string() };
        let used = total.used(name).unwrap_or(0);
        let short = name.strip_suffix("_bytes").unwrap_or(name);
        format!("{}: limits {}, used {}\n", printable(short), unit(*limit), unit(used))
    };
    others.map(line).collect()
}

/// The pressure on each band: the share of time in which its tasks wait. Empty if it is below 1 %.
fn pressure(bands: &[BandUsage]) -> String {
    let of = |band: &BandUsage| {
        let pressure = band.pressure.unwrap_or_default();
        let share = |(what, permille): &(&str, Waiting)| {
            let percent = permille(&pressure).unwrap_or(0) / 10;
            (percent > 0).then(|| format!("{what} {percent} %"))
        };
        let all: Vec<String> = WAITING.iter().filter_map(share).collect();
        (!all.is_empty()).then(|| format!("{} {}", text(&band.band), all.join(", ")))
    };
    let all: Vec<String> = bands.iter().filter_map(of).collect();
    match all.is_empty() {
        true => String::new(),
        false => paragraph(&format!("pressure (time spent waiting, on the worst node): {}", all.join("; "))),
    }
}

/// A share of time, in thousandths.
type Waiting = fn(&ResourcePressure) -> Option<u64>;

const WAITING: [(&str, Waiting); 3] = [
    ("CPU", |pressure| pressure.waits_for_cpu_permille),
    ("memory", |pressure| pressure.waits_for_memory_permille),
    ("IO", |pressure| pressure.waits_for_io_permille),
];

/// How many terminated tasks had their whole grace period.
fn termination_notice(notice: &Notice) -> String {
    let NoticeCount { terminated, with_full_grace } = notice.all;
    if terminated == 0 {
        return String::new();
    }
    // Rounded down, so that 100 % means all.
    let permille = u64::from(with_full_grace) * 1000 / u64::from(terminated);
    let percent = match permille % 10 {
        0 => format!("{} %", permille / 10),
        tenths => format!("{}.{tenths} %", permille / 10),
    };
    let short = notice.causes.iter().filter(|(_, sum)| sum.with_full_grace < sum.terminated);
    let short: Vec<String> = short
        .map(|(cause, sum)| format!("{} {}", sum.terminated - sum.with_full_grace, cause_name(cause)))
        .collect();
    let short = if short.is_empty() { String::new() } else { format!("; exceptions: {}", short.join(", ")) };
    paragraph(&format!(
        "notice: {with_full_grace} of {terminated} tasks terminated in the last 24 hours had their full grace period ({percent}){short}"
    ))
}

/// The cause as texts name it: `reclaimed` also means limits minus reservations.
fn cause_name(cause: &str) -> Cow<'_, str> {
    if cause == "reclaimed" { "evicted".into() } else { printable(cause) }
}

/// The capacity of the cell, and what new tasks may request.
fn capacity(document: &Usage) -> String {
    let amounts = |of: &Resources| format!("{} CPU, {}", cpu(of.get(CPU)), bytes(of.get(MEMORY)));
    let nodes = counted(document.nodes, "node");
    let cell = &document.cell;
    let kept = match cell.prod_reserve.get(MEMORY) {
        0 => String::new(),
        kept => format!(" ({} more are kept free for production)", bytes(kept)),
    };
    paragraph(&format!(
        "capacity of {nodes}: {}; available for production: {}; for batch and free: {}{kept}",
        amounts(&cell.capacity),
        amounts(&cell.available.prod),
        amounts(&cell.available.non_prod),
    ))
}
