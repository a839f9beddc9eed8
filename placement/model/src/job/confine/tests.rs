#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;
use crate::job::{
    Job,
    keys::{JOB, Keys, TASK, UPDATE, VOLUME},
    network::Group,
};

fn confined(mut document: Value) -> (Value, Vec<LeftOut>) {
    let jobs = BTreeSet::from(["trial-db".to_string()]);
    let allow = [Destination::Own("mail".into())];
    let confinement = Confinement { stack: "trial", original: "shop", allow: &allow, jobs: &jobs };
    let left_out = confine(&mut document, &confinement);
    let mut again = document.clone();
    assert!(confine(&mut again, &confinement).is_empty());
    assert_eq!(again, document);
    (document, left_out)
}

/// If this fails for a new key, decide whether a copy could harm anybody with it, and list it here or in `confine`.
#[test]
fn every_key_is_classified() {
    let check = |keys: &Keys, removed: &[&str], changed: &str, kept: &str| {
        let listed = changed.split_whitespace().chain(kept.split_whitespace()).chain(removed.iter().copied());
        let known: BTreeSet<&str> = keys.known.iter().map(|key| key.name).collect();
        assert_eq!(listed.collect::<BTreeSet<_>>(), known);
    };
    check(
        &JOB,
        &[&REMOVED_JOB_KEYS[..], &QUIET_JOB_KEYS[..], &SCHEDULE_KEYS[..]].concat(),
        "band count update after alloc lease networks stack publish copy_of copy_allow depends_on task override",
        "name kind parallelism gang retries deadline after_failure require prefer tolerate max_per labels spread \
         max_unavailable rebalance singleton internal cell aliases one_off builder",
    );
    check(
        &TASK,
        &[&REMOVED_TASK_KEYS[..], &QUIET_TASK_KEYS[..]].concat(),
        "network sidecar_of share volumes_of volumes privileges",
        "image command args env cpu memory disk io pids ports dns_servers dns_search dns_options groups \
         drop_capabilities ulimits grace settle restart image_check health ready metrics user workdir hostname \
         hosts sysctls stop_signal init tty stdin_open read_only secrets files logs process shell",
    );
    check(&UPDATE, &QUIET_UPDATE_KEYS, "", "watch delay retries failures deadline");
    check(
        &VOLUME,
        &["copies", "host", "write", "stay", "as_root", "no_links", "nfs", "options", "many_writers"],
        "",
        "path name size of_stack per_task on_node_loss shared tmpfs image read_only subpath no_copy",
    );
}

#[test]
fn a_service_keeps_only_what_is_harmless() {
    let (document, left_out) = confined(json!({
        "name": "trial-web", "stack": "shop", "band": "production", "priority": 250, "identity": true,
        "count": {"min": 0, "max": 5, "requests": 10}, "domain": "shop.example.org", "allow": ["*"],
        "networks": ["back", "/edge"], "publish": ["80:80", "8080:80", "127.0.0.1:53:53/udp"],
        "backup": {"schedule": "@daily"}, "before_backup": ["sync"], "copy_allow": ["outside"],
        "update": {"stages": [1, "approve"], "gate": {"errors": "5%"}, "watch": "1s"},
        "depends_on": {"trial-db": "ready", "shop-db": "ready"}, "after": ["shop-db"],
        "task": {
            "image": "web:1", "network": "host", "resources": {"gpu": 1}, "provides": "orders/3",
            "privileges": {"privileged": true, "devices": ["/dev/kvm"], "new_privileges": true},
            "volumes": [
                {"name": "data", "path": "/data", "copies": 2},
                {"host": "/srv/uploads", "path": "/uploads", "write": true},
                {"host": "/srv/fonts", "path": "/fonts"},
                {"host": "/var/run/docker.sock", "path": "/docker.sock", "write": true},
                {"nfs": "nas:/media", "path": "/media"},
                {"nfs": "nas:/music", "path": "/music", "read_only": true},
            ],
        },
        "override": [{"index": [0], "volumes_of": "shop-db", "sidecar_of": "shop-db", "share": ["pid"]}],
    }));
    let expected = json!({
        "name": "trial-web", "stack": "trial", "band": "batch", "copy_of": "shop", "copy_allow": ["mail"],
        "count": 1, "networks": ["back", "edge"], "publish": ["80", "127.0.0.1::53/udp"],
        "update": {"watch": "1s"}, "depends_on": {"trial-db": "ready"}, "after": [],
        "task": {
            "image": "web:1", "network": "private", "privileges": {"new_privileges": true},
            "volumes": [{"name": "data", "path": "/data"}],
        },
        "override": [{"index": [0]}],
    });
    assert_eq!(document, expected);
    let data: Vec<&str> = left_out.iter().filter(|it| it.is_data).map(|it| it.what.as_str()).collect();
    assert_eq!(
        data,
        ["the host path /srv/uploads", "the NFS share nas:/media", "`volumes_of` with the job shop-db"]
    );
    let job = Job::from_submission(&document).unwrap();
    for task in job.templates() {
        let group = Group::of("ann", &task.container);
        assert!(group.internal && group.confined_to.is_some() && !group.is_open_to("ann"));
    }
}

#[test]
fn a_scheduled_job_does_not_run() {
    let (document, left_out) = confined(json!({
        "name": "trial-report", "kind": "batch", "schedule": "@daily", "timezone": "UTC",
        "task": {"image": "report:1", "command": ["report", "${COVEY_RUN_TIME}"]},
    }));
    let job = Job::from_submission(&document).unwrap();
    assert!(job.timing.schedule.is_none());
    assert_eq!(job.count, 0);
    assert_eq!(left_out[0].to_string(), "trial-report: `schedule`");
}

#[test]
fn a_malformed_document_is_left_to_the_parser() {
    for document in [json!(7), json!({"task": [], "override": [1, {"volumes": [2]}], "publish": [3, "x"]})] {
        assert!(Job::from_submission(&confined(document).0).is_err());
    }
}
