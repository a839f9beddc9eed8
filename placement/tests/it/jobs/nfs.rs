//! Volumes that are NFS shares, and parts of volumes.

use ledger::access::grants::required_rights;
use model::job::Job;
use serde_json::{Value, json};

fn document(mut volume: Value) -> Value {
    volume["path"] = json!("/data");
    json!({"name": "a", "task": {"image": "hello:1", "volumes": [volume]}})
}

#[test]
fn a_share_needs_a_right_and_ties_its_task_to_no_node() {
    let job = Job::from_submission(&document(json!({"nfs": "nas://export/a/"}))).unwrap();
    assert_eq!(Vec::from_iter(required_rights(&job)), ["nfs:nas:/export/a"]);
    assert_eq!(job.task.container.kept_volumes().count(), 0);
}

#[test]
fn a_service_that_is_the_single_writer_of_a_share_is_a_strict_singleton() {
    let lease = |document: &Value| Job::from_submission(document).unwrap().lease_ms;
    let mut writer = document(json!({"nfs": "[fd00::1]:/"}));
    assert_eq!(lease(&writer), Some(10_000));
    writer["lease"] = json!("1m");
    assert_eq!(lease(&writer), Some(60_000));
    assert_eq!(lease(&document(json!({"nfs": "nas:/a", "read_only": true}))), None);
    assert_eq!(lease(&document(json!({"nfs": "nas:/a", "many_writers": true}))), None);
}

#[test]
fn a_volume_cannot_reach_another_server_or_path_than_it_names() {
    for volume in [
        json!({"nfs": "nas:/a/../b"}),
        json!({"nfs": ":/a"}),
        json!({"nfs": "nas:22:/a"}),
        json!({"nfs": "nas:/a", "options": "soft,addr=10.0.0.1"}),
        json!({"nfs": "nas:/a", "options": "suid"}),
        json!({"nfs": "nas:/a", "subpath": "b"}),
        json!({"name": "a", "subpath": "b/../.."}),
        json!({"name": "a", "subpath": "/b"}),
    ] {
        assert!(Job::from_submission(&document(volume.clone())).is_err(), "{volume}");
    }
}

#[test]
fn a_batch_job_that_writes_to_a_share_is_a_strict_singleton_but_a_system_job_is_not() {
    let lease = |document: &Value| Job::from_submission(document).unwrap().lease_ms;
    let mut writer = document(json!({"nfs": "nas:/a"}));
    writer["kind"] = json!("system");
    assert_eq!(lease(&writer), None);
    writer["kind"] = json!("batch");
    assert_eq!(lease(&writer), Some(10_000));
    writer["schedule"] = json!("@daily");
    assert_eq!(lease(&writer), Some(10_000));
    writer["task"]["volumes"][0]["many_writers"] = json!(true);
    assert_eq!(lease(&writer), None);
}
