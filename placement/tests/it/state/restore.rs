//! Snapshots that are restored into a ledger, and the keys of backups.

use std::collections::BTreeSet;

use ledger::{
    Answer, BackupStep, BackupStore, Command, Completion, Entry, Expect, Holder, LeaseChanges, Ledger,
    RestorePlan, Role, Sealed, SnapshotSchedule,
    level::LEVEL_2_1,
    stacks::{NewRelease, ReleaseState, ReleaseStep, Source},
};
use model::{
    error::ErrorCode,
    ids::{CellId, Generation, JobKey, NodeId, Principal, TaskKey},
    job::{Job, backup::BackupSchedule},
    task::{Cause, Exit},
};
use serde_json::{Value, json};

use crate::{formats::frozen, world::job};

#[track_caller]
fn apply_at(ledger: &mut Ledger, at_ms: u64, command: Command) {
    let answer = ledger.apply(ledger.applied + 1, &Entry::new(None, at_ms, command));
    assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
}

#[track_caller]
fn apply(ledger: &mut Ledger, command: Command) {
    apply_at(ledger, 1_000, command);
}

fn cell(id: &str) -> Ledger {
    let mut ledger = Ledger::at_newest_level();
    apply(&mut ledger, Command::CreateCell { cell: CellId(id.into()), name: id.into(), generation: 1 });
    ledger
}

fn submission(name: &str, mut document: Value) -> Command {
    (document["name"], document["task"]["image"]) = (json!(name), json!("a"));
    let images = [("a".into(), "sha256:0".into())].into();
    Command::submit(job("ann", name), document, images, Expect::Any)
}

fn succeed(ledger: &mut Ledger, name: &str) {
    let uid = ledger.jobs[&job("ann", name)].uid;
    let exit = Exit { code: Some(0), signal: None, cause: Cause::Exited };
    apply(
        ledger,
        Command::Complete { done: vec![Completion { uid, index: 0, exit, success: true, restart_at: 0 }] },
    );
}

fn log_in(ledger: &mut Ledger, key: u8) {
    let hash = format!("{key:064x}");
    let name = Some("ann".into());
    apply(ledger, Command::Token { hash: hash.clone(), role: Role::User, name, uses: 1, ttl_ms: 9_999 });
    apply(ledger, Command::Login { key_hash: hash.clone(), token_hash: hash });
}

fn plan(saved: &Ledger, present: &Ledger) -> RestorePlan {
    RestorePlan::new(saved, present, false, &job("ann", "own")).unwrap()
}

fn restore(saved: &Ledger, present: &mut Ledger, at_ms: u64) -> RestorePlan {
    let plan = plan(saved, present);
    plan.parts
        .iter()
        .for_each(|part| apply_at(present, at_ms, Command::Backup(BackupStep::Restore(part.clone().into()))));
    plan
}

fn names(jobs: &[JobKey]) -> String {
    jobs.iter().map(|job| &*job.name).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_restore_starts_changes_and_stops_jobs_and_repeats_no_success() {
    let mut saved = cell("old");
    let mut present = cell("new");
    for (name, document) in [
        ("same", json!({})),
        ("changed", json!({"count": 2})),
        ("kind", json!({})),
        ("migrate", json!({"kind": "batch"})),
        ("half", json!({"kind": "batch", "count": 3})),
        ("web", json!({"after": ["migrate"]})),
        ("own", json!({})),
    ] {
        apply(&mut saved, submission(name, document));
    }
    ["migrate", "half"].iter().for_each(|name| succeed(&mut saved, name));
    apply(&mut saved, Command::Stop { job: job("ann", "half"), index: Some(1) });
    // The placer has released it.
    std::sync::Arc::make_mut(saved.jobs.get_mut(&job("ann", "web")).unwrap()).queued = false;
    for (name, document) in
        [("same", json!({})), ("changed", json!({})), ("kind", json!({"kind": "batch"})), ("more", json!({}))]
    {
        apply(&mut present, submission(name, document));
    }
    assert_eq!(names(&RestorePlan::new(&saved, &present, true, &job("ann", "own")).unwrap().stop), "kind");
    let done = restore(&saved, &mut present, 2_000);
    assert_eq!(
        [&done.start, &done.change, &done.stop].map(|jobs| names(jobs)),
        ["half kind web", "changed", "kind more"]
    );
    assert_eq!((done.unchanged, done.ended), (1, 1));
    let tasks: Vec<_> =
        present.desired_tasks().map(|(task, job, _)| format!("{}/{}", job.name, task.index)).collect();
    assert_eq!(tasks.join(" "), "changed/0 changed/1 half/2 kind/0 same/0 web/0");
    assert!(!present.jobs[&job("ann", "web")].queued);
    assert_eq!(present.jobs.values().map(|job| job.uid).collect::<BTreeSet<_>>().len(), present.jobs.len());
    assert_eq!(plan(&saved, &present).parts.len(), 1);
}

#[test]
fn many_jobs_come_in_parts_and_a_conflict_is_found_before_the_first() {
    let mut saved = cell("old");
    let mut present = cell("new");
    (0..600).for_each(|number| apply(&mut saved, submission(&format!("j{number}"), json!({}))));
    assert_eq!(
        plan(&saved, &present).parts.iter().map(|part| part.jobs.len()).collect::<Vec<_>>(),
        [0, 500, 100]
    );
    let published = json!({"publish": ["8080:80"], "task": {"network": "private", "ports": ["http=80"]}});
    apply(&mut saved, submission("web", published.clone()));
    apply(&mut present, submission("other", published));
    assert_eq!(
        RestorePlan::new(&saved, &present, true, &job("ann", "own")).unwrap_err().code,
        ErrorCode::Conflict
    );
    assert_eq!(names(&plan(&saved, &present).stop), "other");
}

#[test]
fn a_chosen_port_survives_an_update_and_a_restore_into_another_cell() {
    let chosen = |ledger: &Ledger| ledger.jobs[&job("ann", "web")].chosen_ports.clone();
    let mut saved = cell("old");
    let mut present = cell("new");
    apply(&mut saved, submission("web", json!({"publish": ["80", "127.0.0.1::53/udp"]})));
    let first = chosen(&saved);
    assert_eq!(first.len(), 2);
    let changed = json!({"publish": ["127.0.0.1::53/udp", "80"], "task": {"env": {"A": "b"}}});
    apply(&mut saved, submission("web", changed));
    restore(&saved, &mut present, 2_000);
    assert_eq!(chosen(&present), first);
}

#[test]
fn a_user_gets_his_rights_back_but_no_login_and_a_removed_one_stays_removed() {
    let mut saved = cell("old");
    let mut present = cell("new");
    let ann = Principal("ann".into());
    log_in(&mut saved, 1);
    apply(
        &mut saved,
        Command::Grant { principal: ann.clone(), give: ["read.jobs".into()].into(), take: [].into() },
    );
    restore(&saved, &mut present, 1_000);
    assert!(present.has_right(&ann, "read.jobs") && !present.has_login(&ann, &format!("{:064x}", 1)));
    log_in(&mut present, 2);
    assert!(present.has_login(&ann, &format!("{:064x}", 2)));
    apply(&mut present, Command::RemoveUser { principal: ann.clone(), login: None });
    restore(&saved, &mut present, 1_000);
    assert_eq!(present.role(&ann), None);
}

#[test]
fn backups_follow_a_user_into_a_new_cell_but_not_to_a_new_user_of_the_name() {
    let mut saved = cell("old");
    log_in(&mut saved, 1);
    let id = saved.owner_id("ann").unwrap();
    let may_use =
        |ledger: &Ledger, who: &str| ledger.may_use_backup(&Principal(who.into()), "ann", Some(id.as_str()));
    let mut present = cell("new");
    assert!(may_use(&present, "root"));
    restore(&saved, &mut present, 1_000);
    log_in(&mut present, 2);
    assert!(may_use(&present, "ann"));

    apply(&mut present, Command::RemoveUser { principal: Principal("ann".into()), login: None });
    log_in(&mut present, 3);
    assert!(!may_use(&present, "ann") && may_use(&present, "root"));
    restore(&saved, &mut present, 1_000);
    assert!(!may_use(&present, "ann"));
}

#[test]
fn fencing_tokens_go_on_above_those_of_the_old_cell_and_of_earlier_restores() {
    let next_token = |ledger: &mut Ledger| {
        let key = TaskKey { uid: Default::default(), index: ledger.applied as u32 };
        let holder = Holder {
            job: job("ann", "one"),
            key,
            generation: Generation::default(),
            node: NodeId(1),
            lease_ms: 1,
        };
        apply(
            ledger,
            Command::Leases(LeaseChanges { placer: ledger.activation, ended: vec![], granted: vec![holder] }),
        );
        ledger.leases.iter().map(|(_, lease)| lease.token).max().unwrap()
    };
    let mut old = cell("a");
    let mut second = cell("b");
    let mut third = cell("c");
    let saved = old.clone();
    restore(&saved, &mut old, 1_000);
    assert_eq!(old.fencing_offset, 0);
    let mut old = old.recovered(&old, 2, NodeId(1), &BTreeSet::new(), 1_000);
    restore(&saved, &mut second, 2_000);
    second.applied += 500;
    restore(&saved, &mut third, 3_000);
    let mut fourth = cell("d");
    restore(&third.clone(), &mut fourth, 1_000);
    let tokens = [&mut old, &mut second, &mut third, &mut fourth].map(next_token);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
fn only_jobs_that_are_created_after_the_upgrade_get_the_short_pause() {
    let plain = || json!({"task": {"volumes": [{"name": "data", "path": "/data"}]}});
    let pause_ms = |ledger: &Ledger, name: &str| ledger.jobs[&job("ann", name)].max_pause_ms();
    let mut ledger = Ledger { level: 1, ..cell("c") };
    apply(&mut ledger, submission("old", plain()));
    apply(&mut ledger, submission("ended", json!({"kind": "batch"})));
    succeed(&mut ledger, "ended");
    apply(&mut ledger, Command::RaiseLevel { level: LEVEL_2_1 });
    for name in ["old", "ended", "new"] {
        apply(&mut ledger, submission(name, plain()));
    }
    assert_eq!(["old", "ended", "new"].map(|name| pause_ms(&ledger, name)), [30_000, 30_000, 5_000]);
    assert_eq!(ledger.jobs[&job("ann", "old")].version.number, 1);
    let mut explicit = plain();
    explicit["backup"] = json!({"max_pause": "1s"});
    apply(&mut ledger, submission("old", explicit));
    assert_eq!(pause_ms(&ledger, "old"), 1_000);
}

#[test]
fn the_keys_of_backups_need_a_volume_and_make_no_new_version() {
    let with =
        |backup: Value| json!({"backup": backup, "task": {"volumes": [{"name": "data", "path": "/data"}]}});
    let mut ledger = cell("c");
    [1, 2].iter().for_each(|keep| apply(&mut ledger, submission("db", with(json!({"keep": keep})))));
    let record = &ledger.jobs[&job("ann", "db")];
    assert_eq!((record.version.number, record.job().unwrap().backup.keep), (1, 2));
    let dump = submission("db", json!({"backup": {"dump": ["pg_dump"]}})).documents()[0].1.clone();
    assert_eq!(Job::from_submission(&dump).unwrap().backup.dump, ["pg_dump"], "a dump needs no volume");
    for (document, why) in [
        (with(json!({"schedule": "0 0 30 2 *"})), "none of its months"),
        (with(json!({"keep": 0})), "keep"),
        (json!({"before_backup": ["sync"]}), "needs a named volume"),
    ] {
        let document = submission("db", document).documents()[0].1.clone();
        assert!(Job::from_submission(&document).unwrap_err().message.contains(why), "{document}");
    }
}

#[test]
fn the_entries_are_as_they_were() {
    let mut saved = cell("old");
    log_in(&mut saved, 1);
    apply(&mut saved, submission("web", json!({"count": 2})));
    apply(&mut saved, Command::Stop { job: job("ann", "web"), index: Some(1) });
    let store = BackupStore {
        url: "/mnt".into(),
        sealed: Sealed { authority: CellId("c".into()), text: "YWdl".into() },
    };
    let snapshots = SnapshotSchedule { schedule: BackupSchedule("@daily".into()), keep: 7 };
    let mut steps = vec![BackupStep::Store(Some(store)), BackupStep::Snapshots(Some(snapshots))];
    steps.iter().for_each(|step| apply(&mut saved, Command::Backup(step.clone())));
    let settings = saved.settings.clone();
    steps.extend(plan(&saved, &cell("new")).parts.into_iter().map(|part| BackupStep::Restore(part.into())));
    frozen("backups", &(steps.into_iter().map(Command::Backup).collect::<Vec<_>>(), settings));
}

#[test]
fn rules_of_alerts_come_back() {
    let mut saved = cell("a");
    let mut present = cell("b");
    let off = ledger::Monitoring::RemoveRule { owner: "root".into(), name: "job-pending".into() };
    apply(&mut saved, Command::Monitoring(off));
    assert_ne!(present.settings.alerts, saved.settings.alerts);
    restore(&saved, &mut present, 0);
    assert_eq!(present.settings.alerts, saved.settings.alerts);
}

#[test]
fn a_new_user_inherits_nothing_from_a_removed_user_or_a_former_team() {
    let ann = Principal("ann".into());
    for was_user in [true, false] {
        let mut present = cell("one");
        if was_user {
            log_in(&mut present, 1);
        }
        apply(&mut present, submission("web", json!({})));
        let uid = present.jobs[&job("ann", "web")].uid;
        let mut saved = present.clone();
        apply(&mut present, Command::Stop { job: job("ann", "web"), index: None });
        apply(&mut present, Command::Delete { job: job("ann", "web") });
        if was_user {
            apply(&mut present, Command::RemoveUser { principal: ann.clone(), login: None });
        }
        log_in(&mut present, 2);

        assert!(!present.may_use_backup(&ann, "ann", saved.owner_id("ann").as_deref()));
        assert!(present.hides_earlier_job(&ann, "ann", uid));
        assert!(!present.hides_earlier_job(&Principal("root".into()), "ann", uid));
        assert_eq!(present.events_hidden_before(&ann).get("ann"), Some(&1_000));
        let downloaded = present.clone().without_members(&Default::default());
        assert!(saved.omit_earlier_owners(&downloaded).contains("ann"));
        assert!(plan(&saved, &present).start.is_empty());
        assert!(present.omit_earlier_owners(&downloaded).is_empty());
    }
}

/// Begins a release of the stack `shop`, whose only job and whose source depend on `text`.
fn begin_release(ledger: &mut Ledger, text: &str) {
    let document = json!({"stack": "shop", "task": {"env": {"TEXT": text}}});
    let Command::Submit(mut new) = submission("shop-web", document) else { panic!("not a submission") };
    let source = Source { json: text.repeat(900_000).into(), ..Source::default() };
    new.alone = false;
    new.release =
        Some(Box::new(NewRelease { stack: "shop".into(), source: Some(source), ..NewRelease::default() }));
    apply(ledger, Command::Submit(new));
}

/// Returns the state of each release of `shop`, and the first letter of its source.
fn history(ledger: &Ledger) -> Vec<(ReleaseState, &str)> {
    let stack = ledger.stacks.get(&job("ann", "shop")).unwrap();
    stack.releases.iter().map(|it| (it.state, &stack.source(it).unwrap().json[..1])).collect()
}

#[test]
fn a_restore_keeps_releases_and_sources_and_leaves_no_release_running() {
    use ReleaseState::{Done, Superseded};
    let shop = job("ann", "shop");
    let mut old = cell("old");
    begin_release(&mut old, "a");
    apply(&mut old, Command::StepRelease { stack: shop.clone(), release: 1, step: ReleaseStep::Finish });
    let finished = old.clone().without_members(&Default::default());
    begin_release(&mut old, "b");
    let running = old.without_members(&Default::default());

    let mut present = cell("new");
    restore(&finished, &mut present, 2_000);
    assert_eq!(history(&present), [(Done, "a")]);

    let mut present = cell("new");
    let plan = restore(&running, &mut present, 2_000);
    assert!(plan.parts.iter().all(|part| serde_json::to_vec(part).unwrap().len() < 1 << 20));
    assert_eq!(history(&present), [(Done, "a"), (Superseded, "b"), (Done, "b")]);
    let released = &present.stacks.get(&shop).unwrap().latest().unwrap().jobs["shop-web"];
    assert_eq!(released.version, present.jobs[&job("ann", "shop-web")].version);
    restore(&running, &mut present, 3_000);
    assert_eq!(history(&present).len(), 3, "a repeated restore adds no release");

    let mut not_upgraded = Ledger { level: 1, ..cell("new") };
    restore(&running, &mut not_upgraded, 2_000);
    assert!(not_upgraded.stacks.is_empty());
}
