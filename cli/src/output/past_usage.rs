//! What tasks have used over time (`covey usage --since`).

use wire::{
    series::{PastUsage, PastUsageItem},
    usage::UsageBy,
};

use super::{
    notes,
    table::{RowStyle, Table},
    task_name, text,
    units::{bytes, cpu},
};

pub(crate) fn past_usage(usage: &PastUsage) -> String {
    let since = text(usage.since.replace(".000Z", "Z"));
    if usage.items.is_empty() {
        return format!("no task was measured since {since}\n") + &notes(&usage.coverage);
    }
    let by = usage.by.as_str().to_uppercase();
    let mut table = Table::new(&[
        &by,
        ">HOURS",
        ">CPU LIMIT",
        ">RESERVED",
        ">USED",
        ">PEAK",
        ">MEM LIMIT",
        ">RESERVED",
        ">USED",
        ">PEAK",
    ]);
    for item in &usage.items {
        let is_owned = matches!(usage.by, UsageBy::Job | UsageBy::Task);
        let name = if is_owned { task_name(&item.name) } else { text(&item.name) };
        table.row(RowStyle::Plain, row(name, std::slice::from_ref(item)));
    }
    table.row(RowStyle::Done, row("total".to_owned(), &usage.items));
    let truncated = if usage.truncated { "note: there are more; the last names are left out\n" } else { "" };
    format!(
        "{}\nSince {since}. CPU is in core-hours, memory in GiB-hours.\n\
         HOURS is how long the tasks ran together. PEAK is the most that one task used.\n{truncated}{}",
        table.render(""),
        notes(&usage.coverage)
    )
}

fn row(name: String, items: &[PastUsageItem]) -> [String; 10] {
    let peak = |of: fn(&PastUsageItem) -> u64| items.iter().map(of).max().unwrap_or(0);
    let sum = |of: fn(&PastUsageItem) -> f64| match items.iter().map(of).sum::<f64>() {
        hours @ 100.0.. => format!("{hours:.0}"),
        hours @ 1.0.. => format!("{hours:.1}"),
        hours => format!("{hours:.3}"),
    };
    [
        name,
        sum(|item| item.task_seconds as f64 / 3600.0),
        sum(|item| item.cpu_core_hours.limit),
        sum(|item| item.cpu_core_hours.reservation),
        sum(|item| item.cpu_core_hours.usage),
        cpu(peak(|item| item.peak_cpu_milli)),
        sum(|item| item.memory_gib_hours.limit),
        sum(|item| item.memory_gib_hours.reservation),
        sum(|item| item.memory_gib_hours.usage),
        bytes(peak(|item| item.peak_memory_bytes)),
    ]
}
