#![allow(clippy::unwrap_used)]

use placement::task::State;
use serde_json::{Value, json};

use super::{
    advice::JobAdvice,
    doctor::{Doctor, Severity},
    job::{JobDetails, JobSettled, SettledState},
    node::Node,
    task::Task,
    usage::{Top, Usage, UsageItems},
    *,
};

#[test]
fn a_word_of_a_newer_version_is_kept_as_it_is() {
    let known: OpenEnum<State> = serde_json::from_value(json!("running")).unwrap();
    assert!(known.is(State::Running) && known.to_string() == "running");
    let newer: OpenEnum<State> = serde_json::from_value(json!("dreaming")).unwrap();
    assert_eq!((newer.known(), newer.to_string()), (None, "dreaming".to_owned()));
    assert_eq!(json!([known, newer]), json!(["running", "dreaming"]));
}

#[test]
fn fields_that_are_absent_or_unknown_do_no_harm() {
    let list: List<Node> =
        serde_json::from_value(json!({"stale": true, "newer": 1, "items": [{"name": "n1", "newer": {}}]}))
            .unwrap();
    assert!(list.coverage.stale && list.items[0].name == "n1");
    let one: Single<Task> = serde_json::from_value(json!({"job": "web", "missing": ["n2"]})).unwrap();
    assert_eq!((one.document.job.as_str(), one.coverage.missing), ("web", vec!["n2".to_owned()]));
}

/// What is flattened stands beside the other fields.
#[test]
fn documents_are_flat() {
    let keys = |document: Value| document.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(json!(List::<Node>::default())), ["as_of", "items", "missing", "stale"]);
    let job = json!(JobDetails::default());
    assert!(job["settled"].is_object() && job["stale"] == false && job["name"] == "" && job["uid"].is_null());
    assert!(job.get("succeeded").is_none() && job.get("job").is_none());
}

#[test]
fn a_reader_who_waits_reads_only_what_he_needs() {
    let mut job = JobDetails::default();
    job.settled.state = SettledState::Never.into();
    let read: JobSettled = serde_json::from_value(json!(job)).unwrap();
    assert!(read.settled == job.settled && read.settled.is_decided());
}

#[test]
fn the_items_of_usage_are_of_the_kind_that_by_names() {
    let document = json!({"by": "task", "nodes": 2, "items": [{"job": "web", "index": 3, "usage": {"cpu_milli": null}}]});
    let usage: Usage = serde_json::from_value(document).unwrap();
    let UsageItems::Task(tasks) = &usage.items else { panic!("{usage:?}") };
    assert_eq!((tasks[0].index, tasks[0].share.usage["cpu_milli"]), (3, None));
    let back = json!(usage);
    assert_eq!((&back["by"], &back["items"][0]["job"]), (&json!("task"), &json!("web")));
}

/// Agents of covey 0.1.0 send these names.
#[test]
fn the_names_of_version_0_1_0_are_read() {
    let amount = json!({"cpu_milli": 7});
    let share = json!({"room": {"prod": amount}, "kept": amount, "notice": {"told": 3, "notified": 2}});
    let node: Node = serde_json::from_value(share.clone()).unwrap();
    assert_eq!((node.available.prod.get("cpu_milli"), node.prod_reserve.get("cpu_milli")), (7, 7));
    let top = json!({"room": {"prod": amount}, "kept": amount, "bands": [share], "tasks": [],
                     "nodes": [{"room": {"prod": amount}, "kept": amount, "strain": {"batch": {}}}]});
    let top: Top = serde_json::from_value(top).unwrap();
    assert_eq!((top.cell.available.prod.get("cpu_milli"), top.cell.prod_reserve.get("cpu_milli")), (7, 7));
    assert_eq!(
        (top.nodes[0].available.prod.get("cpu_milli"), top.nodes[0].prod_reserve.get("cpu_milli")),
        (7, 7)
    );
    assert!(top.nodes[0].pressure.contains_key("batch"));
    assert_eq!((top.bands[0].notice.all.terminated, top.bands[0].notice.all.with_full_grace), (3, 2));
    let task: Task = serde_json::from_value(json!({"strain": {}})).unwrap();
    assert!(task.pressure.is_some());
    let advice: JobAdvice = serde_json::from_value(json!({"watched_s": 5})).unwrap();
    assert_eq!(advice.measured_s, 5);
    let doctor = json!({"items": [{"weight": "wrong"}], "nodes": [{"disk": {"weighed": true}}]});
    let doctor: Doctor = serde_json::from_value(doctor).unwrap();
    assert!(doctor.list.items[0].severity.is(Severity::Wrong));
    assert_eq!(doctor.nodes[0].disk.unwrap().io_weights, Some(true));
}
