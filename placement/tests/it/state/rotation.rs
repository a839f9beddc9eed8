//! Rotations in the ledger.

use std::sync::Arc;

use ledger::{
    Answer, BackupStore, Certificate, Command, DomainRecord, Entry, Held, HeldChange, Item, Ledger,
    NewAuthority, Receiver, RecoveryStep, Role, RotationStage, RotationStep, Sealed,
};
use model::{
    ids::{CellId, NodeId},
    job::monitoring::ReceiverKind,
};
use serde_json::json;

use crate::{
    formats::frozen,
    world::{job, three},
};

fn id(name: &str) -> CellId {
    CellId(name.into())
}

fn sealed(authority: &str, text: &str) -> Sealed {
    Sealed { authority: id(authority), text: text.into() }
}

/// Applies a command and returns `changed`, `same` or the error message.
fn apply(ledger: &mut Ledger, command: Command) -> String {
    match ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command)) {
        Answer::Done { changed, .. } => if changed { "changed" } else { "same" }.into(),
        Answer::Refused(rejection) => rejection.to_string(),
    }
}

fn step(ledger: &mut Ledger, step: RotationStep) -> String {
    apply(ledger, Command::Rotation(step))
}

fn set(name: &str, sealed: Sealed) -> Command {
    Command::SetSecret { secret: job("ann", name), sealed, bytes: 1, by_run: false }
}

/// The entries up to the stage `Switch`, which one node does not reach.
fn switch(ledger: &mut Ledger) -> Vec<RotationStep> {
    let new = NewAuthority { fingerprint: id("new"), certificate: "PEM".into() };
    let nodes = ledger.roster.keys().copied().skip(1).collect();
    let steps = vec![
        RotationStep::Start { old: id("old"), grace_ms: 5_000 },
        RotationStep::Offer { id: ledger.applied + 1, new },
        RotationStep::Reached { new: id("new"), stage: RotationStage::Prepare, nodes },
        RotationStep::Switch { new: id("new") },
    ];
    steps.iter().for_each(|next| assert_eq!(step(ledger, next.clone()), "changed", "{next:?}"));
    steps
}

fn hold(item: Item) -> Command {
    let held = Held { item, change: HeldChange::Changed, node: NodeId(2), as_of: (1, 9) };
    Command::Recovery(RecoveryStep::Hold(Arc::new(held)))
}

/// A recovered ledger with a value in each place. Their texts begin with `old-`.
fn full() -> Ledger {
    let base = three().ledger;
    let mut ledger = base.recovered(&base, 2, NodeId(1), &Default::default(), 0);
    apply(&mut ledger, set("pw", sealed("old", "old-secret")));
    let key = sealed("old", "old-key");
    let certificate =
        Certificate { chain: String::new(), key, server: String::new(), from_ms: 0, until_ms: 1 };
    let record = DomainRecord { certificate: Some(certificate), ..DomainRecord::default() };
    Arc::make_mut(&mut ledger.domains).insert("example.org".into(), record);
    ledger.settings.backups.store =
        Some(BackupStore { url: "/b".into(), sealed: sealed("old", "old-store") });
    let url = sealed("old", "old-url");
    let receiver =
        Receiver { kind: ReceiverKind::Alertmanager, url, origin: String::new(), owners: vec![], index: 4 };
    Arc::make_mut(&mut ledger.settings.alerts).receivers.insert("ops".into(), receiver);
    let mut settings = ledger.settings.clone();
    let mut secret = ledger.secrets.get(&job("ann", "pw")).unwrap().clone();
    settings.lost_after_ms += 1;
    Arc::make_mut(&mut secret).sealed = sealed("old", "old-held");
    for item in [Item::Settings(settings), Item::Secret(job("ann", "pw"), secret)] {
        assert_eq!(apply(&mut ledger, hold(item)), "changed");
    }
    ledger
}

#[test]
fn a_rotation_ends_only_when_each_value_is_sealed_again_and_nothing_else_changes() {
    let mut ledger = full();
    let token = Command::Token { hash: "a".repeat(64), role: Role::Node, name: None, uses: 1, ttl_ms: 9 };
    assert_eq!(apply(&mut ledger, token), "changed");
    switch(&mut ledger);
    assert!(ledger.tokens.is_empty());
    let again = |old: &Sealed| (old.id().to_owned(), sealed("new", &old.text.replace("old-", "new-")));
    let values = ledger.sealed_to(&id("old")).map(again).collect();
    let before = serde_json::to_string(&Ledger { applied: 0, ..ledger.clone() }).unwrap();
    assert_eq!(step(&mut ledger, RotationStep::End { new: id("new") }), "same");
    assert_eq!(step(&mut ledger, RotationStep::Reseal { new: id("new"), values }), "changed");
    let after = serde_json::to_string(&Ledger { applied: 0, ..ledger.clone() }).unwrap();
    assert_eq!(after, before.replace(r#""old","text":"old-"#, r#""new","text":"new-"#));
    assert!(!after.contains("old-"), "{after}");

    // A value that is set while the previous value is being resealed is not overwritten.
    apply(&mut ledger, set("late", sealed("old", "first")));
    apply(&mut ledger, set("late", sealed("old", "second")));
    let reseal =
        |text: &str| RotationStep::Reseal { new: id("new"), values: vec![(text.into(), sealed("new", "x"))] };
    assert_eq!(step(&mut ledger, reseal("first")), "same");
    assert_eq!(step(&mut ledger, RotationStep::End { new: id("new") }), "same");
    step(&mut ledger, reseal("second"));
    assert_eq!(step(&mut ledger, RotationStep::End { new: id("new") }), "changed");

    assert!(apply(&mut ledger, set("pw", sealed("old", "stale"))).contains("was replaced just now"));
    let mut reported = ledger.secrets.get(&job("ann", "pw")).unwrap().clone();
    Arc::make_mut(&mut reported).sealed = sealed("old", "reported");
    assert_eq!(apply(&mut ledger, hold(Item::Secret(job("ann", "other"), reported))), "changed");
    assert!(!serde_json::to_string(&ledger).unwrap().contains("reported"));
}

#[test]
fn a_removed_full_node_is_remembered_until_a_later_rotation_ends_or_an_admin_dismisses_it() {
    let mut ledger = three().ledger;
    let others: Vec<NodeId> =
        ledger.roster.keys().copied().filter(|node| ledger.placer != Some(*node)).collect();
    let late = ledger.member_name(others[1]);
    apply(&mut ledger, Command::Remove { node: others[0], proof: None });
    assert_eq!(ledger.former_key_holders.len(), 1);
    assert!(ledger.rotation.is_none());

    switch(&mut ledger);
    apply(&mut ledger, Command::Remove { node: others[1], proof: None });
    assert_eq!(step(&mut ledger, RotationStep::End { new: id("new") }), "changed");
    assert_eq!(Vec::from_iter(ledger.former_key_holders.keys()), [&late]);
    assert_eq!(step(&mut ledger, RotationStep::Dismiss), "changed");
    assert_eq!(step(&mut ledger, RotationStep::Dismiss), "same");
}

#[test]
fn one_rotation_runs_at_a_time_and_the_next_remembers_who_has_missed_it() {
    let mut ledger = three().ledger;
    let start = |grace_ms| RotationStep::Start { old: id("new"), grace_ms };
    assert!(step(&mut ledger, start(0)).contains("from 1 s to 48 h"));
    let steps = switch(&mut ledger);
    assert!(step(&mut ledger, start(1_000)).contains("is running"));
    // Entries of a placer that was deposed.
    steps[1..].iter().for_each(|late| assert_eq!(step(&mut ledger, late.clone()), "same"));
    assert_eq!(step(&mut ledger, RotationStep::End { new: id("other") }), "same");
    step(&mut ledger, RotationStep::End { new: id("new") });
    let missed = ledger.missed_rotation();
    assert_eq!(missed.len(), 1);
    assert_eq!(step(&mut ledger, start(1_000)), "changed");
    assert_eq!(ledger.missed_rotation(), missed);
}

#[test]
fn formats() {
    let mut ledger = three().ledger;
    ledger.applied = 10;
    let mut steps = switch(&mut ledger);
    let reseal =
        RotationStep::Reseal { new: id("new"), values: vec![("YQ==".into(), sealed("new", "Yg=="))] };
    steps.extend([RotationStep::Finish, reseal, RotationStep::End { new: id("new") }]);
    let entries: Vec<Entry> =
        steps.into_iter().map(|step| Entry::new(None, 0, Command::Rotation(step))).collect();
    let written = frozen("rotation", &json!({"entries": entries, "rotation": ledger.rotation}));
    assert_eq!(entries, serde_json::from_value::<Vec<Entry>>(written["entries"].clone()).unwrap());
    assert_eq!(ledger.rotation, serde_json::from_value(written["rotation"].clone()).unwrap());
}
