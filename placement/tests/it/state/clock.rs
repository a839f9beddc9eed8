//! The ledger when the cell's time jumps (PROTOCOL time-set-back, running-time).

use ledger::{Answer, ClockStep, Command, Entry, Ledger, RETENTION_MS, Role, level::LEVEL_2_1};
use model::ids::NodeId;
use serde_json::{Value, json};

use super::identity::cell;
use crate::world::job;

const NOW: u64 = 1_800_000_000_000;
const DAY: u64 = 86_400_000;
const YEAR: u64 = 365 * DAY;

fn is_done(ledger: &mut Ledger, at_ms: u64, command: Command) -> bool {
    matches!(ledger.apply(ledger.applied + 1, &Entry::new(None, at_ms, command)), Answer::Done { .. })
}

fn done(ledger: &mut Ledger, at_ms: u64, command: Command) {
    assert!(is_done(ledger, at_ms, command.clone()), "{command:?}");
}

/// Does what a placer does that has just started at `now_ms`.
fn settle(ledger: &mut Ledger, now_ms: u64) {
    if let Some(step) = ledger.due_clock_step(now_ms, 0) {
        done(ledger, now_ms, Command::Clock(step));
    }
    assert_eq!(ledger.due_clock_step(now_ms, 0), None);
}

/// A token for two nodes that lasts a day.
fn token(digit: &str) -> Command {
    Command::Token { hash: digit.repeat(64), role: Role::Node, name: None, uses: 2, ttl_ms: DAY }
}

fn run(owner: &str, name: &str, keys: Value) -> Command {
    let mut command = super::identity::run(owner, name, keys);
    if let Command::Submit(new) = &mut command {
        new.jobs[0].images.insert("hello:1".into(), "sha256:00".into());
    }
    command
}

fn join(node: u64, digit: &str) -> Command {
    Command::Join { node: NodeId(node), name: format!("new{node}"), token_hash: digit.repeat(64), addr: None }
}

#[test]
fn a_ledger_of_2_0_0_in_the_future_is_corrected_after_the_upgrade() {
    let mut ledger = Ledger { level: 1, ..cell().ledger };
    done(&mut ledger, NOW + YEAR, run("root", "tick", json!({"kind": "batch", "schedule": "* * * * *"})));
    done(&mut ledger, NOW + YEAR, Command::Freeze { for_ms: Some(DAY) });
    assert_eq!(ledger.due_clock_step(NOW, 0), None);
    done(&mut ledger, NOW, Command::RaiseLevel { level: LEVEL_2_1 });
    settle(&mut ledger, NOW);
    assert_eq!(ledger.clock_ms, NOW);
    assert_eq!(ledger.jobs.get(&job("root", "tick")).unwrap().timed_since_ms(), NOW);
    assert_eq!(ledger.freeze.unwrap().until_ms, Some(NOW + DAY));
}

#[test]
fn a_correction_revives_only_tokens_that_were_neither_used_nor_revoked() {
    let mut ledger = cell().ledger;
    for digit in ["a", "b", "c"] {
        done(&mut ledger, NOW, token(digit));
    }
    done(&mut ledger, NOW, join(11, "b"));
    done(&mut ledger, NOW + YEAR, Command::RemoveToken { hash: "c".repeat(64) });
    done(&mut ledger, NOW + YEAR, token("d"));
    assert!(!is_done(&mut ledger, NOW + YEAR, join(12, "a")));
    settle(&mut ledger, NOW + 1);
    assert!(is_done(&mut ledger, NOW + 2, join(12, "a")));
    assert!(!is_done(&mut ledger, NOW + 2, join(13, "b")));
    assert!(!is_done(&mut ledger, NOW + 2, join(13, "c")));
}

#[test]
fn a_token_from_the_future_lasts_its_lifetime_once() {
    let mut ledger = cell().ledger;
    done(&mut ledger, NOW + 3 * DAY, token("a"));
    settle(&mut ledger, NOW);
    assert!(is_done(&mut ledger.clone(), NOW + DAY - 1, join(11, "a")));
    for later_ms in [NOW + DAY, NOW + 3 * DAY] {
        settle(&mut ledger, later_ms);
        assert!(!is_done(&mut ledger, later_ms, join(11, "a")));
    }
}

#[test]
fn a_token_survives_clocks_that_are_behind_for_a_while() {
    let mut ledger = cell().ledger;
    done(&mut ledger, NOW, token("a"));
    settle(&mut ledger, NOW - YEAR);
    assert!(is_done(&mut ledger, NOW - YEAR, join(11, "a")));
    settle(&mut ledger, NOW + 1);
    assert!(is_done(&mut ledger, NOW + 1, join(12, "a")));
    assert!(!is_done(&mut ledger, NOW + 1, join(13, "a")));
}

#[test]
fn only_an_unused_token_survives_clocks_that_are_first_ahead_and_then_behind() {
    let mut ledger = cell().ledger;
    done(&mut ledger, NOW, token("a"));
    done(&mut ledger, NOW, token("b"));
    done(&mut ledger, NOW, join(11, "b"));
    done(&mut ledger, NOW + YEAR, token("c"));
    settle(&mut ledger, NOW - YEAR);
    settle(&mut ledger, NOW + 1);
    assert!(is_done(&mut ledger, NOW + 1, join(12, "a")));
    assert!(!is_done(&mut ledger, NOW + 1, join(13, "b")));
}

#[test]
fn ended_jobs_and_tokens_expire_only_when_the_cell_has_run_long_enough() {
    let mut ledger = cell().ledger;
    let key = job("root", "once");
    done(&mut ledger, NOW, run("root", "once", json!({"kind": "batch"})));
    done(&mut ledger, NOW, Command::Stop { job: key.clone(), index: None });
    done(&mut ledger, NOW, token("a"));
    done(&mut ledger, NOW + YEAR, token("b"));
    assert!(ledger.jobs.get(&key).unwrap().summary.is_none());
    assert!(ledger.tokens.contains_key(&"a".repeat(64)));

    let until_ms = NOW + YEAR - RETENTION_MS;
    assert_eq!(ledger.due_clock_step(NOW + YEAR, until_ms), Some(ClockStep::Expire { until_ms }));
    done(&mut ledger, NOW + YEAR, Command::Clock(ClockStep::Expire { until_ms }));
    assert!(ledger.jobs.get(&key).unwrap().summary.is_some());
    assert_eq!(ledger.tokens.keys().collect::<Vec<_>>(), [&"b".repeat(64)]);
    assert_eq!(ledger.due_clock_step(NOW + YEAR + 1, until_ms + 1), None);
}

#[test]
fn a_forgotten_one_off_job_of_another_job_is_deleted_when_it_expires() {
    let mut ledger = cell().ledger;
    for (name, labels) in [("forgotten", json!({"one-off-of": "web"})), ("other", json!({}))] {
        done(
            &mut ledger,
            NOW,
            run("root", name, json!({"kind": "batch", "one_off": true, "labels": labels})),
        );
        done(&mut ledger, NOW, Command::Stop { job: job("root", name), index: None });
    }
    assert!(ledger.jobs.contains_key(&job("root", "forgotten")));
    done(&mut ledger, NOW + RETENTION_MS, Command::Clock(ClockStep::Expire { until_ms: NOW }));
    assert!(!ledger.jobs.contains_key(&job("root", "forgotten")));
    assert!(ledger.jobs.contains_key(&job("root", "other")));
}
