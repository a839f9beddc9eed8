//! The keys of a job that concern labels: those of nodes, and its own.

use std::collections::BTreeMap;

use super::{MAX_ITEMS, MAX_SPREAD_LABELS, unique};
use crate::job::{
    Constraint, Kind,
    field::{DocumentError, Field, Table},
    name::is_node_label,
};

/// The greatest sum of the weights in `prefer`.
const MAX_WEIGHT: u32 = 1000;
const MAX_TOLERATED: usize = 32;
/// Maximum number of labels on a job. Labels are kept few and small because one response lists all jobs with
/// their labels.
const MAX_JOB_LABELS: usize = 16;
const MAX_JOB_LABEL_BYTES: usize = 256;
const LABEL_SYNTAX: &str = "use letters, digits and . _ - / : +";

pub(super) fn require(f: &Field<'_>) -> Result<Vec<Constraint>, DocumentError> {
    let texts = f.texts("a list of strings such as [\"arch=x86_64\"]", MAX_ITEMS)?;
    texts.into_iter().map(|(text, item)| text.parse().map_err(|bad| item.invalid(bad))).collect()
}

/// Parses preferences such as `disk=ssd` or `disk=ssd weight 3`.
pub(super) fn prefer(f: &Field<'_>) -> Result<Vec<(Constraint, u32)>, DocumentError> {
    let mut all = Vec::new();
    for (text, item) in f.texts("a list of strings such as [\"arch=x86_64\"]", MAX_ITEMS)? {
        // A label or a value may be called `weight`.
        let weighted = text.rsplit_once(" weight ").filter(|_| text.parse::<Constraint>().is_err());
        let (text, weight) = weighted.unwrap_or((text, "1"));
        let Ok(weight @ 1..=MAX_WEIGHT) = weight.trim().parse::<u32>() else {
            let message = format_args!("must have a weight from 1 to {MAX_WEIGHT}, not `{weight}`");
            return Err(item.hinted(message, "to avoid nodes, write \"disk!=hdd weight 3\""));
        };
        all.push((text.parse().map_err(|bad| item.invalid(bad))?, weight));
    }
    if all.iter().map(|(_, weight)| weight).sum::<u32>() > MAX_WEIGHT {
        let hint = "only their ratios matter: use smaller ones";
        return Err(f.hinted(format_args!("has weights of more than {MAX_WEIGHT} together"), hint));
    }
    Ok(all)
}

pub(super) fn spread(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let mut seen = Vec::new();
    for (text, item) in f.texts("a list of labels such as [\"rack\"]", MAX_SPREAD_LABELS)? {
        if !is_node_label(text) {
            return Err(item.error(format_args!("must be the name of a label, not `{text}`"), None));
        }
        unique(&mut seen, text, &item)?;
    }
    Ok(seen)
}

pub(super) fn tolerate(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let mut seen = Vec::new();
    for (text, item) in f.texts("a list of taints such as [\"gpu\"]", MAX_TOLERATED)? {
        if text != "*" && (!is_node_label(text) || text.contains('+')) {
            let hint = "for nodes with taint=gpu+db write [\"gpu\", \"db\"]; \"*\" accepts all";
            return Err(item.hinted(format_args!("must be the name of a taint, not `{text}`"), hint));
        }
        unique(&mut seen, text, &item)?;
    }
    Ok(seen)
}

pub(super) fn max_per(f: &Field<'_>) -> Result<BTreeMap<String, u32>, DocumentError> {
    let mut all = BTreeMap::new();
    for (label, item) in f.entries("a table of whole numbers such as { node = 1 }", MAX_SPREAD_LABELS)? {
        if !is_node_label(label) {
            return Err(item.hinted("is not the name of a label", LABEL_SYNTAX));
        }
        all.insert(label.into(), item.integer_u32(1..=super::MAX_COUNT)?);
    }
    Ok(all)
}

pub(super) fn of_job(f: &Field<'_>) -> Result<BTreeMap<String, String>, DocumentError> {
    let mut all: BTreeMap<String, String> = BTreeMap::new();
    for (label, item) in f.entries("a table of strings such as { team = \"shop\" }", MAX_JOB_LABELS)? {
        let value = item.text("a string")?;
        if !is_node_label(label) || !is_node_label(value) {
            return Err(item.hinted("is not a valid label", LABEL_SYNTAX));
        }
        if ["owner", "kind", "band", "state"].contains(&label) {
            return Err(
                item.hinted("is reserved: every job has this label for selectors", "use another name")
            );
        }
        all.insert(label.into(), value.into());
    }
    if all.iter().map(|(label, value)| label.len() + value.len()).sum::<usize>() > MAX_JOB_LABEL_BYTES {
        return Err(f.error(format_args!("has more than {MAX_JOB_LABEL_BYTES} characters"), None));
    }
    Ok(all)
}

/// Refuses the keys that mean nothing for a system job.
pub(super) fn check_system(table: &Table<'_>, kind: Kind) -> Result<(), DocumentError> {
    let found = ["count", "prefer", "spread", "max_per", "override"].iter().find_map(|key| table.get(key));
    let Some(f) = found.filter(|_| kind == Kind::System) else { return Ok(()) };
    let hint = "leave it out; `require` and `tolerate` select the nodes";
    Err(f.hinted("is not for system jobs: they have one task on each node that fits", hint))
}
