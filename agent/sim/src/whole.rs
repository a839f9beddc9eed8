//! The whole cell in virtual time: the cores of nodes and placers, sessions, SWIM and the ledger, on machines,
//! disks and a network that fail.
//!
//! The checks in `whole/checks` run after each event. After the last fault, all wanted tasks must run again on
//! the side that has a majority. When everything is repaired, exactly the wanted tasks must run.

mod agent;
mod checks;
mod clients;
mod convergence;
mod faults;
mod features;
mod history;
mod machine;
mod membership;
mod placer;
mod planted;
mod planted_seeds;
mod rules;
mod runner;
mod sessions;
mod simulation;
mod statistics;
mod storage;
mod store;
mod stream;
mod voters;
mod world;

use std::{ops::Range, sync::Mutex};

use self::{
    clients::spawn_request, rules::Rule, simulation::Simulation, statistics::Statistics, world::TraceMode,
};
use super::{
    runtime::{chance, random_in, run},
    seeds::{self, Violation, seeds},
};

/// After the last fault, every desired index must be running again within this time on the side that has a
/// quorum.
const RECOVERY_TIMEOUT_MS: u64 = 30_000;
/// When everything is repaired, the placer must have nothing left to do after this time.
const CONVERGENCE_TIMEOUT_MS: u64 = 40_000;

/// One in this many seeds is a long run in a larger cell. The other runs are short, so that we can afford
/// many of them.
const LONG_RUN_INTERVAL: u64 = 20;

/// Statistics of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Outcome {
    statistics: Statistics,
    acknowledged: usize,
    elections: usize,
    /// The time from the last fault until all tasks were running again.
    recovery_ms: u64,
    convergence_ms: u64,
    trace: String,
}

async fn scenario(seed: u64, telling: TraceMode, without: Option<Rule>) -> Result<Outcome, Violation> {
    let is_long = seed.is_multiple_of(LONG_RUN_INTERVAL) || without.is_some();
    let (sizes, jobs, actions) = if is_long { (3..8, 2..5, 10..60) } else { (3..5, 1..3, 2..7) };
    let size = random_in(sizes);
    let late = random_in(0..3).min(size - 3);
    let mut run = match without {
        // Only a ledger of the first level has the joint rollback.
        Some(Rule::BackTogether) => {
            Simulation::begin_at_level(size - late, late, telling, without, Some(1)).await
        }
        _ => Simulation::begin(size - late, late, telling, without).await,
    };
    for _ in 0..random_in(jobs) {
        spawn_request(&run.world, true);
    }
    run.advance(random_in(1..2_000)).await;
    // The runs with a planted bug are spared, because further faults would only hide it.
    let has_lasting_faults = without.is_none() && chance(500);
    for _ in 0..random_in(actions) {
        if has_lasting_faults && chance(200) {
            run.inject_lasting_fault(run.any_node());
        } else if has_lasting_faults && chance(100) {
            run.end_lasting_faults().await;
        }
        run.random_action().await;
        run.check_result()?;
    }
    let mut outcome = Outcome::default();
    run.set_loss(0);
    run.end_lasting_faults().await;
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
    let mut converged = run.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await;
    if converged.is_err() && without.is_none() && run.time_awaits_upgrade() {
        run.finish_upgrade().await;
        converged = run.wait_until(CONVERGENCE_TIMEOUT_MS, convergence::has_converged).await;
    }
    outcome.convergence_ms = converged?;
    outcome.elections = run.cell.elections();
    outcome.statistics = run.statistics();
    let mut world = run.world.lock().unwrap();
    outcome.acknowledged = world.checks.acked.count();
    outcome.trace = world.take_trace();
    Ok(outcome)
}

/// Reads the rule to disable from the environment (for example `WITHOUT=Watch`), to see how a check detects
/// its absence.
fn rule_from_environment() -> Option<Rule> {
    let name = std::env::var("WITHOUT").ok()?;
    let rule = Rule::ALL.into_iter().find(|rule| format!("{rule:?}") == name);
    Some(rule.unwrap_or_else(|| panic!("WITHOUT must be one of {:?}", Rule::ALL)))
}

/// The command that repeats a run, with its log.
fn replay_command(seed: u64, without: Option<Rule>) -> String {
    let without = without.map_or_else(String::new, |rule| format!(" WITHOUT={rule:?}"));
    format!("SEED={seed}{without} cargo nextest run --workspace --lib --no-capture whole_cell")
}

/// Runs the seeds. Returns the first one that failed, with its error.
fn run_seeds(seeds: Range<u64>, all: &Mutex<Outcome>, without: Option<Rule>) -> Option<(u64, Violation)> {
    let telling = if seeds.clone().count() == 1 { TraceMode::Print } else { TraceMode::Off };
    seeds::run_seeds(seeds, |seed| {
        let outcome = run(seed, scenario(seed, telling, without)).0?;
        let mut all = all.lock().unwrap();
        all.statistics.add(outcome.statistics);
        all.acknowledged += outcome.acknowledged;
        all.elections += outcome.elections;
        all.recovery_ms = all.recovery_ms.max(outcome.recovery_ms);
        all.convergence_ms = all.convergence_ms.max(outcome.convergence_ms);
        Ok(())
    })
}

#[test]
fn whole_cell() {
    let seeds = seeds(500);
    let all = Mutex::default();
    let count = seeds.clone().count();
    if let Some((seed, text)) = run_seeds(seeds, &all, rule_from_environment()) {
        panic!("{text}\nreplay it with: {}", replay_command(seed, rule_from_environment()));
    }
    let all = all.into_inner().unwrap();
    println!("jobs and updates: {}", all.statistics);
    println!("longest recovery {} ms, longest convergence {} ms", all.recovery_ms, all.convergence_ms);
    if count >= 10_000 {
        // Make sure that the runs actually exercised each kind of event.
        let count = count / LONG_RUN_INTERVAL as usize;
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
            "standby_used",
            "standby_stale",
        ];
        for what in often {
            assert!(
                all.statistics.events.get(what).is_some_and(|n| *n as usize > count / 400),
                "{what} is rare: {all:?}"
            );
        }
        assert!(all.acknowledged > 5 * count && all.elections > count, "{all:?}");
    }
}

#[test]
fn the_same_seed_is_the_same_story() {
    for seed in 0..3 {
        let first = run(seed, scenario(seed, TraceMode::Keep, None));
        let again = run(seed, scenario(seed, TraceMode::Keep, None));
        assert_eq!(first.1, again.1, "seed {seed}");
        assert_eq!(first, again, "seed {seed}");
    }
}
