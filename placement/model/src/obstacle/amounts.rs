//! Formats resource amounts in human-readable units.

use crate::{
    job::{Job, quantity::format_cpu},
    resources::{CPU, DISK, MEMORY},
    sizing::{SIZED_RESOURCES, Size},
    util::text::thousandths,
};

/// Describes a shortage without the node's capacity, as in "memory: needs 9 GiB, 3.2 GiB free".
pub fn shortage_text(resource: &str, wanted: u64, free: u64) -> String {
    let name = resource_name(resource);
    if wanted <= free {
        // There is enough, but it is reserved for production.
        return format!("{name}: the rest is reserved for production");
    }
    let wanted = in_unit(resource, wanted, Round::Up);
    let free = in_unit(resource, free, Round::Down);
    format!("{name}: needs {}, {} free", join(&wanted), join(&free))
}

/// Formats an amount as in a job file: `3.2GiB`, `250m`. Rounded down.
pub fn format_amount(resource: &str, amount: u64) -> String {
    match resource {
        CPU => format_cpu(amount),
        MEMORY | DISK => {
            let Amount { number, unit } = bytes(amount, Round::Down);
            // Fractions of a MiB do not matter.
            let number = if matches!(unit, "GiB" | "TiB") {
                number.as_str()
            } else {
                number.split('.').next().unwrap_or(&number)
            };
            format!("{number}{unit}")
        }
        _ => amount.to_string(),
    }
}

impl Job {
    /// Returns a note for each resource whose `max` is above `largest`, the most that any node has.
    pub fn notes_on_limits_above(&self, largest: Size) -> Vec<String> {
        let mut notes = Vec::new();
        for resource in SIZED_RESOURCES {
            let highest = self.templates().filter_map(|task| task.automatic.get(resource)?.max).max();
            let Some(max) = highest.filter(|max| *max > largest.get(resource)) else { continue };
            let key = resource_name(resource);
            let holder = if self.alloc.is_some() { "alloc" } else { "node" };
            notes.push(format!(
                "{}: `{key}.max` is {}, but the largest node has {}; the limit will be the {holder}'s {key}",
                self.name,
                format_amount(resource, max),
                format_amount(resource, largest.get(resource)),
            ));
        }
        notes
    }
}

/// The name that users write: `cpu`, `memory`.
pub fn resource_name(resource: &str) -> &str {
    match resource {
        MEMORY => "memory",
        DISK => "disk",
        CPU => "cpu",
        other => other,
    }
}

/// A formatted number and its unit, which may be empty.
struct Amount {
    number: String,
    unit: &'static str,
}

fn join(amount: &Amount) -> String {
    match amount.unit {
        "" => amount.number.clone(),
        unit => format!("{} {unit}", amount.number),
    }
}

/// Returns the requested amount, and "3.2 of 4 GiB". The request is rounded up and the free amount down, so that the shortage stays
/// visible.
pub(super) fn wanted_and_left(resource: &str, wanted: u64, free: u64, capacity: u64) -> (String, String) {
    let free = in_unit(resource, free, Round::Down);
    let capacity = in_unit(resource, capacity, Round::Down);
    let free = if free.unit == capacity.unit || free.number == "0" { free.number } else { join(&free) };
    (join(&in_unit(resource, wanted, Round::Up)), format!("{free} of {}", join(&capacity)))
}

#[derive(Clone, Copy, PartialEq)]
enum Round {
    Up,
    Down,
}

/// Formats an amount as a number and its unit.
fn in_unit(resource: &str, amount: u64, round: Round) -> Amount {
    match resource {
        MEMORY | DISK => bytes(amount, round),
        CPU => Amount { number: thousandths(amount), unit: if amount == 1000 { "core" } else { "cores" } },
        _ => Amount { number: amount.to_string(), unit: "" },
    }
}

fn bytes(amount: u64, round: Round) -> Amount {
    const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((unit, size)) = UNITS.into_iter().find(|(_, size)| amount >= *size) else {
        return Amount { number: amount.to_string(), unit: "B" };
    };
    let scaled = u128::from(amount) * 10;
    let tenths = match round {
        Round::Up => scaled.div_ceil(u128::from(size)),
        Round::Down => scaled / u128::from(size),
    };
    Amount { number: thousandths(tenths as u64 * 100), unit }
}
