#![allow(clippy::unwrap_used)]

use model::{job::Band, resources::Resources};
use placement::simulate::Node;

use super::{
    Experiment, Measurement, Summary, Usage, Workload,
    pack::{Packer, smallest_cell},
    run,
};
use crate::simulate::packing::{Policy, Task, compact};

fn amounts(cores: u64, gib: u64) -> Resources {
    Resources::new(cores * 1000, gib << 30)
}

fn task(band: Band, cores: u64, gib: u64) -> Task {
    Task { name: "task".into(), limit: amounts(cores, gib), band, priority: band.default_priority() }
}

/// A cell whose machines have 12 cores and 12 GiB, and whose tasks reserve half of their requests.
fn cell(tasks: &[Task], size: usize) -> Workload {
    let node = Node { capacity: amounts(12, 12), ..Node::default() };
    let usage = Usage { limit: amounts(2, 2), reservation: amounts(1, 1) };
    Workload::new("test", &[node], tasks, &[usage], size)
}

fn result(workload: &Workload, experiment: Experiment) -> Option<f64> {
    let findings = run(workload, 1, &mut || ()).unwrap();
    let finding = findings.into_iter().find(|finding| finding.experiment == experiment).unwrap();
    finding.result.map(|summary| summary.p90)
}

#[test]
fn batch_runs_in_what_prod_does_not_reserve() {
    // Prod fills 8 machines, each of which has room for a batch task. Alone, the batch tasks need 4 machines
    // by their requests. With reclamation they need 3, since a machine admits a third task at 3 + 3 + 6.
    let workload = cell(&[task(Band::Production, 12, 12), task(Band::Batch, 6, 6)], 16);
    assert_eq!(result(&workload, Experiment::Separate), Some(3.0 / 8.0));
    assert_eq!(result(&workload, Experiment::SeparateByRequests), Some(0.0));
    assert_eq!(result(&workload, Experiment::NoReclamation), Some(4.0 / 8.0));
    assert_eq!(result(&workload, Experiment::ReclaimedCpu), Some(6.0 / 18.0));
}

#[test]
fn rounding_applies_to_prod_tasks_that_still_fit() {
    let rounded = |band: Band, cores: u64| result(&cell(&[task(band, cores, 1)], 4), Experiment::Rounded);
    assert_eq!(rounded(Band::Production, 5), Some(1.0));
    assert_eq!(rounded(Band::Production, 4), Some(0.0));
    assert_eq!(rounded(Band::Production, 9), Some(0.0));
    assert_eq!(rounded(Band::Batch, 5), Some(0.0));
}

#[test]
fn unsuitable_workloads_give_no_number() {
    assert_eq!(result(&cell(&[task(Band::Production, 1, 1)], 2), Experiment::Separate), None);
    assert_eq!(run(&cell(&[task(Band::Production, 13, 1)], 2), 1, &mut || ()), None);
}

#[test]
fn packing_by_requests_agrees_with_simulate_placement() {
    let shapes = [task(Band::Production, 7, 2), task(Band::Production, 2, 5), task(Band::Batch, 4, 3)];
    let workload = cell(&shapes, 30);
    let tasks: Vec<Task> = workload.tasks.iter().map(|entry| entry.task.clone()).collect();
    for (packer, policy) in [(Packer::Requests, Policy::Covey), (Packer::BestFit, Policy::BestFit)] {
        let expected = compact(&workload.nodes, &tasks, policy, 1, &mut || ()).unwrap();
        assert_eq!(smallest_cell(&workload, packer, &[0]).unwrap().machines, expected.nodes_needed);
    }
}

#[test]
fn the_90th_percentile_of_eleven_trials_is_the_second_highest() {
    let trial = |machines: usize| Measurement { machines, ratio: machines as f64 };
    let trials: Vec<Measurement> = (1..=11).rev().map(trial).collect();
    let expected = Summary { machines: 6, p90: 10.0, min: 1.0, median: 6.0, max: 11.0 };
    assert_eq!(Summary::of(&trials), Some(expected));
}
