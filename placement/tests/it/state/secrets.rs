//! Secrets in the ledger, and what a change of files needs.

use std::collections::BTreeSet;

use ledger::{
    Answer, Command, Entry, Expect, Ledger, RecoveryStep, Sealed, Submission, UpdateCause, UpdateStep,
    UpdateVerb,
};
use model::{
    change::{Change, required_change},
    ids::{CellId, NodeId},
    job::{
        Job,
        document::{difference, hide_env},
    },
    task::TaskSpec,
};
use serde_json::{Value, json};

use crate::{
    formats::frozen,
    world::{World, job, three},
};

fn set(name: &str, text: &str, bytes: u64) -> Command {
    let sealed = Sealed { authority: CellId("c".into()), text: text.into() };
    Command::SetSecret { secret: job("ann", name), sealed, bytes, by_run: false }
}

fn remove(name: &str) -> Command {
    Command::RemoveSecret { secret: job("ann", name) }
}

/// Applies a command and returns `changed`, `same` or the error message.
fn apply(ledger: &mut Ledger, command: Command) -> String {
    match ledger.apply(ledger.applied + 1, &Entry::new(None, 0, command)) {
        Answer::Done { changed, .. } => if changed { "changed" } else { "same" }.into(),
        Answer::Refused(rejection) => rejection.to_string(),
    }
}

fn task(mut keys: Value) -> Value {
    keys["image"] = json!("hello:1");
    keys
}

fn cell() -> World {
    three()
}

#[test]
fn a_new_value_restarts_only_the_tasks_of_services_that_ask_for_it() {
    let mut world = cell();
    let variable = task(json!({"secrets": [{"name": "pw", "env": "PW"}]}));
    let template = json!({"path": "/a", "content": "${secret.pw}", "template": true, "restart": true});
    let second = json!([{"index": [1], "files": [template]}]);
    world.submit("ann", "variable", json!({"count": 3, "task": variable}));
    world.submit("ann", "second", json!({"count": 2, "task": task(json!({})), "override": second}));
    world.submit(
        "ann",
        "signal",
        json!({"task": task(json!({"secrets": [{"name": "pw", "signal": "SIGHUP"}]}))}),
    );
    world.submit("ann", "batch", json!({"kind": "batch", "task": variable}));
    world.submit("bob", "other", json!({"task": variable}));
    world.entry(Command::Stop { job: job("ann", "variable"), index: Some(2) });
    let restarted = |ledger: &Ledger| {
        let all =
            ledger.jobs.iter().flat_map(|(key, job)| job.restarts.keys().map(move |n| format!("{key}/{n}")));
        all.collect::<Vec<_>>()
    };
    assert_eq!(apply(&mut world.ledger, set("pw", "a", 1)), "changed");
    assert_eq!(apply(&mut world.ledger, set("pw", "a", 1)), "same");
    assert_eq!(restarted(&world.ledger), [""; 0]);
    assert_eq!(apply(&mut world.ledger, set("pw", "b", 1)), "changed");
    assert_eq!(restarted(&world.ledger), ["ann/second/1", "ann/variable/0", "ann/variable/1"]);
    assert_eq!(world.ledger.secrets.get(&job("ann", "pw")).unwrap().version, 2);
}

#[test]
fn a_secret_stays_while_a_job_needs_it() {
    let mut world = cell();
    world.entry(set("pw", "a", 1));
    world.submit("ann", "web", json!({"task": task(json!({"secrets": ["pw"]}))}));
    let web = &world.ledger.jobs[&job("ann", "web")];
    assert!(web.has_needed_secret("pw") && !web.has_needed_secret("other"));
    assert_eq!(apply(&mut world.ledger, remove("pw")), "the job ann/web needs the secret ann/pw");
    world.entry(Command::Stop { job: job("ann", "web"), index: None });
    assert_eq!(apply(&mut world.ledger, remove("pw")), "changed");
    assert_eq!(apply(&mut world.ledger, remove("pw")), "there is no secret ann/pw");
    assert!(world.ledger.secrets.is_empty());
}

#[test]
fn the_secrets_of_an_owner_are_bounded() {
    let mut ledger = cell().ledger;
    let full = "`ann` may have at most 1000 secrets, with 16 MiB together";
    assert_eq!(apply(&mut ledger, set("../a", "a", 1)), "a secret cannot be named `ann/../a`");
    (0..1000).for_each(|n| assert_eq!(apply(&mut ledger, set(&format!("s{n}"), "a", 1)), "changed"));
    assert_eq!(apply(&mut ledger, set("more", "a", 1)), full);
    assert_eq!(apply(&mut ledger, set("s0", "b", 15 << 20)), "changed");
    assert_eq!(apply(&mut ledger, set("s1", "b", 1 << 20)), full);
}

#[test]
fn a_value_that_a_recovery_lacks_is_held_and_can_be_adopted() {
    let mut copy = cell().ledger;
    apply(&mut copy, set("pw", "a", 1));
    let mut old = copy.clone();
    let mut new = copy.recovered(&copy, 2, NodeId(1), &BTreeSet::new(), 0);
    apply(&mut old, set("pw", "b", 1));
    for held in old.surplus(NodeId(2), &new).held {
        apply(&mut new, Command::Recovery(RecoveryStep::Hold(held)));
    }
    let names = BTreeSet::from(["secret:ann/pw".to_string()]);
    assert!(new.recoveries.held.keys().eq(&names));
    apply(&mut new, Command::Recovery(RecoveryStep::Decide { names, adopt: true, jobs: BTreeSet::new() }));
    assert_eq!(new.secrets.get(&job("ann", "pw")).unwrap().sealed.text, "b");
}

#[test]
fn a_held_value_of_a_lost_authority_does_not_replace_one_that_was_set_again() {
    let mut copy = cell().ledger;
    apply(&mut copy, set("pw", "a", 1));
    let mut old = copy.clone();
    let mut new = copy.recovered(&copy, 2, NodeId(1), &BTreeSet::new(), 0);
    apply(&mut old, set("pw", "b", 1));
    let sealed = Sealed { authority: CellId("new".into()), text: "c".into() };
    apply(&mut new, Command::SetSecret { secret: job("ann", "pw"), sealed, bytes: 1, by_run: false });
    for held in old.surplus(NodeId(2), &new).held {
        apply(&mut new, Command::Recovery(RecoveryStep::Hold(held)));
    }
    let names = BTreeSet::from(["secret:ann/pw".to_string()]);
    let adopt = RecoveryStep::Decide { names, adopt: true, jobs: BTreeSet::new() };
    assert!(apply(&mut new, Command::Recovery(adopt)).contains("only an earlier authority can read"));
    assert_eq!(new.secrets.get(&job("ann", "pw")).unwrap().sealed.text, "c");
}

#[test]
fn a_held_change_that_cannot_be_adopted_stays_held() {
    let mut world = cell();
    apply(&mut world.ledger, set("pw", "a", 1));
    let mut old = world.ledger.clone();
    apply(&mut old, remove("pw"));
    world.ledger = world.ledger.recovered(&world.ledger, 2, NodeId(1), &BTreeSet::new(), 0);
    world.submit("ann", "web", json!({"task": task(json!({"secrets": [{"name": "pw", "env": "PW"}]}))}));
    let mut new = world.ledger;
    for held in old.surplus(NodeId(2), &new).held {
        apply(&mut new, Command::Recovery(RecoveryStep::Hold(held)));
    }
    let names = BTreeSet::from(["secret:ann/pw".to_string()]);
    let adopt = RecoveryStep::Decide { names: names.clone(), adopt: true, jobs: BTreeSet::new() };
    assert!(apply(&mut new, Command::Recovery(adopt)).contains("web"));
    assert!(new.recoveries.held.keys().eq(&names));
}

#[test]
fn the_path_of_a_file_is_bounded() {
    let read = |path: String| {
        let job = json!({"name": "web", "task": task(json!({"files": [{"path": path, "content": ""}]}))});
        Job::from_submission(&job).map(drop).map_err(|error| error.message)
    };
    assert_eq!(read("/a".repeat(16)), Ok(()));
    for path in ["/a".repeat(17), format!("/{}", "a".repeat(255)).repeat(5)] {
        assert!(read(path).unwrap_err().contains("at most 16 names, with 1024 bytes"));
    }
}

fn spec(keys: Value) -> TaskSpec {
    let read = Job::from_submission(&json!({"name": "web", "task": task(keys)})).unwrap();
    read.task_spec(0, &job("ann", "web"), &[("hello:1".into(), "sha256:1".into())].into(), 0).unwrap()
}

#[test]
fn files_change_in_place_unless_the_mounts_change_or_the_job_asks_for_a_restart() {
    let file = |path: &str, content: &str| json!({"path": path, "content": content});
    let restarting = |content: &str| json!({"path": "/a", "content": content, "restart": true});
    let directory = json!({"path": "/d", "directory": true});
    for (old, new, change) in [
        (json!([file("/a", "1")]), json!([file("/a/", "1")]), Change::None),
        (json!([file("/a", "1")]), json!([file("/a", "2")]), Change::InPlace),
        (json!([directory, file("/d/a", "1")]), json!([directory, file("/d/b/c", "1")]), Change::InPlace),
        (
            json!([restarting("1"), file("/b", "1")]),
            json!([restarting("1"), file("/b", "2")]),
            Change::InPlace,
        ),
        (json!([file("/a", "1")]), json!([file("/b", "1")]), Change::Restart),
        (json!([file("/d", "1")]), json!([directory]), Change::Restart),
        (json!([restarting("1")]), json!([restarting("2")]), Change::Restart),
    ] {
        let found = required_change(&spec(json!({"files": old})), &spec(json!({"files": new})));
        assert_eq!(found, change, "{old} → {new}");
    }
    let variable = |name: &str| spec(json!({"secrets": [{"name": name, "env": "PW"}]}));
    assert_eq!(required_change(&variable("a"), &variable("b")), Change::Restart);
}

#[test]
fn the_content_of_files_is_hidden_like_variables() {
    let of = |content: &str| json!({"name": "web", "task": task(json!({"files": [{"path": "/a", "content": content}]}))});
    let mut shown = of("s3cret");
    assert_eq!(difference(&of("a"), &shown), "task.files");
    hide_env(&mut shown);
    assert!(!shown.to_string().contains("s3cret"));
    assert!(Job::from_submission(&shown).unwrap_err().message.contains("is a hidden value"));
}

#[test]
fn formats() {
    let mut ledger = cell().ledger;
    ledger.applied = 10;
    apply(&mut ledger, set("pw", "YWdl", 3));
    let files = json!([
        {"path": "/a", "content": "${secret.pw}${label.zone}${COVEY_JOB}", "template": true, "command": ["a"]},
        {"path": "/b", "base64": "AA==", "mode": "0500", "uid": 1, "gid": 2, "restart": true},
        {"path": "/c", "content": "c", "signal": "SIGHUP"},
    ]);
    let spec = spec(json!({"files": files, "secrets": ["pw", {"name": "pw", "env": "PW"}]}));
    let entries = [set("pw", "YWdl", 3), remove("pw")].map(|command| Entry::new(None, 0, command));
    let written = frozen("secrets", &json!({"entries": entries, "secrets": ledger.secrets, "spec": spec}));
    assert_eq!(serde_json::from_value::<TaskSpec>(written["spec"].clone()).unwrap(), spec);
    assert_eq!(ledger.secrets, serde_json::from_value(written["secrets"].clone()).unwrap());
}

/// A job `app` that needs the secret `pw`, as a Compose file has them. The ledger has the first level, because no later
/// level restores secrets.
struct Stack(Ledger);

impl Stack {
    /// Its first version has passed with the value `one`.
    fn new() -> Stack {
        let mut stack = Stack(Ledger { level: 1, ..cell().ledger });
        stack.run(1, "one");
        let version = stack.0.jobs[&job("ann", "app")].version;
        stack.step(UpdateStep::Passed { version });
        stack
    }

    /// What `covey run` does.
    fn run(&mut self, release: u32, value: &str) {
        let sealed = Sealed { authority: CellId("c".into()), text: value.into() };
        apply(&mut self.0, Command::SetSecret { secret: job("ann", "pw"), sealed, bytes: 1, by_run: true });
        let keys = json!({"env": {"RELEASE": release.to_string()}, "secrets": [{"name": "pw", "env": "PW"}]});
        let submission = Submission {
            job: job("ann", "app"),
            document: json!({"name": "app", "task": task(keys)}),
            images: [("hello:1".into(), "sha256:0".into())].into(),
            expect: Expect::Any,
            origin: None,
        };
        apply(
            &mut self.0,
            Command::Submit(ledger::Submissions {
                jobs: vec![submission],
                again: true,
                ..Default::default()
            }),
        );
    }

    fn step(&mut self, step: UpdateStep) {
        let record = &self.0.jobs[&job("ann", "app")];
        let update = record.open_update().cloned().unwrap_or_default();
        let command = Command::StepUpdate { uid: record.uid, update: update.id, seq: update.seq, step };
        assert_eq!(apply(&mut self.0, command), "changed");
    }

    fn finish(&mut self) {
        self.step(UpdateStep::Release { indexes: [0].into(), withdrawn: BTreeSet::new() });
        self.step(UpdateStep::Finish);
    }

    fn control(&mut self, verb: UpdateVerb) {
        assert_eq!(apply(&mut self.0, Command::ControlUpdate { job: job("ann", "app"), verb }), "changed");
    }

    fn value(&self) -> &str {
        &self.0.secrets.get(&job("ann", "pw")).unwrap().sealed.text
    }
}

#[test]
fn a_failed_update_restores_the_secret_and_restarts_the_tasks_that_have_it_as_a_variable() {
    let mut stack = Stack::new();
    stack.run(2, "two");
    stack.run(3, "three");
    let reason =
        UpdateCause::TaskFailed { name: "app".into(), index: 0, times: 1, why: "oom".into(), symptom: None };
    stack.step(UpdateStep::GoBack { reason, index: None });
    assert_eq!(stack.value(), "one");
    let app = &stack.0.jobs[&job("ann", "app")];
    assert_eq!(app.restart_at(0), stack.0.applied);
    let reason = app.update.as_ref().unwrap().reason_text();
    assert_eq!(reason.as_deref(), Some("app/0 failed: oom; the secret pw has its earlier value again"));
}

#[test]
fn each_rollback_restores_the_value_of_its_version() {
    let mut stack = Stack::new();
    for (release, value) in [(2, "two"), (3, "two"), (4, "four")] {
        stack.run(release, value);
        stack.finish();
    }
    stack.run(5, "five");
    stack.control(UpdateVerb::Abort);
    assert_eq!(stack.value(), "four");
    for wanted in ["two", "two", "one"] {
        stack.control(UpdateVerb::Rollback { to: None });
        assert_eq!(stack.value(), wanted);
    }
}

#[test]
fn a_rollback_keeps_a_value_that_somebody_has_set_since() {
    for value in ["manual", "two"] {
        let mut stack = Stack::new();
        stack.run(2, "two");
        apply(&mut stack.0, set("pw", value, 1));
        stack.control(UpdateVerb::Abort);
        assert_eq!(stack.value(), value);
    }
}

#[test]
fn a_rollback_keeps_a_value_that_another_run_has_set() {
    let mut stack = Stack::new();
    stack.run(1, "two");
    stack.run(2, "two");
    stack.control(UpdateVerb::Abort);
    assert_eq!(stack.value(), "two");
}

#[test]
fn few_earlier_values_are_kept_and_a_rotation_finds_them() {
    let mut stack = Stack::new();
    (2..20).for_each(|release| stack.run(release, &release.to_string()));
    let authority = CellId("c".into());
    let values: Vec<_> = stack.0.sealed_to(&authority).map(|sealed| sealed.text.as_str()).collect();
    assert_eq!(values, ["14", "15", "16", "17", "18", "19"]);
}
