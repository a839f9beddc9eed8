//! `covey report advise --apply`: submits the job's document with new limits, by compare and set.

use api::{
    Call,
    calls::{self, ExplainCall, JobsCall},
};
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::fake_agent::{FakeAgent, end, item, refuse};

fn advice(version: u64) -> Value {
    let of = |limit: u64, advised: u64, set: Value| json!({"limit": limit, "advised": advised, "used": 1, "risk_now": 0.0, "risk": 0.001, "set": set});
    let one = |job: &str, set: bool| {
        let cpu = if set { of(1000, 120, json!("120m")) } else { of(120, 120, Value::Null) };
        json!({"job": job, "owner": "ann", "version": version, "count": 2, "advice": if set { "lower" } else { "keep" },
               "measured_s": 7200, "kills": 0, "cpu": cpu, "memory": of(64 << 20, 64 << 20, Value::Null),
               "saved": {"cpu_milli": 1760, "memory_bytes": 0}})
    };
    json!({"as_of": "2026-05-04T12:00:00Z", "stale": false, "missing": [], "enough_s": 3600,
           "items": [one("web", true), one("fit", false)]})
}

/// The job at a version, whose tasks have these pids.
fn job(version: u64, pids: [u64; 2]) -> Value {
    let task = |index: usize| json!({"index": index, "version": version, "pid": pids[index]});
    json!({"name": "web", "owner": "ann", "version": version, "tasks": [task(0), task(1)],
           "read": {"uid": "1.7", "version": {"number": version, "cell": 1}},
           "document": {"name": "web", "count": 2, "later": true, "task": {"image": "hello:1", "cpu": 1, "env": {"A": "b"}}}})
}

#[test]
fn only_the_limits_change_and_no_task_restarts() {
    let fake = FakeAgent::new(|n, call| match (n, call) {
        (_, Call::Explain(ExplainCall::Advise(_))) => vec![item(advice(3)), end()],
        (1, Call::Jobs(JobsCall::ShowJob(_))) => vec![item(job(3, [11, 12])), end()],
        (_, Call::Jobs(JobsCall::RunAll(_))) => {
            vec![item(json!({"jobs": [{"name": "web", "was": 3, "version": 4, "changed": true}]})), end()]
        }
        // The tasks do not have the new limits yet.
        (3, Call::Jobs(JobsCall::ShowJob(_))) => vec![item(job(3, [11, 12])), end()],
        (_, Call::Jobs(JobsCall::ShowJob(_))) => vec![item(job(4, [11, 12])), end()],
        other => panic!("{other:?}"),
    });
    let done = fake.covey(&["advise", "--apply"]);
    let said = "changed ann/web v3 → v4: cpu 1 → 120m; 2 running, none restarted\n";
    assert_eq!((done.code, done.out.as_str(), done.err.as_str()), (Some(0), said, ""));
    let Call::Jobs(JobsCall::RunAll(calls::RunAll {
        jobs, owner, keep_images: true, keep_origin: true, ..
    })) = &fake.calls()[2]
    else {
        panic!("{:?}", fake.calls())
    };
    let [calls::RunJob { document, read: Some(read), .. }] = &jobs[..] else { panic!("{jobs:?}") };
    let wanted = json!({"name": "web", "count": 2, "later": true,
                        "task": {"image": "hello:1", "cpu": "120m", "env": {"A": "b"}}});
    assert_eq!((document.json(), owner.as_deref(), read.version.number), (&wanted, Some("ann"), 3));
}

#[test]
fn if_nothing_is_changed_the_reason_is_printed() {
    let fake = FakeAgent::new(|_, call| match call {
        Call::Explain(ExplainCall::Advise(_)) => {
            let mut young = advice(3);
            young["items"][0] =
                json!({"job": "web", "owner": "ann", "advice": "not_enough_history", "measured_s": 12});
            vec![item(young), end()]
        }
        other => panic!("{other:?}"),
    });
    let done = fake.covey(&["advise", "--apply"]);
    let last = "nothing was changed: 1 job was not measured for 1h yet (--history sets the required time), the others already \
                have the recommended limits";
    assert_eq!((done.code, done.out.lines().last()), (Some(0), Some(last)), "{done:?}");
    assert!(done.out.contains("not enough history: needs 1h"), "{done:?}");
    assert_eq!(fake.calls().len(), 1);
}

#[test]
fn a_job_that_was_changed_in_the_meantime_is_not_overwritten() {
    let fake = FakeAgent::new(|_, call| match call {
        Call::Explain(ExplainCall::Advise(_)) => vec![item(advice(3)), end()],
        Call::Jobs(JobsCall::ShowJob(_)) => vec![item(job(4, [11, 12])), end()],
        other => panic!("{other:?}"),
    });
    let done = fake.covey(&["advise", "--apply"]);
    assert_eq!(done.code, Some(1), "{done:?}");
    assert!(done.out.contains("ann/web was not changed: ann/web was changed in the meantime"), "{done:?}");
}

#[test]
fn a_missing_right_is_reported() {
    let fake = FakeAgent::new(|_, call| match call {
        Call::Explain(ExplainCall::Advise(_)) => vec![item(advice(3)), end()],
        Call::Jobs(JobsCall::ShowJob(_)) => vec![item(job(3, [11, 12])), end()],
        _ => vec![refuse(ErrorCode::Denied, "ann/web is ann's", Some("ask ann"))],
    });
    let done = fake.covey(&["advise", "web", "--apply", "--json"]);
    assert_eq!(done.code, Some(1), "{done:?}");
    assert_eq!(done.json()["items"][0]["applied"]["error"]["code"], "denied", "{done:?}");
}
