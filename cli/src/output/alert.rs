//! Alerts (`covey alert`), and the metrics of a task (`covey metrics`).

use std::time::SystemTime;

use wire::monitoring::{AlertStatus, Alerts, AlertsChanged, MetricSeries, ReceiverItem, TaskMetrics};

use super::{
    full_name, joined, notes, optional,
    table::{RowStyle, Table},
    text,
    units::age,
};

const NO_RECEIVER: &str = "the cell has no receiver, so nothing is sent: see `covey alert set --help`";

pub(crate) fn alerts(all: &Alerts) -> String {
    let mut alerts = Table::fitting(&["ALERT", "ABOUT", "STATUS", "SINCE", "CAUSE"], false);
    for item in &all.list.items {
        let style = match item.status.known() {
            Some(AlertStatus::Firing) => RowStyle::Error,
            Some(AlertStatus::Resolved) => RowStyle::Done,
            Some(AlertStatus::Pending) | None => RowStyle::InProgress,
        };
        let about =
            item.job.as_ref().map_or_else(|| text(&item.subject), |job| full_name(&item.owner, job, None));
        let since = age(&item.since, SystemTime::now());
        alerts.row(style, [text(&item.rule), about, text(&item.status), since, text(&item.cause)]);
    }
    let (mut rules, mut errors) = (Table::fitting(&["RULE", "JOB", "FROM", "WHEN"], false), String::new());
    for rule in &all.rules {
        let name = full_name(&rule.owner, &rule.name, None);
        let style = if rule.error.is_some() { RowStyle::Error } else { RowStyle::Plain };
        rules.row(style, [name, optional(rule.job.as_ref()), text(&rule.source), text(&rule.condition)]);
        errors.extend(rule.error.as_ref().map(|why| format!("note: {}\n", text(why))));
    }
    let tables =
        [alerts.render("no alert fires"), rules.render("no rules") + &errors, receivers(&all.receivers)];
    tables.join("\n") + &notes(&all.list.coverage)
}

fn receivers(all: &[ReceiverItem]) -> String {
    let (mut table, mut errors) =
        (Table::fitting(&["RECEIVER", "KIND", ">WAITING", "OWNERS", "AT"], false), String::new());
    for it in all {
        let owners = if it.owners.is_empty() { "all".into() } else { joined(&it.owners, " ") };
        let style = if it.error.is_some() { RowStyle::Error } else { RowStyle::Plain };
        table.row(
            style,
            [text(&it.name), text(&it.kind), it.waiting.to_string(), owners, optional(it.origin.as_ref())],
        );
        if let (Some(why), Some(since)) = (&it.error, &it.failing_since) {
            let since = age(since, SystemTime::now());
            errors += &format!("note: requests to {} began to fail {since}: {}\n", text(&it.name), text(why));
        }
    }
    table.render(NO_RECEIVER) + &errors
}

/// `verb`: what was done.
pub(crate) fn alerts_changed(done: &AlertsChanged, verb: &str) -> String {
    let named = [("rule", &done.rules), ("receiver", &done.receivers)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty());
    let plural = |names: &[String]| if names.len() == 1 { "" } else { "s" };
    let named: Vec<_> =
        named.map(|(what, names)| format!("the {what}{} {}", plural(names), joined(names, ", "))).collect();
    let note = if done.has_receiver { String::new() } else { format!("note: {NO_RECEIVER}\n") };
    format!("{} {}\n{note}", if done.changed { verb } else { "unchanged:" }, named.join(" and "))
}

pub(crate) fn metrics(all: &TaskMetrics) -> String {
    let is_kept = !all.times_ms.is_empty();
    let head: &[&str] =
        if is_kept { &[">VALUE", ">NOW", ">MIN", ">MAX", "SERIES"] } else { &[">VALUE", "SERIES"] };
    let mut table = Table::fitting(head, false);
    for MetricSeries { name, counter, value, points } in &all.items {
        let known = || points.iter().flatten().copied();
        let recent = [points.last().copied().flatten(), known().reduce(f32::min), known().reduce(f32::max)];
        let shown = |point: f32| format!("{}{}", number(point.into()), if *counter { "/s" } else { "" });
        let recent = recent.into_iter().filter(|_| is_kept).map(|point| optional(point.map(shown)));
        table.row(
            RowStyle::Plain,
            [optional(value.map(number))].into_iter().chain(recent).chain([text(name)]),
        );
    }
    let mut all_text = table.render(&format!("none of the task's {} series is selected", all.series));
    if all.truncated {
        let hint =
            if is_kept { "`keep` in its `metrics` chooses others" } else { "add conditions on labels" };
        all_text += &format!("note: these are {} of its {} series; {hint}\n", all.items.len(), all.series);
    }
    all_text
        .extend(all.error.as_ref().map(|why| format!("note: the last reading has failed: {}\n", text(why))));
    all_text
}

/// With three decimals at most, unless it is very large or small.
fn number(value: f64) -> String {
    if value != 0.0 && !(0.001..1e15).contains(&value.abs()) {
        return format!("{value:.2e}");
    }
    format!("{value:.3}").trim_end_matches('0').trim_end_matches('.').to_owned()
}
