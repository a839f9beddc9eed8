//! Proves that the checks work: with each rule switched off, a run must fail for the expected reason.
//!
//! Searching for such a run takes minutes, so `planted_seeds.txt` stores one seed for each rule. A change to the simulation can
//! make a stored seed harmless. `UPDATE=1` then searches for a new one.

use std::{collections::BTreeMap, env, fs};

use super::{rules::Rule, scenario, world::TraceMode};
use crate::{
    runtime::run,
    seeds::{Violation, run_seeds},
};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/whole/planted_seeds.txt");
/// If disabling a rule fails no check within this many seeds, the rule is not checked well enough.
const MAX_SEEDS: u64 = 2_000;

/// Returns the prefixes that the failure message may have when this rule is disabled: check names or a
/// timeout.
fn expected_failures(rule: Rule) -> &'static [&'static str] {
    match rule {
        Rule::QuorumCheck => &["placers"],
        // Copies that are not known yet are started again, and those that are known are stopped too early.
        Rule::WaitForReports => &["copies", "disruption_limit", "first_task"],
        Rule::Uids | Rule::ReportNumbers | Rule::RepeatedStops => &["copies", "after "],
        Rule::Names | Rule::Roster | Rule::OpenOffers | Rule::Scan => &["copies"],
        Rule::NewActivation => &["placers"],
        Rule::Promise => &["promises"],
        Rule::StandbyDigest => &["standby_reports"],
        Rule::SilentNodes => &["after "],
        Rule::Keep => &["finished", "copies"],
        Rule::DurableWrites => &["flushed"],
        Rule::CancelOnTrial => &["start_first", "disruption_limit", "needless_stop"],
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
        Rule::WholeRelease => &["whole_release"],
        Rule::NoDowngrade => &["no_downgrade"],
        Rule::AtMostOnce => &["operations: twice"],
        Rule::WholeRestore => &["operations: half restored"],
        Rule::LostNodes => &["lost_nodes"],
        Rule::WaitForData | Rule::VolumeRecords => &["volume_affinity"],
        Rule::LimitBelowUse => &["killed_by_limit"],
        Rule::KeepAfterLoss => &["failed_machines"],
        Rule::SecondaryPosition | Rule::PrimaryPosition | Rule::Witness | Rule::MoveAfterStop => {
            &["rows: lost"]
        }
        Rule::SetAside => &["after 30000 ms lost"],
        Rule::NoticeFailedDisk | Rule::FullIsNotFailed | Rule::NewestPlacer | Rule::FormerVoter => {
            unreachable!("{rule:?} has its own scenario")
        }
    }
}

fn is_expected(rule: Rule, failure: &Violation) -> bool {
    expected_failures(rule).iter().any(|check| failure.0.starts_with(check))
}

/// Finds a seed that fails for the expected reason without the rule. Breaking one rule can also trip other checks first.
fn search(rule: Rule, failure_of: impl Fn(u64) -> Option<Violation> + Sync) -> u64 {
    let found = run_seeds(0..MAX_SEEDS, |seed| {
        failure_of(seed).filter(|failure| is_expected(rule, failure)).map_or(Ok(()), Err)
    });
    let Some((seed, failure)) = found else { panic!("no check fails when {rule:?} is disabled") };
    println!("without {rule:?}, seed {seed} fails: {failure:.200}");
    assert_eq!(failure_of(seed), Some(failure), "the seed must fail in the same way when it runs alone");
    seed
}

fn stored_seeds() -> BTreeMap<String, u64> {
    let stored = fs::read_to_string(FILE).unwrap();
    let lines = stored.lines().map(|line| line.split_once(' ').unwrap());
    lines.map(|(rule, seed)| (rule.to_owned(), seed.parse().unwrap())).collect()
}

/// Asserts that the rule's stored seed fails for the expected reason. `failure_of` runs a seed with the rule disabled,
/// and returns `None` if all checks pass.
pub(super) fn assert_noticed(rule: Rule, failure_of: impl Fn(u64) -> Option<Violation> + Sync) {
    let name = format!("{rule:?}");
    let failure = stored_seeds().get(&name).and_then(|seed| failure_of(*seed));
    if failure.as_ref().is_some_and(|failure| is_expected(rule, failure)) {
        return;
    }
    assert!(
        env::var_os("UPDATE").is_some(),
        "without {name}, the stored seed gives {failure:?}; run this test with UPDATE=1 to search for a new seed"
    );
    let seed = search(rule, failure_of);
    let mut seeds = stored_seeds();
    seeds.insert(name, seed);
    let text: String = seeds.iter().map(|(rule, seed)| format!("{rule} {seed}\n")).collect();
    fs::write(FILE, text).unwrap();
}

#[test]
fn without_any_one_rule_its_stored_seed_fails_a_check() {
    for rule in Rule::ALL {
        assert_noticed(rule, |seed| run(seed, scenario(seed, TraceMode::Off, Some(rule))).0.err());
    }
}
