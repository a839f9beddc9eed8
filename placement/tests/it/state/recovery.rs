//! Two diverging ledgers of one cell: one was recovered from a copy while the other kept accepting changes.

use std::{collections::BTreeSet, sync::Arc};

use ledger::{Answer, Command, Entry, Ledger, RecoveryStep};
use model::{
    change::Change,
    ids::{JobKey, NodeId, TaskKey, Uid},
};
use placement::intent::{Intent, Verdict};

use crate::{formats::frozen, state::scripts::Run};

const CELL: &str =
    "found home; admit 1 n1; admit 2 n2; admit 3 n3; label 3 rack=c; submit ann/web; submit ann/db";

/// The ledger after more lines of a script (see `ledger`).
fn after(ledger: &Ledger, lines: &str) -> Ledger {
    let mut run = Run::continuing(ledger.clone());
    for line in lines.split("; ") {
        let answer = run.line(line);
        assert!(answer.contains(": done"), "{line}: {answer}");
    }
    run.ledger
}

fn cell() -> Ledger {
    after(&Ledger::at_newest_level(), CELL)
}

fn recovered(copy: &Ledger, number: u64, by: u64) -> Ledger {
    copy.recovered(copy, number, NodeId(by), &BTreeSet::new(), 0)
}

fn step(ledger: &mut Ledger, step: RecoveryStep) -> Answer {
    ledger.apply(ledger.applied + 1, &Entry::new(None, 0, Command::Recovery(step)))
}

/// Simulates node 2 returning with the ledger `old`. Returns all changes that are held afterwards.
fn report(ledger: &mut Ledger, old: &Ledger) -> Vec<String> {
    for held in old.surplus(NodeId(2), ledger).held {
        step(ledger, RecoveryStep::Hold(held));
    }
    ledger.recoveries.held.iter().map(|(name, held)| format!("{name} {}", held.verb())).collect()
}

fn decide(ledger: &mut Ledger, adopt: bool) {
    let names = ledger.recoveries.held.keys().cloned().collect();
    let answer = step(ledger, RecoveryStep::Decide { names, adopt, jobs: BTreeSet::new() });
    assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
}

fn key(name: &str) -> JobKey {
    JobKey { owner: "ann".into(), name: name.into() }
}

fn uid(ledger: &Ledger, name: &str) -> Uid {
    ledger.jobs.get(&key(name)).unwrap().uid
}

fn intent(ledger: &Ledger) -> Intent {
    Intent::read(ledger, &Intent::default())
}

fn verdict(ledger: &Ledger, uid: Uid) -> Verdict {
    intent(ledger).verdict(TaskKey { uid, index: 0 })
}

#[test]
fn only_what_the_other_side_has_changed_is_held() {
    let old = after(&cell(), "submit ann/late; stop ann/db; delete ann/db; admit 4 n4; remove 3; set 5000");
    let mut new = after(&recovered(&cell(), 2, 1), "scale ann/web 9; submit ann/new; label 2 rack=r");
    assert_eq!(report(&mut new, &cell()), [""; 0], "it has nothing beyond the copy");
    let held =
        ["ann/db removed", "ann/late created", "cell:settings changed", "node:n3 removed", "node:n4 added"];
    assert_eq!(report(&mut new, &old), held);
    assert_eq!(report(&mut new, &old), held, "a second voter has the same");
    assert!(!new.jobs.contains_key(&key("late")) && new.unheard().contains(&NodeId(4)));

    let mut dropped = new.clone();
    decide(&mut dropped, false);
    assert_eq!((&dropped.jobs, &dropped.roster), (&new.jobs, &new.roster));
    assert_eq!(report(&mut dropped, &old), [""; 0], "what was dropped is not held again");
    assert_eq!(intent(&dropped).unheard, [NodeId(2), NodeId(3), NodeId(4)].into(), "n4 may still run tasks");

    decide(&mut new, true);
    let job = |name| new.jobs.get(&key(name)).unwrap();
    assert_eq!(
        (uid(&new, "late"), new.jobs.get(&key("db")), job("web").count()),
        (uid(&old, "late"), None, 9)
    );
    assert_ne!(job("late").service_address, job("new").service_address);
    assert_eq!((new.settings.lost_after_ms, intent(&new).unheard), (5000, [NodeId(2), NodeId(4)].into()));
}

#[test]
fn the_removal_of_a_job_that_had_ended_is_held() {
    let copy = after(&cell(), "stop ann/db");
    let mut new = recovered(&copy, 2, 1);
    assert_eq!(report(&mut new, &after(&copy, "delete ann/db")), ["ann/db removed"]);
    decide(&mut new, true);
    assert!(!new.jobs.contains_key(&key("db")));
}

#[test]
fn a_ledger_that_has_lost_entries_reports_only_what_it_got_afterwards() {
    let copy = after(&cell(), "submit ann/lost; scale ann/web 9");
    let mut old = after(&cell(), "submit ann/late");
    Arc::make_mut(old.jobs.get_mut(&key("late")).unwrap()).changed_ms = u64::MAX;
    let mut new = recovered(&copy, 2, 1);
    for held in old.surplus_after_loss(NodeId(2), &new, u64::MAX - 1).held {
        step(&mut new, RecoveryStep::Hold(held));
    }
    let names: BTreeSet<String> = new.recoveries.held.keys().cloned().collect();
    assert_eq!(names, ["ann/late".to_owned()].into());
    let answer = step(&mut new, RecoveryStep::Decide { names, adopt: true, jobs: BTreeSet::new() });
    assert!(matches!(&answer, Answer::Refused(no) if no.to_string().contains("has its uid")), "{answer:?}");
}

#[test]
fn tasks_of_a_lost_job_are_held_until_the_decision_and_those_of_a_deleted_one_end() {
    let old = after(&cell(), "submit ann/late");
    let mut new = after(&recovered(&cell(), 2, 1), "stop ann/db; delete ann/db");
    assert!(matches!(verdict(&new, uid(&old, "db")), Verdict::Unwanted(_)));
    assert_eq!(report(&mut new, &old), ["ann/late created"]);
    assert!(matches!(verdict(&new, uid(&old, "late")), Verdict::Unwanted(_)));
    let mut dropped = new.clone();
    decide(&mut dropped, false);
    assert!(matches!(verdict(&dropped, uid(&old, "late")), Verdict::Unwanted(_)));
    decide(&mut new, true);
    assert_eq!(verdict(&new, uid(&old, "late")), Verdict::Wanted);
}

#[test]
fn finishing_the_upgrade_removes_the_changes_that_2_0_has_held() {
    let mut new = Ledger { level: 1, ..recovered(&cell(), 2, 1) };
    assert_eq!(report(&mut new, &after(&cell(), "submit ann/late")), ["ann/late created"]);
    new.try_command(0, Command::RaiseLevel { level: ledger::level::LEVEL_2_1 }).unwrap();
    assert!(new.recoveries.held.is_empty());
}

#[test]
fn copies_of_a_lost_version_stay_until_it_is_dropped() {
    let old = after(&cell(), r#"submit ann/web task.command=["/lost"]"#);
    let version = |ledger: &Ledger| ledger.jobs.get(&key("web")).unwrap().version;
    let change = |ledger: &Ledger, copy| intent(ledger).jobs.get(&key("web")).unwrap().change(copy, 0);
    let mut new = recovered(&cell(), 2, 1);
    assert_eq!(report(&mut new, &old), ["ann/web changed"]);
    assert_eq!(change(&new, version(&old)), Change::None);
    decide(&mut new, false);
    assert_eq!(
        (change(&new, version(&old)), change(&new, version(&cell()))),
        (Change::Restart, Change::None)
    );

    // Adopted although the new generation has made a version of its own.
    let mut new = after(&recovered(&cell(), 2, 1), r#"submit ann/web task.command=["/other"]"#);
    let other = version(&new);
    report(&mut new, &old);
    decide(&mut new, true);
    assert_eq!((version(&new), change(&new, other)), (version(&old), Change::Restart));
}

#[test]
fn the_loser_of_two_recoveries_reports_its_own_changes_and_what_it_held() {
    let later = after(&cell(), "submit ann/etl kind=batch");
    let mut loser = after(&recovered(&cell(), 2, 1), "submit ann/own");
    report(&mut loser, &after(&later, "submit ann/late"));
    let mut winner = recovered(&later, 4, 3);
    assert_eq!(report(&mut winner, &loser), ["ann/late created", "ann/own created"], "the winner has etl");
    let succeeded = after(&later, "complete ann/etl/0 ok").surplus(NodeId(2), &winner);
    assert_eq!((succeeded.held.len(), succeeded.succeeded.len()), (0, 1));
}

#[test]
fn nodes_are_unheard_until_they_return_or_are_off() {
    assert!(matches!(step(&mut cell(), RecoveryStep::Off([NodeId(2)].into())), Answer::Refused(_)));
    let copy = after(&cell(), "admit 4 n4");
    let mut new = copy.recovered(&copy, 2, NodeId(1), &[NodeId(4)].into(), 0);
    assert_eq!(intent(&new).unheard, [NodeId(2), NodeId(3)].into());
    step(&mut new, RecoveryStep::Returned(NodeId(2)));
    assert_eq!(intent(&new).unheard, [NodeId(3)].into());
    step(&mut new, RecoveryStep::Off([NodeId(3)].into()));
    assert!(intent(&new).unheard.is_empty());
}

#[test]
fn the_formats_of_a_recovery() {
    // The golden file is of covey 2.0.0.
    let copy = after(&Ledger::default(), "found home; admit 1 n1; admit 2 n2");
    let mut new = recovered(&copy, 2, 1);
    let held = after(&copy, "admit 3 n3").surplus(NodeId(2), &new).held.remove(0);
    let steps = [
        RecoveryStep::Hold(Arc::clone(&held)),
        RecoveryStep::Returned(NodeId(2)),
        RecoveryStep::Off([NodeId(3)].into()),
        RecoveryStep::Decide {
            names: ["node:n3".into()].into(),
            adopt: false,
            jobs: [Uid::default()].into(),
        },
    ];
    step(&mut new, steps[0].clone());
    let written =
        frozen("recovery", &serde_json::json!({"ledger": new, "commands": steps.map(Command::Recovery)}));
    assert_eq!(serde_json::from_value::<Ledger>(written["ledger"].clone()).unwrap(), new);
}
