//! The targets of changes, the order in which a stack stops, and `--wait` for changes of the cell.

use std::{sync::mpsc, time::Duration};

use api::Call;
use model::error::ErrorCode;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

use super::fake_agent::{FakeAgent, Finished, Step, end, item, refuse};

fn job(name: &str, state: &str) -> Value {
    json!({"owner": "root", "name": name, "state": state, "labels": {"stack": "shop"}})
}

/// The name of the call and of its job, such as `Stop web`.
fn describe(call: &Call) -> String {
    let encoded = json!(call);
    let fields = encoded["jobs"].as_object().and_then(|calls| calls.values().next());
    match fields.and_then(|fields| fields["job"]["name"].as_str()) {
        Some(job) => format!("{} {job}", call.metadata().name),
        None => call.metadata().name.to_owned(),
    }
}

fn changes(fake: &FakeAgent) -> Vec<String> {
    let is_read = |call: &String| call.starts_with("List") || call.starts_with("Show");
    fake.calls().iter().map(describe).filter(|call| !is_read(call)).collect()
}

/// Lists `jobs`, shows every job as stopped, and accepts every change.
fn respond(jobs: &[Value], call: &Call) -> Vec<Step> {
    let document = match call.metadata().name {
        "ListJobs" => json!({"items": jobs}),
        "ShowJob" => json!({"state": "stopped"}),
        "ListOperations" => json!({"items": [{"state": "done"}]}),
        "StartAll" => json!({"items": [{"changed": true}]}),
        _ => json!({"changed": true}),
    };
    vec![item(document), end()]
}

fn cell(jobs: Vec<Value>) -> FakeAgent {
    FakeAgent::new(move |_, call| respond(&jobs, call))
}

fn succeed(fake: &FakeAgent, args: &[&str]) -> Finished {
    let done = fake.covey(args);
    assert_eq!(done.code, Some(0), "{done:?}");
    done
}

#[test]
fn a_job_file_stands_for_its_job() {
    let fake = cell(vec![job("db", "running"), job("web", "running")]);
    let missing = fake.file("other.toml", "name = 'other'\ntask.image = 'hello:1'");
    let done = fake.covey(&["stop", "db", &missing]);
    assert!(done.code == Some(1) && done.err.contains("no job of"), "{done:?}");
    succeed(&fake, &["rm", &fake.file("site.toml", "name = 'web'\ntask.image = 'hello:1'")]);
    assert_eq!(changes(&fake), ["RemoveJobs"]);
}

#[test]
fn a_compose_file_stands_for_its_whole_stack() {
    let other = json!({"owner": "root", "name": "other", "state": "running"});
    let fake = cell(vec![other, job("shop-db", "running"), job("shop-web", "running")]);
    let file = fake.file("COMPOSE.YAML", "name: shop\nservices:\n  web:\n    image: hello:1\n");
    succeed(&fake, &["stop", &file]);
    assert_eq!(changes(&fake), ["StopStack"]);
}

#[test]
fn a_selector_removes_a_stopped_schedule_without_naming_its_runs() {
    let fake = cell(vec![job("tick", "stopped"), job("tick.1", "succeeded")]);
    let done = succeed(&fake, &["rm", "-l", "stack=shop"]);
    assert_eq!(done.out, "tick is removed\n");
    assert_eq!(changes(&fake), ["DeleteJob tick"]);
}

#[test]
fn a_selector_removes_only_the_ended_runs_of_an_active_schedule() {
    let fake = cell(vec![job("tick", "running"), job("tick.1", "succeeded"), job("tick.2", "running")]);
    succeed(&fake, &["rm", "-l", "stack=shop"]);
    assert_eq!(changes(&fake), ["DeleteJob tick.1"]);
}

#[test]
fn an_interrupt_leaves_a_stop_to_the_cell() {
    let (sender, shown) = mpsc::channel();
    let fake = FakeAgent::new(move |_, call| {
        if describe(call) != "ListOperations" {
            return respond(&[job("db", "running"), job("web", "running")], call);
        }
        sender.send(()).unwrap();
        vec![item(json!({"items": [{"state": "stopping", "has_stages_left": true}]})), end()]
    });
    let child = fake.spawn(&["stop", "shop"]);
    for _ in 0..2 {
        shown.recv_timeout(Duration::from_secs(120)).unwrap();
    }
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
    let done = Finished::of(child.wait_with_output().unwrap());
    assert!(done.code != Some(0) && done.err.contains("the cell finishes"), "{done:?}");
    assert_eq!(changes(&fake), ["StopStack"]);
}

#[test]
fn wait_returns_when_all_live_nodes_have_applied_the_change() {
    let responses = [
        json!({"name": "n1", "changed": true}),
        json!({"index": null}),
        json!({"index": 7, "pending": ["n2"]}),
        json!({"index": 7, "down": ["n3"]}),
    ];
    let fake = FakeAgent::new(move |number, _| vec![item(responses[number].clone()), end()]);
    let done = succeed(&fake, &["undrain", "n1", "--wait", "--timeout", "2m", "--json"]);
    assert!(done.json()["changed"] == true && done.err.contains("n3"), "{done:?}");
    assert_eq!(
        fake.calls()[3],
        Call::from(api::calls::ShowPropagation { index: Some(7), secret: None, renamed: None })
    );
}

#[test]
fn the_error_of_a_wait_is_the_only_document() {
    let fake = FakeAgent::new(|number, _| match number {
        0 => vec![item(json!({"changed": true})), end()],
        _ => vec![refuse(ErrorCode::Denied, "your login has ended", None)],
    });
    let done = fake.covey(&["thaw", "--wait", "--timeout", "2m", "--json"]);
    assert_eq!(done.code, Some(1));
    assert!(done.json()["error"]["message"].as_str().unwrap().contains("is committed"), "{done:?}");
}
