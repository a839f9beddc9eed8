//! Formats resource amounts in human-readable units.

use alloc::{
    format,
    string::{String, ToString},
};

use crate::{
    job::quantity::format_cpu,
    resources::{CPU, DISK, MEMORY},
    text::thousandths,
};

/// Describes a shortage without the node's capacity, as in "memory: needs 9 GiB, 3.2 GiB free".
pub fn shortage_text(resource: &str, wanted: u64, free: u64) -> String {
    let (name, unit) = units(resource);
    if wanted <= free {
        // There is enough, but it is reserved for production.
        return format!("{name}: the rest is reserved for production");
    }
    let wanted = unit(wanted, Round::Up);
    let free = unit(free, Round::Down);
    format!("{name}: needs {}, {} free", join(&wanted), join(&free))
}

/// Formats an amount as in a job file: `3.2GiB`, `250m`. Rounded down.
pub fn format_amount(resource: &str, amount: u64) -> String {
    match resource {
        CPU => format_cpu(amount),
        MEMORY | DISK => {
            let (number, unit) = bytes(amount, Round::Down);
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

/// The name that users write: `cpu`, `memory`.
pub fn resource_name(resource: &str) -> &str {
    units(resource).0
}

fn units(resource: &str) -> (&str, Unit) {
    match resource {
        MEMORY => ("memory", bytes),
        DISK => ("disk", bytes),
        CPU => ("cpu", cores),
        other => (other, plain),
    }
}

fn join((number, unit): &(String, &str)) -> String {
    match *unit {
        "" => number.clone(),
        unit => format!("{number} {unit}"),
    }
}

/// Returns the requested amount, and "3.2 of 4 GiB". The request is rounded up and the free amount down, so that the shortage stays
/// visible.
pub(super) fn wanted_and_left(resource: &str, wanted: u64, free: u64, capacity: u64) -> (String, String) {
    let (_, unit) = units(resource);
    let free = unit(free, Round::Down);
    let capacity = unit(capacity, Round::Down);
    let free = if free.1 == capacity.1 || free.0 == "0" { free.0 } else { join(&free) };
    (join(&unit(wanted, Round::Up)), format!("{free} of {}", join(&capacity)))
}

/// Formats an amount as a number and its unit.
type Unit = fn(u64, Round) -> (String, &'static str);

#[derive(Clone, Copy, PartialEq)]
enum Round {
    Up,
    Down,
}

fn plain(amount: u64, _: Round) -> (String, &'static str) {
    (amount.to_string(), "")
}

fn cores(milli: u64, _: Round) -> (String, &'static str) {
    (thousandths(milli), if milli == 1000 { "core" } else { "cores" })
}

fn bytes(amount: u64, round: Round) -> (String, &'static str) {
    const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((unit, size)) = UNITS.into_iter().find(|(_, size)| amount >= *size) else {
        return (amount.to_string(), "B");
    };
    let scaled = u128::from(amount) * 10;
    let tenths = match round {
        Round::Up => scaled.div_ceil(u128::from(size)),
        Round::Down => scaled / u128::from(size),
    };
    (thousandths(tenths as u64 * 100), unit)
}
