#![allow(clippy::unwrap_used)]

use model::task::State;
use serde_json::{Value, json};

use super::{
    job::{JobDetails, JobSettled, SettledState},
    node::Node,
    task::Task,
    usage::{Usage, UsageItems},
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

/// Flattened fields appear at the same level as the other fields.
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

/// The literal has no `..`, so a new field must get a value here. That value then has to be hidden, unless it joins `PUBLIC`.
#[test]
fn the_public_view_of_a_job_hides_every_field_that_is_not_listed() {
    const PUBLIC: [&str; 9] =
        ["name", "preempted_by", "read", "schedule", "settled", "stale", "succeeded", "tasks", "update"];
    let full = JobDetails {
        coverage: Coverage { stale: true, ..Coverage::default() },
        job: job::JobSummary { name: "web".into(), ..Default::default() },
        read: serde_json::from_value(json!({"uid": "1.7", "version": {"cell": 1, "number": 1}})).unwrap(),
        document: json!({"task": {"env": {"A": "s3cret"}}}),
        versions: vec![Default::default()],
        tasks: vec![Task::default()],
        settled: job::Settled { state: SettledState::Yes.into(), reason: None },
        update: Some(Default::default()),
        unavailable: Some(Default::default()),
        preempted_by: [("ann/db".to_owned(), 1)].into(),
        succeeded: Some(1),
        schedule: Some(Default::default()),
        summary: Some(ledger::Summary { hash: "ab".into(), count: 1, succeeded: 1, failed: 0 }),
        scaling: Some(Default::default()),
        mirrors: vec![Default::default()],
    };
    let empty = json!(JobDetails::default());
    let view = json!(full.public_view());
    let shown = view.as_object().unwrap().iter().filter(|(key, value)| empty[key] != **value);
    assert_eq!(shown.map(|(key, _)| key).collect::<Vec<_>>(), PUBLIC);
}

#[test]
fn the_public_view_of_a_job_has_its_published_ports_but_not_its_domains() {
    let mut details = JobDetails::default();
    details.job.urls = vec!["https://example.org/s3cret".into(), "https://10.0.0.1:8443".into()];
    assert_eq!(details.public_view().job.urls, ["https://10.0.0.1:8443"]);
}
