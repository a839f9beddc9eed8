//! `covey run --wait`.

use api::{
    Call, LogStream, Reply,
    calls::{self, JobsCall, TasksCall},
};
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::{
    fake_agent::{FakeAgent, Finished, Step, end, item, refuse},
    run::WEB,
};

const CHECKED: &str = "name = \"web\"\ncount = 2\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\nhealth = { http = \"/healthz\", \
                       port = \"http\" }\n";

fn task(index: u32, state: &str, healthy: Option<bool>, reason: Option<&str>) -> Value {
    let base = json!({"job": "web", "owner": "root", "index": index, "state": state, "version": 1});
    let mut task = base;
    task["healthy"] = json!(healthy);
    task["reason"] = json!(reason);
    task["restarts"] = json!(0);
    task["exit"] = Value::Null;
    task
}

fn job(settled: &str, tasks: &[Value]) -> Step {
    of_version(1, settled, tasks)
}

fn of_version(version: u64, settled: &str, tasks: &[Value]) -> Step {
    let settled =
        json!({"state": settled, "reason": (settled == "never").then_some("web/1 has failed for good")});
    item(
        json!({"name": "web", "owner": "root", "state": "running", "count": 2, "version": version, "tasks": tasks,
                "settled": settled}),
    )
}

fn log_of(version: u64, text: &str) -> Vec<Step> {
    let log = Reply::Log {
        run: "r".to_owned(),
        stream: LogStream::Stderr,
        offset: 0,
        text: text.to_owned(),
        bytes: vec![],
        lost: 0,
        time_ms: None,
        version: Some(version),
    };
    vec![Step::Say(log), end()]
}

/// An agent that accepts the job, and answers the n-th watch with `steps(n)`.
fn fake(mut steps: impl FnMut(usize) -> Vec<Step> + Send + 'static) -> FakeAgent {
    let mut watches = 0;
    FakeAgent::new(move |_, call| match call {
        Call::Jobs(JobsCall::ShowJob(_)) => vec![refuse(ErrorCode::NotFound, "no such job", None)],
        Call::Jobs(JobsCall::RunAll(_)) => {
            vec![item(json!({"jobs": [{"version": 1, "was": null, "changed": true}]})), end()]
        }
        Call::Jobs(JobsCall::Watch(_)) => {
            watches += 1;
            steps(watches - 1)
        }
        // The newest run belongs to another version, as it does after a rollback.
        Call::Tasks(TasksCall::Logs(calls::Logs { previous: false, .. })) => log_of(7, "all is well\n"),
        Call::Tasks(TasksCall::Logs(calls::Logs { previous: true, .. })) => {
            log_of(1, "1\n2\n3\n4\n5\nno database\n")
        }
        Call::Explain(_) => vec![item(json!({"items": []})), end()],
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_service_is_settled_when_all_tasks_run() {
    let fake = fake(|_| {
        vec![
            job("not_yet", &[task(0, "pending", None, None), task(1, "pending", None, None)]),
            job(
                "waiting",
                &[task(0, "starting", None, Some("unpacking hello:1")), task(1, "pending", None, None)],
            ),
            Step::Lasts,
            job("not_yet", &[task(0, "running", None, None), task(1, "pending", None, None)]),
            job("yes", &[task(0, "running", None, None), task(1, "running", None, None)]),
            Step::Wait,
        ]
    });
    let done = fake.covey(&["run", "--wait", &fake.file("web.toml", WEB)]);
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(done.out, "created web v1\nweb is settled: 2 tasks running\n");
    // Only the state that lasted is printed.
    let line = "web: 0 of 2 running, 1 pending, 1 starting | web/0 starting: unpacking hello:1\n";
    assert_eq!(done.err, line);
}

#[test]
fn with_a_health_check_tasks_must_be_healthy() {
    let fake = fake(|_| {
        vec![
            job("not_yet", &[task(0, "running", Some(true), None), task(1, "running", None, None)]),
            Step::Lasts,
            job("yes", &[task(0, "running", Some(true), None), task(1, "running", Some(true), None)]),
            end(),
        ]
    });
    let done = fake.covey(&["run", "--wait", "--json", &fake.file("web.toml", CHECKED)]);
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(done.json()["tasks"][1]["healthy"], true);
    assert!(done.err.contains("1 of 2 running and healthy, 1 not healthy yet"), "{}", done.err);
}

#[test]
fn a_task_does_not_count_before_the_check_of_its_image_passes() {
    let fake = fake(|_| {
        let unchecked = json!({
            "name": "web", "owner": "root", "state": "running", "count": 2, "version": 1,
            "document": {"task": {"ready": {"from_image": true}}},
            "tasks": [task(0, "running", Some(true), None), task(1, "running", None, None)],
            "settled": {"state": "not_yet"},
        });
        vec![
            item(unchecked),
            Step::Lasts,
            job("yes", &[task(0, "running", Some(true), None), task(1, "running", Some(true), None)]),
            end(),
        ]
    });
    let done = fake.covey(&["run", "--wait", "--timeout", "60s", &fake.file("web.toml", WEB)]);
    assert!(done.err.contains("1 of 2 running and healthy, 1 not healthy yet"), "{done:?}");
}

#[test]
fn without_a_health_check_the_required_running_time_is_shown() {
    let mut young = task(1, "running", None, None);
    young["settling_ms"] = json!(3_000);
    let fake = fake(move |_| {
        vec![
            job("not_yet", &[task(0, "running", None, None), young.clone()]),
            Step::Lasts,
            job("yes", &[task(0, "running", None, None), task(1, "running", None, None)]),
            end(),
        ]
    });
    let done = fake.covey(&["run", "--wait", &fake.file("web.toml", WEB)]);
    assert_eq!(done.code, Some(0), "{done:?}");
    let line = "web: 1 of 2 running, 1 just started | web/1 running; it has to run for 3s\n";
    assert_eq!(done.err, line);
}

#[test]
fn a_job_that_is_settled_in_an_older_version_is_not_settled() {
    let mut old = task(0, "running", None, None);
    old["version"] = json!(0);
    let fake = fake(move |n| match n {
        // The placer has not applied the change yet.
        0 => vec![of_version(0, "yes", &[old.clone(), old.clone()]), end()],
        1 => vec![refuse(ErrorCode::NoQuorum, "no placer acts", None)],
        2 => vec![job("not_yet", &[old.clone(), task(1, "running", None, None)]), Step::Lasts, end()],
        _ => vec![job("yes", &[task(0, "running", None, None), task(1, "running", None, None)]), end()],
    });
    let done = fake.covey(&["run", "--wait", &fake.file("web.toml", WEB)]);
    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(done.err.contains("web/0 running in an older version"), "{}", done.err);
}

#[test]
fn a_failing_job_is_reported_with_the_end_of_its_log() {
    let mut bad = task(1, "failed", None, Some("it failed 5 times in a row"));
    bad["exit"] = json!({"code": 3, "signal": null, "cause": "exited"});
    bad["restarts"] = json!(1);
    let fake = fake(move |_| vec![job("never", &[task(0, "running", None, None), bad.clone()]), Step::Wait]);
    let done = fake.covey(&["run", "--wait", &fake.file("web.toml", WEB)]);
    assert_eq!(done.code, Some(1));
    let wanted = "\
covey: web did not settle: 1 of 2 running, 1 failed
  web/1 has failed for good
  web/1: failed: it failed 5 times in a row; the previous run exited with code 3; restarted once
  last lines of the log of web/1:
    2
    3
    4
    5
    no database
  hint: `covey why web` shows how to fix it
";
    assert_eq!(done.err, wanted);
}

#[test]
fn a_program_on_another_port_is_no_success_and_why_gives_the_same_answer() {
    let cause = "the program listens on port 3000 instead of 80";
    let mut deaf = task(0, "running", None, Some(cause));
    deaf["ports"] = json!({"http": 80});
    deaf["symptom"] = json!("other_port");
    let fix = json!({"command": "covey set web x=y", "text": "use that port"});
    let found = json!({"kind": "other_port", "cause": cause, "indexes": [0], "condition": "starting",
                       "version": 1, "stage": "current", "fixes": [fix]});
    let mut watches = 0;
    let mut exists = false;
    let fake = FakeAgent::new(move |_, call| match call {
        Call::Jobs(JobsCall::RunAll(_)) => {
            exists = true;
            vec![item(json!({"jobs": [{"version": 1, "was": null, "changed": true}]})), end()]
        }
        Call::Jobs(JobsCall::Watch(_)) => {
            watches += 1;
            vec![job(if watches < 3 { "yes" } else { "never" }, std::slice::from_ref(&deaf)), end()]
        }
        Call::Jobs(JobsCall::ShowJob(_)) if exists => vec![job("yes", &[]), end()],
        Call::Explain(_) => vec![item(json!({"items": [deaf], "diagnoses": [found]})), end()],
        Call::Tasks(TasksCall::Logs(_)) => log_of(1, "serving\n"),
        _ => vec![refuse(ErrorCode::NotFound, "no such job", None)],
    });
    let answer = format!(
        "web/0 is starting\ncause: {cause}\nlast lines of the log of web/0:\n    serving\n\
         try: use that port\n  covey set web x=y\n"
    );
    let done = fake.covey(&["run", "--wait", "--timeout", "60s", &fake.file("web.toml", WEB)]);
    assert!(done.code == Some(1) && done.err.contains(&answer), "{done:?}");
    assert_eq!(fake.covey(&["why", "job:web"]).out, answer);
}

#[test]
fn a_service_that_never_opens_its_port_is_no_success() {
    let mut deaf = task(0, "running", None, None);
    deaf["ports"] = json!({"http": 80});
    let fake = fake(move |_| vec![job("yes", std::slice::from_ref(&deaf)), end()]);
    let done = fake.covey(&["run", "--wait", "--timeout", "1s", &fake.file("web.toml", WEB)]);
    assert_eq!((done.code, done.out.as_str()), (Some(1), "created web v1\n"), "{done:?}");
    assert!(done.err.contains("not all ports accept connections"), "{done:?}");
}

#[test]
fn a_timeout_reports_the_tasks_that_are_missing() {
    let pending = "no node has 8 GiB of memory free";
    let fake = fake(move |_| {
        let tasks = [task(0, "running", None, None), task(1, "pending", None, Some(pending))];
        vec![job("not_yet", &tasks), Step::Wait]
    });
    let file = fake.file("web.toml", WEB);
    let done = fake.covey(&["run", "--wait", "--timeout", "300ms", &file]);
    assert_eq!(done.code, Some(1));
    let wanted = "covey: web did not settle within 300ms: 1 of 2 running, 1 pending\n  \
                  web/1: pending: no node has 8 GiB of memory free\n";
    assert!(done.err.contains(wanted), "{}", done.err);
    let done = fake.covey(&["run", "--wait", "--timeout", "300ms", "--json", &file]);
    assert_eq!((done.code, &done.json()["error"]["code"]), (Some(1), &json!("unsettled")));
}

#[test]
fn the_watch_continues_after_a_restart_of_the_agent() {
    let fake = fake(|n| match n {
        0 => vec![job("not_yet", &[task(0, "pending", None, None)]), Step::Restart],
        _ => vec![job("yes", &[task(0, "running", None, None), task(1, "running", None, None)]), end()],
    });
    let done = fake.covey(&["run", "--wait", &fake.file("web.toml", WEB)]);
    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(done.err.contains("lost the connection to the agent"));
}

#[test]
fn a_batch_job_is_settled_when_its_completions_are_committed() {
    let batch = |settled: &str, succeeded: u64, tasks: Value| {
        item(
            json!({"name": "etl", "state": "running", "count": 2, "version": 1, "tasks": tasks, "succeeded": succeeded,
                    "settled": {"state": settled, "reason": null}}),
        )
    };
    let fake = fake(move |_| {
        vec![
            batch("not_yet", 0, json!([task(0, "succeeded", None, None), task(1, "running", None, None)])),
            batch("not_yet", 1, json!([task(1, "succeeded", None, None)])),
            Step::Lasts,
            batch("yes", 2, json!([])),
            Step::Wait,
        ]
    });
    let job = "name = \"etl\"\nkind = \"batch\"\ncount = 2\ntask = { image = \"hello:1\" }\n";
    let done = fake.covey(&["run", "--wait", &fake.file("etl.toml", job)]);
    assert_eq!(
        (done.code, done.out.as_str()),
        (Some(0), "created etl v1\netl is settled: 2 tasks succeeded\n")
    );
    assert_eq!(done.err, "etl: 1 of 2 succeeded\n");
}

#[test]
fn ctrl_c_does_not_stop_the_job() {
    let fake = fake(|_| vec![job("not_yet", &[task(0, "pending", None, None)]), Step::Wait]);
    let mut child = fake.spawn(&["run", "--wait", &fake.file("web.toml", WEB)]);
    // The first line of progress is printed after the signal handler was installed.
    let mut err = std::io::BufReader::new(child.stderr.take().unwrap());
    let mut line = String::new();
    std::io::BufRead::read_line(&mut err, &mut line).unwrap();
    assert!(line.starts_with("web: 0 of 2 running"), "{line}");
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).unwrap();
    let mut rest = String::new();
    std::io::Read::read_to_string(&mut err, &mut rest).unwrap();
    let done = Finished::of(child.wait_with_output().unwrap());
    assert_eq!(done.code, Some(1));
    assert!(rest.contains("interrupted: the job web continues") && rest.contains("covey stop web"), "{rest}");
    assert!(!fake.calls().iter().any(|call| matches!(call, Call::Jobs(JobsCall::Stop(_)))));
}

#[test]
fn several_settled_jobs_are_one_document() {
    let fake = FakeAgent::new(|_, call| match call {
        Call::Jobs(JobsCall::RunAll(_)) => {
            let created = json!({"version": 1, "was": null, "changed": true});
            vec![item(json!({"jobs": [created, created]})), end()]
        }
        Call::Jobs(JobsCall::Watch(_)) => vec![job("yes", &[task(0, "running", None, None)]), end()],
        _ => vec![refuse(ErrorCode::NotFound, "no such job", None)],
    });
    let files = [fake.file("web.toml", WEB), fake.file("api.toml", &WEB.replace("\"web\"", "\"api\""))];
    let done = fake.covey(&["run", "--wait", "--json", &files[0], &files[1]]);
    assert_eq!(done.json()["jobs"].as_array().map(Vec::len), Some(2), "{done:?}");
}

#[test]
fn a_run_of_several_jobs_ends_with_the_outside_url() {
    let fake = FakeAgent::new(|_, call| match call {
        Call::Jobs(JobsCall::ShowJob(_)) => vec![refuse(ErrorCode::NotFound, "no such job", None)],
        Call::Jobs(JobsCall::RunAll(_)) => {
            let created = json!({"version": 1, "was": null, "changed": true});
            vec![item(json!({"jobs": [created, created]})), end()]
        }
        Call::Jobs(JobsCall::Watch(watch)) => {
            let name = &watch.job.name;
            let urls = if name == "web" { json!(["http://10.0.0.1:8080"]) } else { json!([]) };
            let details = json!({
                "name": name, "owner": "root", "state": "running", "count": 1, "version": 1,
                "tasks": [task(0, "running", None, None)], "settled": {"state": "yes", "reason": null},
                "urls": urls, "cell_addresses": [format!("{name}:80")],
            });
            vec![item(details), end()]
        }
        _ => vec![item(json!({"items": []})), end()],
    });
    let text = "name = 'web'\ntask.image = 'a'\n# --- next job ---\nname = 'db'\ntask.image = 'a'\n";
    let done = fake.covey(&["run", &fake.file("shop.toml", text), "--wait", "--timeout", "60s"]);
    assert!(done.out.ends_with("db is at db:80 (in cell)\nweb is at http://10.0.0.1:8080\n"), "{done:?}");
}

/// Runs a job with a domain and a published port, in a cell that consists of `node`. The proxy confirms `route`
/// from the second request on.
fn run_with_domain(node: Value, mut route: Value) -> Finished {
    route["url"] = json!("https://app.test");
    let mut pending = vec!["n1"];
    let fake = FakeAgent::new(move |_, call| match call {
        Call::Jobs(JobsCall::ShowJob(_)) => vec![refuse(ErrorCode::NotFound, "no such job", None)],
        Call::Jobs(JobsCall::RunAll(_)) => {
            vec![item(json!({"jobs": [{"version": 1, "was": null, "changed": true}]})), end()]
        }
        Call::Jobs(JobsCall::Watch(_)) => {
            let details = json!({
                "name": "web", "owner": "root", "state": "running", "count": 1, "version": 1,
                "tasks": [task(0, "running", None, None)], "settled": {"state": "yes", "reason": null},
                "urls": ["https://app.test", "http://10.0.0.1:8080"], "document": {"domain": "app.test"},
            });
            vec![item(details), end()]
        }
        Call::Nodes(calls::NodesCall::ListNodes(_)) => vec![item(json!({"items": [node]})), end()],
        Call::Jobs(JobsCall::ListDomains(_)) => vec![item(json!({"items": [route]})), end()],
        Call::Cell(calls::CellCall::ShowPropagation(_)) => {
            let nodes = std::mem::take(&mut pending);
            vec![item(json!({"index": 7, "pending": nodes})), end()]
        }
        _ => vec![item(json!({"items": []})), end()],
    });
    let done = fake.covey(&["run", &fake.file("web.toml", WEB), "--wait", "--timeout", "60s"]);
    let polls =
        fake.calls().iter().filter(|call| matches!(call, Call::Jobs(JobsCall::ListDomains(_)))).count();
    assert_eq!(
        done.out.contains("https://app.test"),
        polls == 2,
        "the URL must wait for the proxy: {done:?}"
    );
    done
}

#[test]
fn without_a_public_node_a_note_replaces_the_url_of_a_domain() {
    for labels in [json!({}), json!({"public": "false"})] {
        let done = run_with_domain(json!({"version": "2.0.0", "labels": labels}), json!({}));
        assert!(done.out.ends_with("running\nweb is at http://10.0.0.1:8080\n"), "{done:?}");
        assert!(done.err.contains("the cell has no public node"), "{done:?}");
    }
}

#[test]
fn the_url_of_a_domain_is_printed_once_the_proxy_serves_it() {
    for node in [json!({"version": "2.0.0", "labels": {"public": "true"}}), json!({"version": null})] {
        let done = run_with_domain(node, json!({"certificate": "valid", "expires": "2030-01-01T00:00:00Z"}));
        assert!(done.out.contains("web is at https://app.test\n"), "{done:?}");
        assert!(!done.err.contains("no public node"), "{done:?}");
    }
}

#[test]
fn a_failed_certificate_order_replaces_the_url_of_a_domain() {
    let route = json!({"certificate": "failing", "failure": "no DNS record", "hint": "add one"});
    let done = run_with_domain(json!({"version": null}), route);
    assert!(done.out.ends_with("running\nweb is at http://10.0.0.1:8080\n"), "{done:?}");
    assert!(done.err.contains("https://app.test is not ready: no DNS record"), "{done:?}");
}

#[test]
fn a_release_is_not_reported_as_done_while_a_port_is_closed() {
    let mut deaf = task(0, "running", None, None);
    deaf["ports"] = json!({"http": 80});
    let mut exists = false;
    let fake = FakeAgent::new(move |_, call| match call {
        Call::Jobs(JobsCall::RunAll(_)) => {
            exists = true;
            let jobs = json!([{"version": 1, "was": null, "changed": true}]);
            vec![item(json!({"jobs": jobs, "release": {"stack": "shop", "number": 1}})), end()]
        }
        Call::Stacks(_) => {
            let release = json!({"release": 1, "state": "done", "changed": ["web"]});
            vec![item(json!({"name": "shop", "release": release, "jobs": [{"name": "web"}]})), end()]
        }
        Call::Jobs(JobsCall::Watch(_) | JobsCall::ShowJob(_)) if exists => {
            vec![job("yes", std::slice::from_ref(&deaf)), end()]
        }
        _ => vec![refuse(ErrorCode::NotFound, "no such job", None)],
    });
    let done = fake.covey(&["run", "--wait", "--timeout", "2s", &fake.file("web.toml", WEB)]);
    assert_eq!((done.code, done.out.as_str()), (Some(1), "created web v1\nrelease 1 of shop\n"), "{done:?}");
    assert!(done.err.contains("not all ports accept connections"), "{done:?}");
}
