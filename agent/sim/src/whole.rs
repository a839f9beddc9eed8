//! The whole cell in virtual time: the cores of nodes and placers, sessions, SWIM and the ledger, on machines,
//! disks and a network that fail.
//!
//! The checks in `whole/checks` run after each event. After the last fault, all wanted tasks must run again on
//! the side that has a majority. When everything is repaired, exactly the wanted tasks must run.

mod agent;
mod checks;
mod clients;
mod convergence;
mod history;
mod machine;
mod membership;
mod placer;
mod rules;
mod runner;
mod sessions;
mod simulation;
mod singletons;
mod store;
mod stream;
mod updates;
mod voters;
mod world;

use std::{collections::BTreeMap, ops::Range, sync::Mutex};

use self::{clients::spawn_request, rules::Rule, simulation::Simulation, world::TraceMode};
use super::{
    runtime::{chance, random_in, run},
    seeds::{self, seeds},
};

/// After the last fault, each wanted index must run again within this time where a majority is.
const RECOVERY_TIMEOUT_MS: u64 = 30_000;
/// When everything is repaired, the placer must have nothing left to do after this time.
const CONVERGENCE_TIMEOUT_MS: u64 = 40_000;

/// Statistics of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Outcome {
    event_counts: BTreeMap<&'static str, u32>,
    acknowledged: usize,
    elections: usize,
    /// How long it took until everything ran again, and until the placer had nothing left to do.
    recovery_ms: u64,
    convergence_ms: u64,
    trace: String,
}

async fn scenario(telling: TraceMode, without: Option<Rule>) -> Result<Outcome, String> {
    let size = random_in(3..8);
    let late = random_in(0..3).min(size - 3);
    let mut run = Simulation::begin(size - late, late, telling, without).await;
    for _ in 0..random_in(2..5) {
        spawn_request(&run.world, true);
    }
    run.advance(random_in(1..2_000)).await;
    for _ in 0..random_in(10..60) {
        run.random_action().await;
        run.check_result()?;
    }
    let mut outcome = Outcome::default();
    run.set_loss(0);
    run.stop_faults();
    if let Some(side) = run.majority_side().filter(|_| chance(700)) {
        outcome.recovery_ms =
            run.wait_until(RECOVERY_TIMEOUT_MS, |run| convergence::has_recovered(run, &side)).await?;
    }
    run.heal();
    run.start_all().await;
    if chance(500) {
        run.undrain().await;
    }
    run.stop_faults();
    outcome.convergence_ms = run.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await?;
    outcome.elections = run.cell.elections();
    let mut world = run.world.lock().unwrap();
    outcome.event_counts = std::mem::take(&mut world.event_counts);
    outcome.acknowledged = world.checks.acked.count();
    outcome.trace = world.take_trace();
    Ok(outcome)
}

/// `WITHOUT=Watch` leaves a rule out, to see how a check notices it.
fn rule_from_environment() -> Option<Rule> {
    let name = std::env::var("WITHOUT").ok()?;
    Rule::ALL.into_iter().find(|rule| format!("{rule:?}") == name)
}

/// Runs the seeds. Returns the first one that failed, with its error.
fn run_seeds(seeds: Range<u64>, all: &Mutex<Outcome>, without: Option<Rule>) -> Option<(u64, String)> {
    ledger::assume_level(machine::NEWER);
    let telling = if seeds.clone().count() == 1 { TraceMode::Print } else { TraceMode::Off };
    seeds::run_seeds(seeds, |seed| {
        let outcome = run(seed, scenario(telling, without)).0?;
        let mut all = all.lock().unwrap();
        for (what, times) in outcome.event_counts {
            *all.event_counts.entry(what).or_default() += times;
        }
        all.acknowledged += outcome.acknowledged;
        all.elections += outcome.elections;
        all.recovery_ms = all.recovery_ms.max(outcome.recovery_ms);
        all.convergence_ms = all.convergence_ms.max(outcome.convergence_ms);
        Ok(())
    })
}

#[test]
fn whole_cell() {
    let (seeds, all) = (seeds(1_000), Mutex::default());
    let count = seeds.clone().count();
    if let Some((seed, text)) = run_seeds(seeds, &all, rule_from_environment()) {
        panic!(
            "seed {seed}: {text}\nplay it alone: SEED={seed} cargo nextest run --release -p simulation --no-capture whole_cell"
        );
    }
    let all = all.into_inner().unwrap();
    println!("{count} seeds: {all:?}");
    if count >= 1_000 {
        // The runs must have tested something.
        let often = [
            "accepted",
            "refused",
            "stopping",
            "succeeded",
            "failed",
            "lost",
            "down",
            "activation",
            "step",
            "drain",
            "evicted",
            "preempted",
            "restarts_elsewhere",
            "node_avoided",
            "volume_reused",
            "level",
            "unsupported",
            "new_kind",
            "update_done",
            "update_back",
            "update_halted",
            "update_paused",
            "took_over",
            "successor_failed",
            "singleton_started",
        ];
        for what in often {
            assert!(
                all.event_counts.get(what).is_some_and(|n| *n as usize > count / 400),
                "{what} is rare: {all:?}"
            );
        }
        assert!(all.acknowledged > 5 * count && all.elections > count, "{all:?}");
    }
}

#[test]
fn the_same_seed_is_the_same_story() {
    for seed in 0..3 {
        let (first, again) =
            (run(seed, scenario(TraceMode::Keep, None)), run(seed, scenario(TraceMode::Keep, None)));
        assert_eq!(first.1, again.1, "seed {seed}");
        assert_eq!(first, again, "seed {seed}");
    }
}

#[test]
fn each_rule_that_is_left_out_is_missed() {
    for rule in Rule::ALL {
        let checks: &[&str] = match rule {
            Rule::QuorumCheck => &["placers"],
            // Copies that are not known yet are started again, and those that are known are stopped too early.
            Rule::WaitForReports => &["copies", "disruption_limit", "first_task"],
            Rule::DurableWrites => &["flushed"],
            Rule::CancelOnTrial => &["start_first", "disruption_limit"],
            // A version that only ran on trial counts as one that has passed.
            Rule::OnTrial => &["needless_stop", "going_back"],
            // Steps that were computed too early also release too many tasks.
            Rule::ReleaseInLedger | Rule::StepNumbers => &["first_task", "disruption_limit"],
            Rule::Watch => &["first_task"],
            Rule::LastPassed => &["going_back"],
            Rule::TakenBack => &["taken_back"],
            Rule::CountOfJob => &["job_settings"],
            Rule::DisruptionLimit => &["disruption_limit"],
            Rule::LabelStage => &["label_stage"],
            Rule::BackAtOnce => &["after 40000 ms", "first_task"],
            Rule::NewerCopies | Rule::EmptyStage | Rule::Deadline => &["after 40000 ms"],
            Rule::BackTogether => &["together"],
            Rule::LostNodes => &["lost_nodes"],
            Rule::LimitBelowUse => &["killed_by_limit"],
            Rule::KeepAfterLoss => &["failed_machines"],
        };
        let Some((seed, missed)) = run_seeds(0..2_000, &Mutex::default(), Some(rule)) else {
            panic!("no check misses {rule:?}");
        };
        println!("without {rule:?}: seed {seed}: {missed}");
        assert!(checks.iter().any(|check| missed.starts_with(check)), "without {rule:?}: {missed}");
    }
}
