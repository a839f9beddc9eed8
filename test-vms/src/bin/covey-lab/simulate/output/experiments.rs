//! The results of `covey-lab simulate experiments`.

pub(crate) mod plot;

use test_vms::simulate::packing::experiments::{Experiment, Finding, Summary};

use super::table::Table;

const NO_RESULT: &str = "no result, because the trace has no mix of production and batch tasks";
const NOTES: &str = "MACHINES is the median size of the compacted cell before the change.\n\
    * No trace has both priorities and usage, so OpenB's tasks borrow the usage of Bitbrains.\n\
    The Google and PlanetLab traces support no experiment, because all their requests are equal.\n";

/// The result of the paper's median cell, in percent.
#[derive(Debug, Clone, Copy)]
struct Published {
    low: u8,
    high: u8,
}

fn published(experiment: Experiment) -> Option<Published> {
    match experiment {
        Experiment::Separate => Some(Published { low: 20, high: 30 }),
        Experiment::Rounded => Some(Published { low: 30, high: 50 }),
        Experiment::ReclaimedCpu | Experiment::ReclaimedMemory => Some(Published { low: 20, high: 20 }),
        Experiment::BestFit => Some(Published { low: 3, high: 5 }),
        Experiment::SeparateByRequests | Experiment::NoReclamation => None,
    }
}

fn title(experiment: Experiment) -> String {
    let subject = match experiment {
        Experiment::Separate => "Extra machines for separate production and batch cells",
        Experiment::SeparateByRequests => "Extra machines for separate cells, if no cell reclaims resources",
        Experiment::Rounded => "Extra machines for requests rounded up to powers of two",
        Experiment::NoReclamation => "Extra machines without reclamation",
        Experiment::ReclaimedCpu => "Share of the work in reclaimed resources, by CPU",
        Experiment::ReclaimedMemory => "Share of the work in reclaimed resources, by memory",
        Experiment::BestFit => "Extra machines for best fit instead of covey's score",
    };
    match published(experiment) {
        Some(Published { low, high }) if low == high => format!("{subject} (Borg: about {low} %)"),
        Some(Published { low, high }) => format!("{subject} (Borg: {low} to {high} %)"),
        None => subject.to_owned(),
    }
}

fn borrows_usage(experiment: Experiment) -> bool {
    !matches!(experiment, Experiment::SeparateByRequests | Experiment::Rounded | Experiment::BestFit)
}

fn optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn percent(ratio: f64) -> String {
    format!("{:.1} %", 100.0 * ratio)
}

/// Returns a table for each experiment.
pub(crate) fn report(findings: &[Finding]) -> String {
    let sections = Experiment::ALL.map(|experiment| section(experiment, findings));
    format!("{}\n\n{NOTES}", sections.join("\n\n"))
}

fn section(experiment: Experiment, findings: &[Finding]) -> String {
    let (measured, unsupported): (Vec<&Finding>, Vec<&Finding>) =
        findings.iter().filter(|row| row.experiment == experiment).partition(|row| row.result.is_some());
    let share =
        |row: &Finding, pick: fn(&Summary) -> f64| optional(row.result.as_ref().map(pick).map(percent));
    let table = Table::new(measured)
        .column("CELL", |row| row.cell.to_owned())
        .column(">MACHINES", |row| optional(row.result.as_ref().map(|result| result.machines)))
        .column(">90TH PERCENTILE", |row| share(row, |result| result.p90))
        .column(">MIN", |row| share(row, |result| result.min))
        .column(">MEDIAN", |row| share(row, |result| result.median))
        .column(">MAX", |row| share(row, |result| result.max))
        .render("no cell supports this experiment");
    let mark = if borrows_usage(experiment) { " *" } else { "" };
    let mut lines = vec![format!("{}{mark}", title(experiment)), table.trim_end().to_owned()];
    lines.extend(unsupported.iter().map(|row| format!("{}: {NO_RESULT}", row.cell)));
    lines.join("\n")
}
