//! The keys `count`, `gang` and `parallelism`.

use model::job::{Job, scaling::Target};
use serde_json::{Value, json};

use crate::world::document;

fn target(keys: Value) -> Target {
    Job::from_submission(&document("web", keys)).unwrap().scaling.unwrap().target
}

#[test]
fn the_default_target_is_seventy_percent_of_the_limit_or_of_a_core() {
    assert_eq!(target(json!({"count": {"max": 3}, "task.cpu": {}})), Target::Cpu { milli: 700 });
    assert_eq!(target(json!({"count": {"max": 3}, "task.cpu": 2})), Target::Cpu { milli: 1400 });
    assert_eq!(target(json!({"count": {"max": 3}, "task.cpu": {"max": 0.5}})), Target::Cpu { milli: 350 });
    assert_eq!(
        target(json!({"count": {"max": 3, "cpu": "250m"}, "task.cpu": 1})),
        Target::Cpu { milli: 250 }
    );
}

#[test]
fn a_service_that_may_sleep_starts_with_one_task_and_may_keep_data_if_it_has_a_check() {
    let volumes = json!([{"name": "data", "path": "/data"}]);
    let mut keys = json!({"count": {"min": 0, "max": 1}, "task.ports": [80], "task.volumes": volumes});
    let error = Job::from_submission(&document("web", keys.clone())).unwrap_err();
    assert!(error.message.contains("no `ready` check"), "{error}");
    keys["task.ready"] = json!({"command": ["pg_isready"]});
    assert_eq!(Job::from_submission(&document("web", keys)).unwrap().count, 1);
}

#[test]
fn counts_that_cannot_work_are_refused_at_the_key_that_is_wrong() {
    let volumes = json!([{"name": "data", "path": "/data"}]);
    let sleeping = json!({"min": 0, "max": 2});
    for (keys, expected) in [
        (json!({"count": {"min": 3, "max": 2}}), "`count.min` must be at most `max`"),
        (json!({"count": {"min": 1}}), "`count.max` is missing"),
        (json!({"count": {"max": 10_001}}), "`count.max` must be from 1 to 10000"),
        (json!({"count": {"max": 2, "cpu": 0}}), "`count.cpu` must be a number above 0"),
        (json!({"count": {"max": 2, "cpu": 70}, "task.cpu": 1}), "`count.cpu` is above the CPU limit"),
        (json!({"count": {"max": 2, "requests": -1}}), "`count.requests` must be a number above 0"),
        (json!({"count": {"max": 2, "requests": 5}}), "`count.requests` counts the requests"),
        (json!({"count": {"max": 2, "cpu": 1, "requests": 5}}), "`count.requests` is a second target"),
        (json!({"count": {"max": 2, "metric": "m"}}), "`count.per_task` is missing"),
        (json!({"count": {"max": 2, "per_task": 1}}), "`count.per_task` is the target for a metric"),
        (json!({"count": {"max": 2, "metric": "m", "per_task": 1}}), "`count.metric` needs `task.metrics`"),
        (json!({"count": {"max": 2}, "kind": "batch"}), "`count` can be a range only for a service"),
        (json!({"count": {"max": 2}, "kind": "system"}), "`count` can be a range only for a service"),
        (json!({"count": {"max": 2}, "kind": "alloc"}), "`count` can be a range only for a service"),
        (json!({"count": {"max": 2}, "task.volumes": volumes}), "`count.max` cannot be above 1"),
        (json!({"count": sleeping}), "`count.min` cannot be 0 without a TCP port"),
        (json!({"count": sleeping, "task.ports": [53], "publish": ["53:53/udp"]}), "`count.min` cannot be 0"),
        (json!({"count": {"min": 0, "max": 2, "idle": "9s"}}), "`count.idle` must be from 10s"),
        (json!({"count": {"max": 2, "idle": "1m"}}), "`count.idle` has no effect"),
        (json!({"gang": true}), "`gang` is for batch jobs"),
        (json!({"parallelism": 2}), "`parallelism` is for batch jobs"),
        (json!({"kind": "batch", "parallelism": 0}), "`parallelism` must be from 1"),
        (json!({"kind": "batch", "gang": true, "parallelism": 2}), "`parallelism` is not for a gang"),
    ] {
        let error = Job::from_submission(&document("web", keys)).unwrap_err();
        assert!(error.message.starts_with(expected), "expected {expected}, got {error}");
    }
}
