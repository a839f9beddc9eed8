//! The releases of stacks. The tests propose the placer's steps themselves, so no task runs.

mod copies;
pub(crate) mod following;
mod operations;
mod tags;

use std::{collections::BTreeSet, sync::Arc};

use ledger::{
    Answer, ApiToken, Command, Completion, Entry, Expect, JobRecord, Ledger, NewBounds, Origin, RequestStamp,
    Sealed, Submission, Submissions, UpdateCause, UpdateState, UpdateStep, UpdateVerb, VolumeChange,
    VolumeCopy, VolumeStep, VolumeUpdate,
    level::LEVEL_2_1,
    stacks::{
        Failure, MAX_RELEASES, NewRelease, NewSecret, NodeFolder, Outcome, Release, ReleaseKind,
        ReleaseState, ReleaseStep, Source, Stack, StackKey, variables_secret,
    },
};
use model::{
    error::Refusal,
    ids::{CellId, JobKey, NodeId, RequestId},
    job::stack::STACK_LABEL,
    util::text::hex,
    volume::VolumeKey,
};
use serde_json::{Value, json};

use super::identity::{cell, may, user};
use crate::{
    formats::exit,
    world::{World, document, job},
};

pub(crate) fn stack_key() -> StackKey {
    job("ann", "shop")
}

fn key(name: &str) -> JobKey {
    job("ann", name)
}

pub(crate) fn service(name: &str, image: &str, mut keys: Value) -> Submission {
    keys["stack"] = json!("shop");
    keys["task.image"] = json!(image);
    let images = [(image.to_owned(), format!("sha256:{}", hex(image.as_bytes())))].into();
    Submission { job: key(name), document: document(name, keys), images, expect: Expect::Any, origin: None }
}

fn plain(name: &str, image: &str) -> Submission {
    service(name, image, json!({}))
}

fn with_volume(name: &str, image: &str) -> Submission {
    service(name, image, json!({"task.volumes": [{"name": name, "path": "/data"}]}))
}

/// `web` needs `api`, which needs `cache`.
fn chain(image: &str) -> Vec<Submission> {
    vec![
        plain("cache", image),
        service("api", image, json!({"depends_on": {"cache": "ready"}})),
        service("web", image, json!({"depends_on": {"api": "ready"}})),
    ]
}

/// `web` waits for the step `migrate`, which needs the database `db`.
fn with_database(database: &str, code: &str) -> Vec<Submission> {
    vec![
        with_volume("db", database),
        service("migrate", code, json!({"kind": "batch", "depends_on": {"db": "ready"}})),
        service("web", code, json!({"after": ["migrate"]})),
    ]
}

pub(crate) fn secret(name: &str, text: &str) -> NewSecret {
    NewSecret {
        name: name.into(),
        sealed: Sealed { authority: CellId("c".into()), text: text.into() },
        bytes: 1,
    }
}

pub(crate) fn source(text: &str, builds: &[&str]) -> Source {
    Source { json: text.into(), builds: names(builds), ..Source::default() }
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

fn crash(name: &str) -> UpdateCause {
    UpdateCause::TaskFailed { name: name.into(), index: 0, times: 1, why: "oom".into(), symptom: None }
}

/// A cell in which ann releases the stack `shop`.
pub(crate) struct Shop(World);

impl Shop {
    fn new() -> Shop {
        Shop(cell())
    }

    /// The first release has these jobs, and is done.
    pub(crate) fn running(jobs: Vec<Submission>) -> Shop {
        let mut shop = Shop::new();
        shop.up(jobs);
        shop.finish();
        shop
    }

    pub(crate) fn submission(jobs: Vec<Submission>, release: NewRelease) -> Command {
        let release = Some(Box::new(NewRelease { stack: "shop".into(), ..release }));
        Command::Submit(Submissions { jobs, release, ..Submissions::default() })
    }

    /// Applies a command of ann, and returns whether it has changed anything.
    pub(crate) fn apply(&mut self, command: Command) -> Result<bool, Refusal> {
        let index = self.0.ledger.applied + 1;
        let stamp = RequestStamp { principal: user("ann"), id: RequestId(index.to_string()), node: None };
        match self.0.ledger.apply(index, &Entry::new(Some(stamp), 0, command)) {
            Answer::Done { changed, .. } => Ok(changed),
            Answer::Refused(rejection) => Err(rejection.refusal()),
        }
    }

    fn release(&mut self, jobs: Vec<Submission>, release: NewRelease) -> Result<bool, Refusal> {
        self.apply(Shop::submission(jobs, release))
    }

    #[track_caller]
    fn up(&mut self, jobs: Vec<Submission>) -> bool {
        self.release(jobs, NewRelease::default()).unwrap()
    }

    fn ledger(&self) -> &Ledger {
        &self.0.ledger
    }

    pub(crate) fn stack(&self) -> &Stack {
        &self.ledger().stacks[&stack_key()]
    }

    fn latest(&self) -> &Release {
        self.stack().latest().unwrap()
    }

    fn states(&self) -> Vec<ReleaseState> {
        self.stack().releases.iter().map(|release| release.state).collect()
    }

    fn record(&self, name: &str) -> &JobRecord {
        &self.ledger().jobs[&key(name)]
    }

    fn image(&self, name: &str) -> &str {
        self.record(name).document["task"]["image"].as_str().unwrap()
    }

    fn outcome(&self, name: &str) -> Option<Outcome> {
        self.latest().rollback.as_ref().unwrap().outcomes.get(name).copied()
    }

    fn secret(&self, name: &str) -> Option<&str> {
        self.ledger().secrets.get(&key(name)).map(|secret| secret.sealed.text.as_str())
    }

    fn step_update(&mut self, name: &str, step: UpdateStep) {
        let record = self.record(name);
        let update = record.open_update().cloned().unwrap_or_default();
        let command = Command::StepUpdate { uid: record.uid, update: update.id, seq: update.seq, step };
        self.apply(command).unwrap();
    }

    fn step_release(&mut self, step: ReleaseStep) -> bool {
        let release = self.latest().number;
        self.apply(Command::StepRelease { stack: stack_key(), release, step }).unwrap()
    }

    /// The job's first task gets the new version.
    fn start(&mut self, name: &str) {
        self.step_update(name, UpdateStep::Begin);
        self.step_update(name, UpdateStep::Release { indexes: [0].into(), withdrawn: BTreeSet::new() });
    }

    fn end_step(&mut self, name: &str, success: bool) {
        self.step_update(name, UpdateStep::Begin);
        let uid = self.record(name).uid;
        let done = Completion { uid, index: 0, exit: exit(i32::from(!success)), success, restart_at: 0 };
        self.apply(Command::Complete { done: vec![done] }).unwrap();
    }

    /// The job's tasks become ready or succeed.
    fn pass(&mut self, name: &str) {
        if self.record(name).is_batch() {
            return self.end_step(name, true);
        }
        self.start(name);
        if self.record(name).open_update().is_some_and(|update| update.may_convert_data) {
            self.step_update(name, UpdateStep::Ready);
        }
        let version = self.record(name).version;
        self.step_update(name, UpdateStep::Finish);
        self.step_update(name, UpdateStep::Passed { version });
    }

    fn finish(&mut self) {
        for name in self.latest().changed.clone() {
            self.pass(&name);
        }
        self.step_release(ReleaseStep::Finish);
        assert_eq!(self.latest().state, ReleaseState::Done);
    }

    fn fail(&mut self, name: &str) {
        if self.record(name).open_update().is_some() {
            self.start(name);
            self.step_update(name, UpdateStep::GoBack { reason: crash(name), index: Some(0) });
        } else {
            self.step_release(ReleaseStep::Fail(Failure {
                job: name.into(),
                index: Some(0),
                cause: crash(name),
            }));
        }
    }

    fn return_next(&mut self) {
        let handled = self.latest().open_rollback().unwrap().outcomes.len();
        self.step_release(ReleaseStep::Return { handled });
    }

    #[track_caller]
    fn complete_rollback(&mut self) {
        for _ in 0..=self.latest().jobs.len() {
            if self.latest().open_rollback().is_some() {
                self.return_next();
            }
        }
        assert_eq!(self.latest().state, ReleaseState::RolledBack);
    }

    /// Checks that a command is rejected without any effect, and returns the message.
    #[track_caller]
    fn rejection(&mut self, command: Command) -> String {
        let before = self.ledger().clone();
        let refusal = self.apply(command).unwrap_err();
        assert_eq!(self.ledger().jobs, before.jobs);
        assert_eq!(self.ledger().stacks, before.stacks);
        assert_eq!(self.ledger().secrets, before.secrets);
        refusal.message
    }
}

#[test]
fn each_change_makes_a_release_and_an_unchanged_submission_makes_none() {
    let mut shop = Shop::running(chain("code:1"));
    assert!(!shop.up(chain("code:1")));
    shop.apply(Command::Restart { job: key("web"), index: None }).unwrap();
    assert_eq!(shop.states(), [ReleaseState::Done]);
    assert_eq!(shop.latest().by, Some(user("ann")));

    shop.apply(Command::Scale { job: key("web"), count: 3, expect: Expect::Any }).unwrap();
    assert_eq!((shop.latest().number, &shop.latest().changed), (2, &names(&["web"])));
    shop.finish();
    shop.apply(Command::submit_all(vec![plain("cache", "code:2")])).unwrap();
    assert_eq!((shop.latest().number, &shop.latest().changed), (3, &names(&["cache"])));
    assert_eq!(shop.latest().jobs.len(), 3);
    shop.finish();
    shop.apply(Command::ControlUpdate { job: key("cache"), verb: UpdateVerb::Rollback { to: None } })
        .unwrap();
    assert_eq!(shop.latest().number, 4);
}

#[test]
fn a_release_that_only_changes_the_source_is_done_at_once() {
    let mut shop = Shop::running(chain("code:1"));
    let release = || NewRelease { source: Some(source("a", &[])), ..NewRelease::default() };
    assert!(shop.release(chain("code:1"), release()).unwrap());
    assert!(!shop.release(chain("code:1"), release()).unwrap());
    assert_eq!(shop.states(), [ReleaseState::Done, ReleaseState::Done]);
    assert_eq!(shop.stack().source(shop.latest()), Some(&source("a", &[])));
}

#[test]
fn a_release_goes_forward_in_order_and_returns_in_reverse_order() {
    let mut shop = Shop::running(chain("code:1"));
    shop.up(chain("code:2"));
    let states = ["cache", "api", "web"].map(|name| shop.record(name).open_update().unwrap().state);
    assert_eq!(states, [UpdateState::Moving, UpdateState::Queued, UpdateState::Queued]);
    shop.pass("cache");
    shop.pass("api");
    shop.fail("web");
    for wanted in [["code:2", "code:2", "code:1"], ["code:2", "code:1", "code:1"], ["code:1"; 3]] {
        assert_eq!(["cache", "api", "web"].map(|name| shop.image(name)), wanted);
        assert_eq!(shop.latest().state, ReleaseState::Running);
        shop.return_next();
    }
    assert_eq!(shop.states(), [ReleaseState::Done, ReleaseState::RolledBack]);
    assert_eq!(shop.stack().current().unwrap().number, 1);
    assert_eq!(shop.latest().failure.as_ref().unwrap().job, "web");
}

#[test]
fn late_and_repeated_steps_change_nothing() {
    let mut shop = Shop::running(chain("code:1"));
    shop.up(chain("code:2"));
    let late = Command::StepRelease { stack: stack_key(), release: 1, step: ReleaseStep::Finish };
    assert!(!shop.apply(late).unwrap());
    shop.pass("cache");
    shop.pass("api");
    shop.fail("web");
    assert!(!shop.step_release(ReleaseStep::Finish));
    assert!(shop.step_release(ReleaseStep::Return { handled: 1 }));
    assert!(!shop.step_release(ReleaseStep::Return { handled: 1 }));
}

#[test]
fn a_rollback_stops_added_services_and_brings_back_renamed_ones() {
    let mut shop =
        Shop::running(vec![plain("web", "code:1"), plain("orphan", "code:1"), plain("old", "code:1")]);
    let release =
        NewRelease { removed: names(&["orphan"]), replaced: names(&["old"]), ..NewRelease::default() };
    shop.release(vec![plain("web", "code:2"), plain("new", "code:2")], release).unwrap();
    assert!(shop.record("old").stopped && !shop.record("orphan").stopped);
    shop.fail("web");
    assert!(shop.record("new").stopped && shop.record("old").stopped);
    shop.complete_rollback();
    assert!(!shop.record("old").stopped && !shop.record("orphan").stopped);
    assert_eq!(shop.outcome("new"), Some(Outcome::Stopped));
    assert_eq!(shop.outcome("old"), Some(Outcome::Returned));
}

#[test]
fn a_removed_service_stops_when_the_rest_is_done_unless_it_is_submitted_again() {
    for is_submitted_again in [false, true] {
        let mut shop = Shop::running(vec![plain("web", "code:1"), plain("orphan", "code:1")]);
        let release = NewRelease { removed: names(&["orphan"]), ..NewRelease::default() };
        shop.release(vec![plain("web", "code:2")], release).unwrap();
        if is_submitted_again {
            shop.up(vec![plain("web", "code:2"), plain("orphan", "code:1")]);
        }
        shop.finish();
        assert_eq!(shop.record("orphan").stopped, !is_submitted_again);
        assert_eq!(shop.latest().jobs.contains_key("orphan"), is_submitted_again);
    }
}

#[test]
fn settings_return_with_the_release_whichever_job_fails() {
    for failing in ["web", "worker"] {
        let mut shop = Shop::running(vec![plain("web", "code:1"), plain("worker", "code:1")]);
        let worker = service("worker", "code:1", json!({"count": 5, "labels": {"tier": "back"}}));
        shop.up(vec![plain("web", "code:2"), worker]);
        shop.fail(failing);
        shop.complete_rollback();
        assert_eq!((shop.image("web"), shop.record("worker").count()), ("code:1", 1));
        assert!(shop.record("worker").document["labels"].is_null());
    }
}

#[test]
fn a_release_that_cannot_return_fails_and_is_done_if_it_recovers() {
    let mut shop = Shop::new();
    shop.up(vec![plain("web", "code:1")]);
    shop.fail("web");
    assert_eq!(shop.states(), [ReleaseState::Failed]);
    shop.finish();
    assert_eq!(shop.latest().failure, None);

    shop.up(vec![service("web", "code:2", json!({"update": {"rollback": false}}))]);
    shop.step_update("web", UpdateStep::Halt { reason: crash("web"), index: Some(0) });
    assert_eq!((shop.latest().state, shop.image("web")), (ReleaseState::Failed, "code:2"));
}

#[test]
fn a_database_that_was_ready_keeps_its_image_through_later_rollbacks() {
    let mut shop = Shop::running(with_database("pg:16", "code:1"));
    for code in ["code:2", "code:3"] {
        shop.up(with_database("pg:17", code));
        shop.pass("db");
        shop.pass("migrate");
        let step = shop.record("migrate").uid;
        shop.fail("web");
        shop.complete_rollback();
        assert_eq!(["db", "migrate", "web"].map(|name| shop.image(name)), ["pg:17", code, "code:1"]);
        assert_eq!(shop.outcome("db"), Some(Outcome::KeptImage));
        assert_eq!((shop.outcome("migrate"), shop.record("migrate").uid), (Some(Outcome::StepRan), step));
    }
}

#[test]
fn a_kept_image_counts_as_an_edit_until_the_files_are_deployed_again() {
    let mut shop = Shop::running(with_database("pg:16", "code:1"));
    shop.up(with_database("pg:17", "code:2"));
    shop.pass("db");
    shop.pass("migrate");
    shop.fail("web");
    shop.complete_rollback();
    let kept = |shop: &Shop| -> Vec<Value> {
        let edits = shop.ledger().edits_since(&stack_key(), shop.stack(), shop.stack().current().unwrap());
        edits.into_iter().filter(|edit| edit.is_kept_image()).map(|edit| edit.value).collect()
    };
    assert_eq!(kept(&shop), ["pg:17"]);
    shop.apply(Command::Scale { job: key("web"), count: 3, expect: Expect::Any }).unwrap();
    assert_eq!(kept(&shop), ["pg:17"]);
    shop.up(with_database("pg:17", "code:3"));
    assert!(kept(&shop).is_empty());
}

#[test]
fn a_database_that_fails_returns_only_if_it_was_never_ready() {
    for (was_ready, image) in [(false, "pg:16"), (true, "pg:17")] {
        let mut shop = Shop::running(with_database("pg:16", "code:1"));
        shop.up(with_database("pg:17", "code:2"));
        shop.start("db");
        if was_ready {
            shop.step_update("db", UpdateStep::Ready);
        }
        shop.fail("db");
        shop.complete_rollback();
        assert_eq!((shop.image("db"), shop.image("web")), (image, "code:1"));
        assert_eq!(shop.outcome("migrate"), Some(Outcome::Stopped));
    }
}

#[test]
fn the_failure_of_another_service_does_not_interrupt_a_database_that_converts_its_data() {
    for (becomes_ready, image) in [(false, "pg:16"), (true, "pg:17")] {
        let mut shop = Shop::running(vec![with_volume("db", "pg:16"), plain("worker", "code:1")]);
        shop.up(vec![with_volume("db", "pg:17"), plain("worker", "code:2")]);
        shop.start("db");
        shop.fail("worker");
        shop.return_next();
        assert_eq!((shop.image("db"), shop.outcome("db")), ("pg:17", None));
        if becomes_ready {
            shop.step_update("db", UpdateStep::Ready);
        } else {
            shop.fail("db");
        }
        shop.complete_rollback();
        assert_eq!(shop.image("db"), image);
    }
}

#[test]
fn a_database_that_restarts_during_an_update_never_gets_an_image_from_before_its_conversion() {
    let mut shop = Shop::running(vec![with_volume("db", "pg:16")]);
    let image_at_start = |shop: &Shop| {
        let intent = shop.0.intent();
        assert!(!intent.jobs[&key("db")].is_untried(0));
        intent.jobs[&key("db")].template(0).unwrap().image.clone()
    };
    shop.up(vec![with_volume("db", "pg:17")]);
    shop.start("db");
    shop.apply(Command::Stop { job: key("db"), index: Some(0) }).unwrap();
    shop.apply(Command::Restart { job: key("db"), index: Some(0) }).unwrap();
    assert_eq!(image_at_start(&shop), "pg:17");
    shop.step_update("db", UpdateStep::Ready);
    shop.up(vec![with_volume("db", "pg:18")]);
    assert_eq!(image_at_start(&shop), "pg:17");
}

#[test]
fn own_code_with_a_volume_returns_like_any_service() {
    for is_built in [false, true] {
        let release = |shop: &mut Shop, number: u32| {
            let code = format!("code:{number}");
            let worker = if is_built { format!("other:{number}") } else { code.clone() };
            let source = is_built.then(|| source(&code, &[code.as_str()]));
            let jobs = vec![with_volume("uploads", &code), plain("worker", &worker)];
            shop.release(jobs, NewRelease { source, ..NewRelease::default() }).unwrap();
        };
        let mut shop = Shop::new();
        release(&mut shop, 1);
        shop.finish();
        release(&mut shop, 2);
        shop.pass("uploads");
        release(&mut shop, 3);
        shop.fail("worker");
        shop.complete_rollback();
        assert_eq!((shop.image("uploads"), shop.outcome("uploads")), ("code:1", Some(Outcome::Returned)));
    }
}

#[test]
fn a_failed_step_returns_the_services_that_wait_for_it() {
    let mut shop = Shop::running(with_database("pg:16", "code:1"));
    shop.up(with_database("pg:16", "code:2"));
    shop.end_step("migrate", false);
    shop.fail("migrate");
    shop.complete_rollback();
    assert_eq!((shop.image("web"), shop.record("web").open_update()), ("code:1", None));
    assert!(shop.record("migrate").is_finished());
}

#[test]
fn a_release_waits_for_a_step_that_still_runs_from_a_rolled_back_one() {
    let with_worker =
        |code: &str, worker: &str| [with_database("pg:16", code), vec![plain("worker", worker)]].concat();
    let mut shop = Shop::running(with_worker("code:1", "code:1"));
    shop.up(with_worker("code:2", "code:2"));
    shop.step_update("migrate", UpdateStep::Begin);
    shop.fail("worker");
    shop.complete_rollback();
    shop.up(with_worker("code:2", "code:3"));
    assert_eq!(shop.latest().changed, names(&["migrate", "web", "worker"]));
}

#[test]
fn a_newer_release_takes_over_the_changes_of_the_one_that_it_supersedes() {
    let mut shop = Shop::running(vec![plain("web", "code:1"), plain("worker", "code:1")]);
    shop.up(vec![plain("web", "code:2"), plain("worker", "code:1")]);
    shop.pass("web");
    shop.up(vec![plain("web", "code:2"), plain("worker", "code:3")]);
    assert_eq!(shop.latest().changed, names(&["web", "worker"]));
    shop.fail("worker");
    shop.complete_rollback();
    assert_eq!(shop.states(), [ReleaseState::Done, ReleaseState::Superseded, ReleaseState::RolledBack]);
    assert_eq!((shop.image("web"), shop.image("worker")), ("code:1", "code:1"));
}

#[test]
fn a_release_during_a_rollback_returns_the_other_jobs_and_waits_for_its_own() {
    let mut shop = Shop::running(chain("code:1"));
    shop.up(chain("code:2"));
    shop.pass("cache");
    shop.pass("api");
    shop.fail("web");
    shop.apply(Command::submit_all(vec![plain("cache", "code:2"), plain("web", "code:3")])).unwrap();
    assert_eq!(shop.states(), [ReleaseState::Done, ReleaseState::RolledBack, ReleaseState::Running]);
    assert_eq!(["cache", "api", "web"].map(|name| shop.image(name)), ["code:2", "code:1", "code:3"]);
    assert_eq!(shop.latest().changed, names(&["cache", "web"]));
}

#[test]
fn aborting_one_update_returns_the_whole_release() {
    let mut shop = Shop::running(chain("code:1"));
    shop.up(chain("code:2"));
    shop.pass("cache");
    shop.apply(Command::ControlUpdate { job: key("api"), verb: UpdateVerb::Abort }).unwrap();
    shop.complete_rollback();
    assert_eq!(shop.latest().number, 2);
    assert_eq!(["cache", "api", "web"].map(|name| shop.image(name)), ["code:1"; 3]);
}

#[test]
fn a_rolled_back_release_is_only_tried_again_on_request_but_its_parts_are_not_barred() {
    let jobs = |web: &str, worker: &str| vec![plain("web", web), plain("worker", worker)];
    let mut shop = Shop::running(jobs("code:1", "code:1"));
    shop.up(jobs("code:2", "code:2"));
    shop.fail("web");
    shop.complete_rollback();
    let message = shop.rejection(Command::submit_all(jobs("code:2", "code:2")));
    assert!(message.contains("release 2 of ann/shop, which was rolled back"), "{message}");

    let again = Submissions { jobs: jobs("code:2", "code:2"), again: true, ..Submissions::default() };
    assert!(shop.apply(Command::Submit(again)).unwrap());
    shop.fail("web");
    shop.complete_rollback();
    assert!(shop.up(jobs("code:3", "code:2")));
}

#[test]
fn submitting_the_old_files_confirms_a_rollback() {
    let mut shop = Shop::running(vec![plain("web", "code:1")]);
    shop.up(vec![plain("web", "code:2")]);
    shop.fail("web");
    shop.complete_rollback();
    assert!(shop.up(vec![plain("web", "code:1")]));
    assert_eq!(shop.states(), [ReleaseState::Done, ReleaseState::RolledBack, ReleaseState::Done]);
}

#[test]
fn a_release_is_rejected_if_there_is_a_newer_one_than_the_user_has_seen() {
    let mut shop = Shop::running(chain("code:1"));
    let read = |number| NewRelease { read: Some(number), ..NewRelease::default() };
    shop.apply(Command::Scale { job: key("web"), count: 2, expect: Expect::Any }).unwrap();
    for number in [0, 1] {
        let message = shop.rejection(Shop::submission(chain("code:2"), read(number)));
        assert_eq!(message, "ann has made release 2 of ann/shop in the meantime");
    }
    assert!(shop.release(chain("code:2"), read(2)).unwrap());
}

#[test]
fn a_rejected_release_sets_no_secret_and_stops_no_job() {
    let mut shop = Shop::running(vec![plain("web", "code:1"), plain("old", "code:1")]);
    shop.0.submit("ann", "alone", json!({}));
    let release = || NewRelease {
        secrets: vec![secret("shop.pw", "a")],
        replaced: names(&["old"]),
        ..NewRelease::default()
    };
    let web = || vec![plain("web", "code:2")];
    shop.rejection(Shop::submission(vec![service("web", "code:2", json!({"after": ["none"]}))], release()));
    shop.rejection(Shop::submission(web(), NewRelease { removed: names(&["alone"]), ..release() }));
    let secrets = vec![secret("shop.pw", "a"), secret("../a", "a")];
    shop.rejection(Shop::submission(web(), NewRelease { secrets, ..release() }));

    let ledger_bytes = Some(shop.ledger().share_of("ann").ledger_bytes + (512 << 10));
    shop.0.entry(Command::SetBounds {
        owner: "ann".into(),
        bounds: NewBounds { ledger_bytes, ..NewBounds::default() },
    });
    let large = Some(source(&"a".repeat(1 << 20), &[]));
    let message = shop.rejection(Shop::submission(web(), NewRelease { source: large, ..release() }));
    assert!(message.contains("of the ledger"), "{message}");
    assert!(shop.release(web(), release()).unwrap());
}

#[test]
fn no_rollback_restores_a_secret() {
    let mut shop = Shop::new();
    for (image, value) in [("code:1", "one"), ("code:2", "two")] {
        let web = service("web", image, json!({"task.secrets": [{"name": "shop.pw", "env": "PW"}]}));
        shop.release(
            vec![web],
            NewRelease { secrets: vec![secret("shop.pw", value)], ..NewRelease::default() },
        )
        .unwrap();
        if value == "one" {
            shop.finish();
        }
    }
    shop.fail("web");
    shop.complete_rollback();
    assert_eq!((shop.image("web"), shop.secret("shop.pw")), ("code:1", Some("two")));
    assert_eq!(shop.latest().secrets, names(&["shop.pw"]));
    assert_eq!(shop.ledger().sealed_to(&CellId("c".into())).count(), 1);
}

#[test]
fn a_stack_keeps_few_releases_but_always_the_last_one_that_was_done() {
    let mut shop = Shop::running(vec![plain("web", "code:1")]);
    let mut shares = Vec::new();
    for number in 100..160 {
        let source = Some(source(&number.to_string().repeat(1_000), &[]));
        shop.release(
            vec![plain("web", &format!("code:{number}"))],
            NewRelease { source, ..NewRelease::default() },
        )
        .unwrap();
        shares.push(shop.ledger().share_of("ann").ledger_bytes);
    }
    assert_eq!(shares[40], shares[59]);
    assert_eq!((shop.stack().releases.len(), shop.stack().releases[0].number), (MAX_RELEASES, 1));
    shop.fail("web");
    shop.complete_rollback();
    assert_eq!(shop.image("web"), "code:1");
}

#[test]
fn the_variables_of_a_removed_stack_stay_for_as_long_as_its_volumes() {
    let variables = variables_secret(&stack_key()).name;
    let volume = VolumeKey { job: key("db"), index: 0 };
    for has_volume in [false, true] {
        let mut shop = Shop::new();
        let release = NewRelease { secrets: vec![secret(&variables, "a")], ..NewRelease::default() };
        shop.release(vec![with_volume("db", "pg:16"), plain("web", "code:1")], release).unwrap();
        if has_volume {
            let copy =
                VolumeCopy { node: NodeId(2), generation: shop.0.generation(5), names: names(&["db"]) };
            let change = VolumeChange::Current { copy, stack: Some("shop".into()) };
            let update = VolumeUpdate { key: volume.clone(), revision: None, change };
            shop.0.entry(Command::Volumes(VolumeStep::Update(vec![update])));
        }
        for name in ["web", "db"] {
            assert_eq!(shop.secret(&variables), Some("a"));
            shop.apply(Command::Stop { job: key(name), index: None }).unwrap();
            shop.apply(Command::Delete { job: key(name) }).unwrap();
        }
        if has_volume {
            assert_eq!((shop.secret(&variables), shop.stack().releases[0].number), (Some("a"), 1));
            let deleted = VolumeStep::Deleted { key: volume.clone(), node: NodeId(2), names: names(&["db"]) };
            shop.0.entry(Command::Volumes(deleted));
        }
        assert_eq!(shop.secret(&variables), None);
        assert!(shop.ledger().stacks.is_empty());
    }
}

#[test]
fn a_removed_stack_remembers_its_folder_until_a_release_has_none() {
    let mut shop = Shop::new();
    let in_place = NodeFolder { node: "h2".into(), path: "/srv/shop".into() };
    for folder in [Some(in_place), None] {
        let source = Some(Source { folder: folder.clone(), ..source("{}", &[]) });
        shop.release(vec![plain("web", "code:1")], NewRelease { source, ..NewRelease::default() }).unwrap();
        assert_eq!(shop.stack().folder(), folder.as_ref());
        shop.apply(Command::Stop { job: key("web"), index: None }).unwrap();
        shop.apply(Command::Delete { job: key("web") }).unwrap();
        let left = shop.ledger().stacks.get(&stack_key());
        assert_eq!(left.map(|stack| stack.folder()), folder.as_ref().map(Some));
    }
}

#[test]
fn a_removed_stack_remembers_its_ignored_keys_but_not_its_variables() {
    let mut shop = Shop::new();
    let variables = variables_secret(&stack_key()).name;
    for keys in [&["docker.sock"][..], &["runtime"][..], &[][..]] {
        let source = Some(Source { ignored: names(keys), ..source("{}", &[]) });
        let release = NewRelease { source, secrets: vec![secret(&variables, "a")], ..NewRelease::default() };
        shop.release(vec![plain("web", "code:1")], release).unwrap();
        shop.apply(Command::Stop { job: key("web"), index: None }).unwrap();
        shop.apply(Command::Delete { job: key("web") }).unwrap();
        assert_eq!(shop.secret(&variables), None);
        let left = shop.ledger().stacks.get(&stack_key()).map(|stack| stack.ignored().clone());
        assert_eq!(left, (!keys.is_empty()).then(|| names(keys)));
    }
}

#[test]
fn finishing_the_upgrade_adopts_the_stacks_and_changes_no_job() {
    let mut shop = Shop::new();
    shop.0.ledger.level = 1;
    shop.apply(Command::submit_all(chain("code:1"))).unwrap();
    for name in ["cache", "api", "web"] {
        shop.pass(name);
    }
    assert!(shop.ledger().stacks.is_empty());
    assert!(
        shop.rejection(Shop::submission(chain("code:2"), NewRelease::default()))
            .contains("upgrade is not finished")
    );

    let jobs: Vec<Arc<JobRecord>> = shop.ledger().jobs.values().cloned().collect();
    shop.0.entry(Command::RaiseLevel { level: LEVEL_2_1 });
    assert_eq!((shop.latest().number, shop.latest().kind), (1, ReleaseKind::Adopted));
    assert!(!shop.up(chain("code:1")));
    assert!(shop.ledger().jobs.values().eq(&jobs));

    shop.up(chain("code:2"));
    shop.fail("cache");
    shop.complete_rollback();
    assert_eq!(["cache", "api", "web"].map(|name| shop.image(name)), ["code:1"; 3]);
}

#[test]
fn a_release_lists_the_edits_that_its_source_lacks() {
    let origin = Origin {
        file: "compose.yaml".into(),
        digest: "0f".into(),
        arguments: [(STACK_LABEL.into(), "shop".into())].into(),
        selectors: vec![STACK_LABEL.into()],
    };
    let web = || Submission { origin: Some(origin.clone()), ..service("web", "code:1", json!({"count": 1})) };
    let release = || NewRelease { source: Some(source("a", &[])), ..NewRelease::default() };
    let mut shop = Shop::new();
    shop.release(vec![web()], release()).unwrap();
    shop.finish();
    for count in [2, 3] {
        shop.apply(Command::Scale { job: key("web"), count, expect: Expect::Any }).unwrap();
    }
    assert_eq!(shop.latest().kind, ReleaseKind::Edit);
    assert_eq!(shop.stack().source(shop.latest()), Some(&source("a", &[])));
    let [edit] = &shop.latest().edits[..] else { panic!("{:?}", shop.latest().edits) };
    assert_eq!(edit.path, ["count"]);
    assert_eq!((&edit.value, edit.by.as_deref(), edit.release), (&json!(3), Some("ann"), 3));
    let mut written = web().document;
    assert!(!edit.is_in(&written));
    edit.apply(&mut written);
    assert!(edit.is_in(&written));

    shop.release(vec![web()], release()).unwrap();
    assert!(shop.latest().edits.is_empty());
}

#[test]
fn a_release_needs_the_rights_for_its_secrets_and_removed_jobs() {
    let mut shop = Shop::running(vec![plain("shop-web", "code:1"), plain("shop-old", "code:1")]);
    shop.0.submit("ann", "alone", json!({}));
    let hash = "a".repeat(64);
    let token = ApiToken {
        name: "ci".into(),
        owner: "ann".into(),
        stack: Some("shop".into()),
        read_only: false,
        rights: Default::default(),
    };
    shop.apply(Command::ApiToken { hash: hash.clone(), token, ttl_ms: 1 << 30 }).unwrap();
    let token = shop.ledger().api_principal(&hash).unwrap();
    let answer = |secret_name: &str, removed: &str| {
        let release = NewRelease {
            secrets: vec![secret(secret_name, "a")],
            removed: names(&[removed]),
            ..NewRelease::default()
        };
        may(&shop.0, &token, &Shop::submission(vec![plain("shop-web", "code:2")], release))
    };
    assert_eq!(answer(&variables_secret(&stack_key()).name, "shop-old"), "yes");
    assert!(answer("blog.pw", "shop-old").contains("may not use the secret blog.pw"));
    assert!(answer("shop.pw", "alone").contains("may not use the job ann/alone"));
}
