//! The experiments of the Borg paper, by cell compaction (Verma et al., EuroSys 2015, section 5).
//! `docs/borg-experiments.md` describes the method and its assumptions.

mod pack;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeMap;

use model::resources::{CPU, MEMORY};
use serde::Serialize;

use self::pack::{Packer, smallest_cell};
pub use self::workload::{Usage, Workload, workloads};
use super::compact::shuffled;

/// What an experiment measures. Unless noted, that is the share of extra machines that a change needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Experiment {
    /// Prod and the other bands run in separate cells. All cells reclaim resources.
    Separate,
    /// Prod and the other bands run in separate cells. No cell reclaims resources.
    SeparateByRequests,
    /// Prod's requests are rounded up to powers of two.
    Rounded,
    /// Reclamation is switched off.
    NoReclamation,
    /// The share of the requested CPU that is reclaimed from other tasks.
    ReclaimedCpu,
    /// The share of the requested memory that is reclaimed from other tasks.
    ReclaimedMemory,
    /// Best fit replaces covey's planner.
    BestFit,
}

impl Experiment {
    /// Every experiment, in the order of the report.
    pub const ALL: [Self; 7] = [
        Self::Separate,
        Self::SeparateByRequests,
        Self::Rounded,
        Self::NoReclamation,
        Self::ReclaimedCpu,
        Self::ReclaimedMemory,
        Self::BestFit,
    ];

    /// Returns the experiment's name in JSON and in file names.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The result of one experiment in one cell.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Finding {
    pub experiment: Experiment,
    pub cell: &'static str,
    /// `None` if the experiment needs both prod and other tasks, and the cell lacks one kind.
    pub result: Option<Summary>,
}

/// The distribution of an experiment's trials. Percentiles are by nearest rank, and 0.2 means 20 %.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Summary {
    /// The median size of the compacted cell before the change.
    pub machines: usize,
    pub p90: f64,
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Summary {
    fn of(trials: &[Measurement]) -> Option<Summary> {
        let mut ratios: Vec<f64> = trials.iter().map(|trial| trial.ratio).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        let mut machines: Vec<usize> = trials.iter().map(|trial| trial.machines).collect();
        machines.sort_unstable();
        let rank = |percent: usize| (trials.len() * percent).div_ceil(100).saturating_sub(1);
        Some(Summary {
            machines: *machines.get(rank(50))?,
            p90: ratios[rank(90)],
            min: ratios[0],
            median: ratios[rank(50)],
            max: ratios[rank(100)],
        })
    }
}

/// The result of one experiment in one trial.
#[derive(Debug, Clone, Copy)]
struct Measurement {
    machines: usize,
    ratio: f64,
}

impl Measurement {
    fn growth(before: usize, after: usize) -> Measurement {
        Measurement { machines: before, ratio: after as f64 / before as f64 - 1.0 }
    }
}

/// Runs all experiments in one cell, and calls `progress` after each trial. Returns `None` if too many tasks
/// fit on no node.
pub fn run(workload: &Workload, trials: u64, progress: &mut dyn FnMut()) -> Option<Vec<Finding>> {
    let mut measured: BTreeMap<Experiment, Vec<Measurement>> = BTreeMap::new();
    for seed in 1..=trials {
        for (experiment, measurement) in trial(workload, seed)? {
            measured.entry(experiment).or_default().push(measurement);
        }
        progress();
    }
    let finding = |experiment: Experiment| {
        let result = measured.get(&experiment).and_then(|trials| Summary::of(trials));
        Finding { experiment, cell: workload.name, result }
    };
    Some(Experiment::ALL.into_iter().map(finding).collect())
}

/// Runs each experiment that the workload supports. All compactions remove machines in the same order, so
/// that a lucky order favours both sides of a comparison.
fn trial(workload: &Workload, seed: u64) -> Option<BTreeMap<Experiment, Measurement>> {
    let order = shuffled(workload.nodes.len(), seed);
    let machines =
        |of: &Workload, packer: Packer| smallest_cell(of, packer, &order).map(|cell| cell.machines);
    let plain = machines(workload, Packer::Requests)?;
    let rounded = machines(&workload.rounded_up(), Packer::Requests)?;
    let best_fit = machines(workload, Packer::BestFit)?;
    let mut results = BTreeMap::from([
        (Experiment::Rounded, Measurement::growth(plain, rounded)),
        (Experiment::BestFit, Measurement::growth(plain, best_fit)),
    ]);
    let prod = workload.only(|task| task.band.is_prod());
    let others = workload.only(|task| !task.band.is_prod());
    if prod.tasks.is_empty() || others.tasks.is_empty() {
        return Some(results);
    }
    // Prod never relies on reclaimed resources, so one compaction serves both comparisons.
    let for_prod = machines(&prod, Packer::Requests)?;
    // The second cell gets the machines that prod has left, so that both cells together have the shared cell's mix.
    let mut rest = order.clone();
    rest.rotate_left(for_prod % order.len());
    let separate = for_prod + smallest_cell(&others, Packer::Reclaiming, &rest)?.machines;
    let separate_by_requests = for_prod + smallest_cell(&others, Packer::Requests, &rest)?.machines;
    let shared = smallest_cell(workload, Packer::Reclaiming, &order)?;
    let reclaimed =
        |resource: &str| Measurement { machines: shared.machines, ratio: shared.reclaimed_share(resource) };
    results.extend([
        (Experiment::Separate, Measurement::growth(shared.machines, separate)),
        (Experiment::SeparateByRequests, Measurement::growth(plain, separate_by_requests)),
        (Experiment::NoReclamation, Measurement::growth(shared.machines, plain)),
        (Experiment::ReclaimedCpu, reclaimed(CPU)),
        (Experiment::ReclaimedMemory, reclaimed(MEMORY)),
    ]);
    Some(results)
}
