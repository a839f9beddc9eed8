//! `covey run`, and other verbs that change jobs and images.

use api::{
    Call, JobName, PROTOCOL, ReadVersion,
    calls::{self, JobsCall, TasksCall},
};
use model::{
    error::ErrorCode,
    ids::{Uid, Version},
};
use serde_json::json;

use super::{
    fake_agent::{FakeAgent, Finished, Step, end, item, refuse},
    follow::out,
};

pub(crate) const WEB: &str = "name = \"web\"\ncount = 2\n[task]\nimage = \"hello:1\"\n";

fn not_found() -> Vec<Step> {
    vec![refuse(ErrorCode::NotFound, "there is no job web", None)]
}

fn answer(version: u64, was: Option<u64>, changed: bool) -> Vec<Step> {
    let uid = "1.7";
    vec![
        item(
            json!({"jobs": [{"name": "web", "owner": "root", "uid": uid, "version": version, "was": was, "changed": changed}]}),
        ),
        end(),
    ]
}

fn existing() -> Vec<Step> {
    let read = ReadVersion {
        uid: Uid { cell: 1, index: 7, part: 0 },
        version: Version { cell: 1, number: 4 },
        revision: 0,
    };
    vec![item(json!({"name": "web", "state": "running", "version": 4, "read": read})), end()]
}

/// The version that a submission expects its job to have.
fn read_version(call: &Call) -> Option<ReadVersion> {
    let Call::Jobs(JobsCall::RunAll(call)) = call else { panic!("{call:?}") };
    call.jobs[0].read
}

#[test]
fn a_new_job_is_created() {
    let fake = FakeAgent::new(|n, _| if n == 0 { not_found() } else { answer(1, None, true) });
    let done =
        fake.covey(&["run", &fake.file("web.toml", WEB), "--count", "3", "--set", "task.memory=64MiB"]);
    assert_eq!((done.code, done.out.as_str(), done.err.as_str()), (Some(0), "created web v1\n", ""));
    let requests = fake.requests();
    assert_eq!(
        requests[0].call,
        Call::from(calls::ShowJob { job: JobName { owner: None, name: "web".into() } })
    );
    let wanted = json!({"name": "web", "count": 3, "task": {"image": "hello:1", "memory": "64MiB"}});
    assert_eq!(requests[1].call, Call::from(calls::RunAll::one(wanted.into(), None, None)));
    for request in &requests {
        assert_eq!(request.protocol, PROTOCOL);
        assert!(
            request.id.0.len() == 32 && request.id.0.chars().all(|c| c.is_ascii_hexdigit()),
            "{request:?}"
        );
        assert_eq!(request.principal, None);
    }
    assert_ne!(requests[0].id, requests[1].id);
}

#[test]
fn an_update_is_compared_with_the_version_that_was_read() {
    let fake = FakeAgent::new(|n, _| if n == 0 { existing() } else { answer(5, Some(4), true) });
    let done = fake.covey(&["run", &fake.file("web.toml", WEB)]);
    assert_eq!((done.code, done.out.as_str()), (Some(0), "changed web v4 → v5\n"));
    let read = read_version(&fake.calls()[1]).unwrap();
    assert_eq!((read.uid.index, read.version.number), (7, 4));
}

#[test]
fn an_update_without_changes_is_reported_as_unchanged() {
    let fake = FakeAgent::new(|n, _| if n == 0 { existing() } else { answer(4, Some(4), false) });
    let done = fake.covey(&["run", &fake.file("web.toml", WEB)]);
    assert_eq!((done.code, done.out.as_str()), (Some(0), "web v4 is unchanged\n"));
}

#[test]
fn a_stopped_job_is_created_again() {
    let stopped = || {
        vec![
            item(
                json!({"name": "web", "state": "stopped", "read": {"uid": "1.7", "version": {"cell": 1, "number": 1}}}),
            ),
            end(),
        ]
    };
    let fake = FakeAgent::new(move |n, _| if n == 0 { stopped() } else { answer(1, None, true) });
    assert_eq!(fake.covey(&["run", &fake.file("web.toml", WEB)]).code, Some(0));
    assert_eq!(read_version(&fake.calls()[1]), None);
}

#[test]
fn create_does_not_read_the_job_first() {
    let fake = FakeAgent::new(|_, _| {
        vec![refuse(ErrorCode::Conflict, "the job web exists", Some("leave out --create to change it"))]
    });
    let done = fake.covey(&["run", "--create", &fake.file("web.toml", WEB)]);
    assert_eq!(done.code, Some(1));
    assert!(done.err.starts_with("covey: cannot run /"), "{}", done.err);
    assert!(done.err.ends_with("web.toml: the job web exists\n  hint: leave out --create to change it\n"));
    assert_eq!(fake.calls().iter().map(read_version).collect::<Vec<_>>(), [None]);
}

#[test]
fn the_options_of_compose_files_are_refused_for_a_job_file() {
    let ran = FakeAgent::new(|_, _| Vec::new()).covey(&["run", "web.toml", "--env-file=env"]);
    assert!(ran.err.contains("only for Compose files"), "{}", ran.err);
}

#[test]
fn no_option_is_ignored_for_an_image() {
    let fake = FakeAgent::new(|_, _| vec![refuse(ErrorCode::Denied, "not for this owner", None)]);
    for option in ["--prune", "--stack=shop", "--profile=debug"] {
        assert_eq!(fake.covey(&["run", "hello:1", option]).code, Some(2), "{option}");
    }
    fake.covey(&["run", "hello:1", "--owner", "shop", "--dry-run"]);
    fake.covey(&["run", "hello:1", "--owner", "shop", "--force"]);
    let calls = fake.calls();
    let [dry, real] = &calls[..] else { panic!("{calls:?}") };
    assert!(
        matches!(dry, Call::Jobs(JobsCall::DiffJobs(calls::DiffJobs { owner: Some(owner), .. })) if owner == "shop")
    );
    assert!(
        matches!(real, Call::Jobs(JobsCall::RunAll(calls::RunAll { owner: Some(owner), force: true, .. })) if owner == "shop")
    );
}

#[test]
fn a_refusal_is_printed_as_json() {
    let fake = FakeAgent::new(|n, _| match n {
        0 => existing(),
        _ => vec![refuse(ErrorCode::Conflict, "somebody else changed web", Some("look and try again"))],
    });
    let done = fake.covey(&["--json", "run", &fake.file("web.toml", WEB)]);
    assert_eq!((done.code, done.err.as_str()), (Some(1), ""));
    let error =
        json!({"code": "conflict", "message": "somebody else changed web", "hint": "look and try again"});
    assert_eq!(done.json(), json!({ "error": error }));
}

#[test]
fn after_a_broken_connection_the_request_is_repeated_with_its_id() {
    let fake = FakeAgent::new(|n, _| match n {
        0 => not_found(),
        1 => vec![Step::Restart],
        2 => vec![],
        _ => answer(1, None, true),
    });
    let done = fake.covey(&["run", &fake.file("web.toml", WEB)]);
    assert_eq!((done.code, done.out.as_str()), (Some(0), "created web v1\n"));
    assert_eq!(done.err, "covey: lost the connection to the agent; reconnecting\n");
    let requests = fake.requests();
    assert_eq!(requests.len(), 4);
    assert_eq!(requests[1], requests[2]);
    assert_eq!(requests[1], requests[3]);
}

#[test]
fn an_invalid_file_is_not_sent() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    let file = fake.file("web.toml", "name = \"web\"\n[task]\nimage = \"hello:1\"\ncolour = 1\n");
    let done = fake.covey(&["run", &file]);
    assert_eq!(done.code, Some(1));
    let wanted =
        format!("{file}:4:1: unknown key `task.colour`\n 4 | colour = 1\n   | ^^^^^^\n  hint: known here:");
    assert!(done.err.starts_with(&wanted), "{}", done.err);
    let error = fake.covey(&["run", &file, "--json"]).json();
    assert_eq!(error["error"]["line"], 4);
    assert_eq!(error["error"]["code"], "invalid");
    assert!(fake.calls().is_empty());
}

#[test]
fn stop_restart_and_scale_report_what_they_do() {
    let fake = FakeAgent::without_stacks(|_, call| {
        vec![
            item(
                json!({"changed": !matches!(call, Call::Jobs(JobsCall::Stop(calls::Stop { index: None, .. })))}),
            ),
            end(),
        ]
    });
    let say = |args: &[&str]| fake.covey(args).out;
    assert_eq!(say(&["stop", "web/1"]), "web/1 is stopping\n");
    assert_eq!(say(&["stop", "alice/web"]), "alice/web is already stopped\n");
    assert_eq!(say(&["restart", "web"]), "web is restarting\n");
    assert_eq!(say(&["scale", "web", "1"]), "web is scaled to 1 task\n");
    assert_eq!(say(&["scale", "web", "5", "--json"]), "{\"changed\":true}\n");
    let job = || JobName { owner: None, name: "web".into() };
    let alice = JobName { owner: Some("alice".into()), name: "web".into() };
    let wanted = [
        Call::from(calls::Stop { job: job(), index: Some(1), prune: false }),
        Call::from(calls::Stop { job: alice, index: None, prune: false }),
        Call::from(calls::Restart { job: job(), index: None }),
        Call::from(calls::Scale { job: job(), count: 1, read: None, shared_writes: false }),
        Call::from(calls::ShowJob { job: job() }),
        Call::from(calls::Scale { job: job(), count: 5, read: None, shared_writes: false }),
    ];
    assert_eq!(fake.calls(), wanted);
}

#[test]
fn scale_pins_an_autoscaled_service_and_auto_unpins_it() {
    let fake = FakeAgent::without_stacks(|_, call| {
        let response = match call {
            Call::Jobs(JobsCall::UnpinCount(unpin)) => json!({"changed": unpin.job.name == "web"}),
            _ => json!({"changed": true, "pinned": true}),
        };
        vec![item(response), end()]
    });
    let say = |args: &[&str]| fake.covey(args).out;
    let pinned = "web is pinned at 4 tasks; `covey scale web auto` resumes autoscaling\n";
    assert_eq!(say(&["scale", "web", "4"]), pinned);
    assert_eq!(say(&["scale", "web", "auto"]), "web scales with its load again\n");
    assert_eq!(say(&["scale", "api", "auto"]), "api already scales with its load\n");
    let job = |name: &str| JobName { owner: None, name: name.into() };
    let wanted = [
        Call::from(calls::ShowJob { job: job("web") }),
        Call::from(calls::Scale { job: job("web"), count: 4, read: None, shared_writes: false }),
        Call::from(calls::UnpinCount { job: job("web"), read: None }),
        Call::from(calls::UnpinCount { job: job("api"), read: None }),
    ];
    assert_eq!(fake.calls(), wanted);
}

#[test]
fn restart_failed_leaves_running_and_successful_tasks_alone() {
    let fake = FakeAgent::without_stacks(|_, call| {
        if matches!(call, Call::Jobs(JobsCall::Restart(_))) {
            return vec![item(json!({"changed": true})), end()];
        }
        let tasks = json!([
            {"index": 0, "state": "succeeded"},
            {"index": 1, "state": "failed"},
            {"index": 2, "state": "running"},
        ]);
        vec![item(json!({"name": "etl", "kind": "batch", "state": "running", "tasks": tasks})), end()]
    });
    assert_eq!(fake.covey(&["restart", "etl", "--failed"]).out, "etl is running its failed tasks again\n");
    let job = || JobName { owner: None, name: "etl".into() };
    let wanted = [
        Call::from(calls::ShowJob { job: job() }),
        Call::from(calls::Restart { job: job(), index: Some(1) }),
    ];
    assert_eq!(fake.calls(), wanted);
}

#[test]
fn an_image_file_is_sent_as_an_absolute_path() {
    let fake = FakeAgent::new(|_, _| {
        let image = json!({"reference": "app:2", "digest": format!("sha256:{}", "ab".repeat(32)), "size_bytes": 1 << 20});
        vec![item(json!({"items": [image]})), end()]
    });
    let done = Finished::of(
        fake.command(&["image", "load", "app.tar", "--name", "app:2"]).current_dir("/tmp").output().unwrap(),
    );
    let table = "REFERENCE  DIGEST           SIZE  NODES\napp:2      abababababab  1.0 MiB  -\n";
    let note = "note: every user can run and read a loaded image; `covey image push` keeps one private\n";
    assert_eq!(done.out, format!("{table}{note}"));
    assert_eq!(
        fake.calls(),
        [Call::from(calls::LoadImage { path: "/tmp/app.tar".into(), name: Some("app:2".into()) })]
    );
}

#[test]
fn an_image_that_runs_once_prints_one_document() {
    for (exit, code, key) in [(json!({"code": 3, "cause": "exited"}), 3, "log"), (json!(null), 125, "error")]
    {
        let fake = FakeAgent::new(move |_, call| match call {
            Call::Tasks(TasksCall::Logs(_)) => vec![out("r0", 0, "one\n"), out("r0", 4, "two\n"), end()],
            Call::Tasks(TasksCall::ShowTask(_)) => {
                vec![item(json!({"state": "failed", "exit": exit})), end()]
            }
            _ => vec![item(json!({"changed": true})), end()],
        });
        let done = fake.covey(&["run", "hello:1", "--json"]);
        assert_eq!(done.code, Some(code), "{done:?}");
        let document = done.json();
        assert!(document.get(key).is_some(), "{document}");
        assert!(key == "error" || document["log"][1]["text"] == "two\n", "{document}");
    }
}

#[test]
fn an_image_that_is_interrupted_prints_one_document() {
    let (asked, is_asked) = std::sync::mpsc::channel();
    let mut is_stopped = false;
    let fake = FakeAgent::new(move |_, call| match call {
        Call::Tasks(TasksCall::Logs(_)) if is_stopped => vec![out("r0", 4, "two\n"), end()],
        // If the response is not terminated, the command repeats its request.
        Call::Tasks(TasksCall::Logs(_)) => {
            let _ = asked.send(());
            vec![out("r0", 0, "one\n")]
        }
        _ => {
            is_stopped |= matches!(call, Call::Jobs(JobsCall::Stop(_)));
            vec![item(json!({"changed": true})), end()]
        }
    });
    let child = fake.spawn(&["run", "hello:1", "--json"]);
    is_asked.recv().unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).unwrap();
    let done = Finished::of(child.wait_with_output().unwrap());
    assert_eq!((done.code, &done.json()["log"][1]["text"]), (Some(130), &json!("two\n")), "{done:?}");
}

#[test]
fn rolling_back_a_stack_names_its_release_and_the_jobs_that_change() {
    let fake = FakeAgent::new(|_, call| {
        let job = |name: &str| json!({"name": name, "owner": "root", "labels": {"stack": "shop"}});
        let document = match call {
            Call::Jobs(JobsCall::ListJobs(_)) => json!({"items": [job("db"), job("web")]}),
            Call::Sources(calls::SourcesCall::RollBackStack(calls::RollBackStack {
                release: Some(4),
                ..
            })) => {
                let web = json!({"name": "web", "owner": "root", "was": 2, "version": 3, "changed": true});
                json!({"jobs": [{"name": "db", "version": 1}, web], "release": {"stack": "shop", "number": 6}})
            }
            other => panic!("{other:?}"),
        };
        vec![item(document), end()]
    });
    assert_eq!(fake.covey(&["rollback", "shop", "4"]).out, "changed web v2 → v3\nrelease 6 of shop\n");
}

#[test]
fn an_archive_on_standard_input_is_loaded_and_its_copy_is_deleted() {
    let (sender, loaded) = std::sync::mpsc::channel();
    let fake = FakeAgent::new(move |_, call| {
        if let Call::Images(calls::ImagesCall::LoadImage(load)) = call {
            sender.send(std::fs::read_to_string(&load.path).unwrap()).unwrap();
        }
        vec![item(json!({"items": []})), end()]
    });
    let scratch = tempfile::tempdir().unwrap();
    let archive = std::fs::File::open(fake.file("app.tar", "layers")).unwrap();
    let mut command = fake.command(&["image", "load", "-"]);
    let done = Finished::of(command.env("TMPDIR", scratch.path()).stdin(archive).output().unwrap());
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(loaded.try_recv().unwrap(), "layers");
    assert_eq!(scratch.path().read_dir().unwrap().count(), 0);
    assert_eq!(fake.covey(&["image", "load", "-"]).code, Some(2));
}
