//! Quotas (`covey user quota`).

use api::{
    documents::{
        Single,
        cell::{Bounds, NodeLimit, Quota, QuotaChange, Quotas},
    },
    quota::QuotaName,
};
use ledger::Share;
use model::{
    obstacle::{format_amount, resource_name},
    resources::{DISK, Resources},
};

use crate::output::{
    joined, notes, optional,
    table::{Table, paragraph},
    text,
};

/// One limit of one owner.
struct Row {
    owner: String,
    name: String,
    /// Absent if the use was not measured.
    used: Option<String>,
    limit: String,
    note: Option<String>,
}

/// Lists the quotas that an admin has set.
pub(crate) fn quotas(all: &Single<Quotas>) -> String {
    let mut rows: Vec<Row> = all.document.items.iter().flat_map(band_rows).collect();
    rows.extend(all.document.bounds.iter().flat_map(custom_rows));
    rows.sort_by(|a, b| a.owner.cmp(&b.owner));
    table(&rows) + &promises(&all.document) + &notes(&all.coverage)
}

/// Lists the quotas of one owner, including the defaults. `all` must contain no other owner.
pub(crate) fn quotas_of_owner(owner: &str, all: &Single<Quotas>, measured: &[NodeLimit]) -> String {
    let without_jobs = Bounds { owner: owner.to_owned(), limits: Share::DEFAULT_BOUNDS, ..Bounds::default() };
    let bounds = all.document.bounds.first().unwrap_or(&without_jobs);
    let mut rows: Vec<Row> = all.document.items.iter().flat_map(band_rows).collect();
    rows.extend(QuotaName::ALL.iter().copied().filter_map(|name| named_row(bounds, name, measured)));
    table(&rows) + &notes(&all.coverage)
}

/// Shows the result of changing a quota that has no band.
pub(crate) fn custom_quotas(owner: &Bounds) -> String {
    let rows = custom_rows(owner);
    if rows.is_empty() {
        return format!(
            "{} is back to the default quotas; quotas for bands are unchanged",
            text(&owner.owner)
        );
    }
    table(&rows)
}

fn table(rows: &[Row]) -> String {
    Table::fitting(rows, false)
        .column("OWNER", |row| text(&row.owner))
        .column("QUOTA", |row| text(&row.name))
        .column(">USED", |row| optional(row.used.as_ref()))
        .column(">LIMIT", |row| text(&row.limit))
        .column("NOTE", |row| optional(row.note.as_ref()))
        .render("no quotas are set; `covey user quota ls OWNER` shows an owner's defaults")
}

fn band_rows(quota: &Quota) -> Vec<Row> {
    let row = |(resource, limit): (&String, &u64)| Row {
        owner: quota.owner.clone(),
        name: format!("{} {}", text(&quota.band), resource_name(resource)),
        used: Some(format_amount(resource, quota.used.get(resource))),
        limit: format_amount(resource, *limit),
        note: quota.until.as_ref().map(|time| format!("until {time}")),
    };
    quota.limits.0.iter().map(row).collect()
}

fn custom_rows(owner: &Bounds) -> Vec<Row> {
    let names = QuotaName::ALL.iter().copied().filter(|name| name.custom_limit(owner).is_some());
    names.filter_map(|name| named_row(owner, name, &[])).collect()
}

/// Returns `None` if the limit is a default that only a node or the store knows, and nobody has measured it.
fn named_row(owner: &Bounds, name: QuotaName, measured: &[NodeLimit]) -> Option<Row> {
    let fullest = measured.iter().find(|node| QuotaName::of_measured(node) == Some(name));
    let custom = name.custom_limit(owner);
    let limit = fullest.map(|node| node.limit).or(custom).or(name.in_share(owner.limits))?;
    let used = fullest.map(|node| node.used).or(name.in_share(owner.used));
    let amount = |value: u64| if name.is_size() { format_amount(DISK, value) } else { value.to_string() };
    let note = match (custom, fullest) {
        (Some(set), Some(node)) if set > node.limit => {
            Some(format!("all that {} has; set to {}", node.node, amount(set)))
        }
        (Some(_), Some(node)) => Some(format!("on {}", node.node)),
        (None, Some(node)) => Some(format!("default, on {}", node.node)),
        (Some(_), None) => None,
        (None, None) => Some("default".to_owned()),
    };
    Some(Row {
        owner: owner.owner.clone(),
        name: name.to_string(),
        used: used.map(amount),
        limit: amount(limit),
        note,
    })
}

/// Compares the quotas that promise capacity with what the cell has.
fn promises(quotas: &Quotas) -> String {
    let Quotas { capacity, promised, .. } = quotas;
    let mut all = capacity.clone();
    all.add(promised);
    let part = |name: &String| {
        let given = format_amount(name, promised.get(name));
        format!("{} {given} of {}", resource_name(name), format_amount(name, capacity.get(name)))
    };
    let parts = text(joined(all.0.keys().map(part), ", "));
    paragraph(&format!("capacity promised to production and monitoring: {parts}"))
}

pub(crate) fn quota_changed(quota: &QuotaChange, limits: &Resources) -> String {
    let owner = text(&quota.owner);
    let band = text(&quota.band);
    let limits = amounts(limits);
    let already = if quota.changed { "" } else { "already " };
    format!("{owner} {already}has this quota in the band {band}: {limits}; other resources have no limit")
}

/// Each resource with its amount.
pub(crate) fn amounts(of: &Resources) -> String {
    let one =
        |(name, amount): (&String, &u64)| format!("{} {}", resource_name(name), format_amount(name, *amount));
    joined(of.0.iter().map(one), ", ")
}

pub(crate) fn quota_removed(quota: &QuotaChange) -> String {
    format!("{} has no quota in the band {} any more", text(&quota.owner), text(&quota.band))
}
