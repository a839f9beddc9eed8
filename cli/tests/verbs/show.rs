//! Verbs that print a document, invalid arguments, and `--help`.

use api::{
    Call, JobName,
    calls::{self, ExplainCall, TasksCall},
    observe::usage::UsageBy,
};
use model::error::ErrorCode;
use serde_json::json;

use super::fake_agent::{FakeAgent, Finished, Step, end, item, refuse};

#[test]
fn each_verb_sends_its_request_and_prints_the_document_unchanged() {
    let answer = json!({"as_of": "2026-05-04T12:00:00Z", "stale": false, "missing": [], "items": [], "new": {"x": [1]}});
    let fake = FakeAgent::new({
        let answer = answer.clone();
        move |_, _| vec![item(answer.clone()), end()]
    });
    let job = || JobName { owner: None, name: "web".into() };
    let verbs: [(&[&str], Call); 14] = [
        (&["jobs"], Call::from(calls::ListJobs {})),
        (&["job", "web"], Call::from(calls::ShowJob { job: job() })),
        (&["tasks"], Call::from(calls::ListTasks { job: None })),
        (&["tasks", "web"], Call::from(calls::ListTasks { job: Some(job()) })),
        (&["task", "web/2"], Call::from(calls::ShowTask { job: job(), index: 2 })),
        (&["why"], Call::from(calls::ListProblems {})),
        (&["why", "job:web"], Call::from(calls::ExplainJob { job: job() })),
        (&["why", "web/2"], Call::from(calls::ExplainTask { job: job(), index: 2 })),
        (&["nodes"], Call::from(calls::ListNodes {})),
        (&["image", "ls"], Call::from(calls::ListImages {})),
        (&["top", "-n", "1"], Call::from(calls::ShowTop {})),
        (
            &["advise", "web", "--risk", "2%"],
            Call::from(calls::Advise { job: Some(job()), risk: 0.02, enough_ms: 3_600_000 }),
        ),
        (&["usage"], Call::from(calls::ShowUsage { by: UsageBy::Band })),
        (&["usage", "--by", "job"], Call::from(calls::ShowUsage { by: UsageBy::Job })),
    ];
    for (n, (args, call)) in verbs.into_iter().enumerate() {
        let mut args = args.to_vec();
        args.push("--json");
        let done = fake.covey(&args);
        assert_eq!(
            (done.code, done.out, done.err.as_str()),
            (Some(0), format!("{answer}\n"), ""),
            "{args:?}"
        );
        let mut sent = fake.calls().into_iter().filter(|call| call.metadata().name != "ListOperations");
        assert_eq!(sent.nth(n), Some(call));
    }
}

#[test]
fn a_job_shows_its_domains() {
    for domain in [json!("a.org"), json!(["a.org", "b.org/api"])] {
        let expected =
            if domain.is_array() { "\ndomain: a.org\ndomain: b.org/api\n" } else { "\ndomain: a.org\n" };
        let details = json!({"name": "web", "document": {"domain": domain}});
        let done = FakeAgent::new(move |_, _| vec![item(details.clone()), end()]).covey(&["job", "web"]);
        assert!(done.out.contains(expected), "{done:?}");
    }
}

#[test]
fn a_job_shows_the_settings_of_its_routes() {
    let details = json!({"name": "web", "document": {"domain": {"name": "a.org", "redirect": "b.org"}}});
    let done = FakeAgent::new(move |_, _| vec![item(details.clone()), end()]).covey(&["job", "web"]);
    assert!(done.out.contains("\ndomain: a.org (redirects to https://b.org)\n"), "{done:?}");
}

#[test]
fn values_of_variables_are_hidden_unless_asked_for() {
    let document = json!({"name": "web", "task": {"image": "a:1", "env": {"PASSWORD": "secret"}}});
    let version = json!({"version": 1, "document": document.clone()});
    let details =
        json!({"name": "web", "document": document, "versions": [version.clone()], "items": [version]});
    let fake = FakeAgent::new(move |_, _| vec![item(details.clone()), end()]);
    for args in [&["job", "web", "--json"][..], &["job", "web"], &["history", "web", "--json"]] {
        let done = fake.covey(args);
        assert!(done.code == Some(0) && !done.out.contains("secret"), "{done:?}");
    }
    let shown = fake.covey(&["job", "web", "--json", "--show-env"]).out;
    assert_eq!(shown.matches("secret").count(), 3, "{shown}");
}

#[test]
fn why_says_that_a_job_without_tasks_was_stopped() {
    for (state, count, text) in [
        ("stopped", 2, "web has no tasks: it was stopped"),
        ("running", 0, "web has no tasks: its count is 0"),
    ] {
        let fake = FakeAgent::new(move |_, call| match call {
            Call::Explain(ExplainCall::ExplainJob(_)) => vec![item(json!({"items": []})), end()],
            _ => vec![item(json!({"name": "web", "owner": "root", "state": state, "count": count})), end()],
        });
        let done = fake.covey(&["why", "web"]);
        assert!(done.out.contains(text), "{done:?}");
    }
}

#[test]
fn why_says_what_keeps_others_from_a_jobs_name() {
    let task = json!({"job": "web", "owner": "root", "index": 0, "state": "running"});
    let problem = json!({"text": "no port of web has a number", "nodes": [], "hint": "give it one"});
    // It also serves as the job's document.
    let update = json!({"state": "back", "text": "version 2 was rolled back"});
    let answer = json!({"items": [task], "names": [problem], "update": update});
    let fake = FakeAgent::new(move |_, _| vec![item(answer.clone()), end()]);
    let said = fake.covey(&["why", "web"]).out;
    let wanted = "all tasks run, but:\nno port of web has a number\n    give it one\nnote: version 2 was rolled back\n";
    assert_eq!(said, wanted);
}

#[test]
fn why_says_obstacles_and_fixes_once_and_shows_remarks() {
    let victim = |index: u32| {
        json!({"job": "web", "owner": "root", "index": index, "state": "pending",
            "reason": format!("preempted by big/{index}; no memory"), "obstacles": [{"text": "no memory", "nodes": []}],
            "fixes": [{"command": "", "text": "add a node", "cost": 1}]})
    };
    let empty = json!({"job": "web", "owner": "root", "index": 2, "state": "running", "reason": "no data"});
    let answer = json!({"items": [victim(0), victim(1), empty]});
    let fake = FakeAgent::new(move |_, _| vec![item(answer.clone()), end()]);
    let wanted = "web/0 is pending: preempted by big/0\nweb/1 is pending: preempted by big/1\n  no memory\n\
                  possible fixes, cheapest first:\n  add a node\nweb/2 is running: no data\n";
    assert_eq!(fake.covey(&["why", "web"]).out, wanted);
}

#[test]
fn port_forward_says_nothing_if_the_user_may_not() {
    let task =
        json!({"job": "web", "owner": "ann", "index": 0, "state": "running", "ports": {"http": 20000}});
    let fake = FakeAgent::new(move |_, call| match call {
        _ if call.metadata().route == calls::route::Kind::Attach => {
            vec![refuse(ErrorCode::Denied, "`bob` may not change it", None)]
        }
        _ => vec![item(task.clone()), end()],
    });
    let done = fake.covey(&["port-forward", "ann/web/0", "0:http"]);
    assert_eq!((done.code, done.out.as_str()), (Some(1), ""));
    assert!(done.err.contains("`bob` may not change it"), "{done:?}");
    assert!(matches!(
        fake.calls().last(),
        Some(Call::Tasks(TasksCall::PortForward(calls::PortForward { check: true, .. })))
    ));
}

#[test]
fn a_missing_agent_is_reported_with_a_hint() {
    let fake = FakeAgent::new(|_, _| vec![]);
    let covey = |args: &[&str]| {
        let mut args = args.to_vec();
        args.extend(["--socket", "/nonexistent/agent.sock"]);
        fake.covey(&args)
    };
    let done = covey(&["jobs"]);
    let wanted = "covey: cannot list jobs: no agent is running on this machine (nothing listens on /nonexistent/agent.sock)\n  \
                  hint: log in to a cell with `covey login`, or set one up with `covey init`, `covey join` or `covey dev`";
    assert!(done.code == Some(1) && done.err.starts_with(wanted), "{done:?}");
    assert_eq!(covey(&["logs", "-f", "web/0", "--json"]).json()["error"]["code"], "no_agent");
}

#[test]
fn unexpected_documents_do_not_crash_the_client() {
    let fake = FakeAgent::new(|_, _| vec![Step::Say(api::Reply::Item(json!(17))), end()]);
    for verb in [
        &["jobs"][..],
        &["tasks"],
        &["nodes"],
        &["image", "ls"],
        &["events"],
        &["job", "a"],
        &["why", "a"],
        &["task", "a/0"],
        &["usage"],
        &["advise"],
        &["advise", "--apply"],
        &["top", "-n", "1"],
    ] {
        assert_eq!(fake.covey(verb).code, Some(0), "{verb:?}");
    }
}

#[test]
fn invalid_arguments_exit_with_2_and_the_valid_form() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    let cases: [(&[&str], &str); 15] = [
        (&["task", "metrics", "web"], "JOB/INDEX, for example web/0"),
        (&["job", "history", "web/0"], "a job has the form NAME or OWNER/NAME"),
        (&["logs", "Web/0"], "is not a valid name"),
        (&["scale", "web", "many"], "must be a whole number, 0 or more"),
        (&["scale", "web", "-1"], "must be a whole number, 0 or more"),
        (&["run", "f", "--set", "x"], "KEY=VALUE"),
        (&["run", "f", "--timeout", "3s"], "--wait"),
        (&["run", "f", "--wait", "--timeout", "soon"], "500ms, 30s, 2m"),
        (&["events", "--since", "tomorrow"], "an age such as"),
        (&["usage", "--by", "color"], "must be band, owner, job, node or task"),
        (&["advise", "--risk", "some"], "low, normal, high"),
        (&["top", "-n", "0"], "must be a number of updates, 1 or more"),
        (&["top", "-n", "-1"], "must be a number of updates, 1 or more"),
        (&["logs", "--tail", "-1", "web/0"], "must be a whole number, 0 or more"),
        (&["dance", "n1"], "unrecognized subcommand"),
    ];
    for (args, wanted) in cases {
        let done = fake.covey(args);
        assert!(
            done.code == Some(2) && done.err.contains(wanted) && done.out.is_empty(),
            "{args:?}: {done:?}"
        );
    }
    let done = fake.covey(&["task", "metrics", "web", "--json"]);
    assert_eq!((done.code, &done.json()["error"]["code"]), (Some(2), &json!("invalid")));
}

#[test]
fn help_has_an_overview_and_examples() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    // Tests of `args::overview` and `args::help` go through all verbs.
    let help = fake.covey(&["image", "ls", "--help"]).out;
    assert!(
        help.starts_with("List images and the nodes that have them\n\nExample: covey image ls\n\nUsage: "),
        "{help}"
    );
    let bare = Finished::of(fake.command(&[]).output().unwrap());
    assert!(bare.code == Some(2) && bare.err.contains("Everyday commands"), "{bare:?}");
}

#[test]
fn a_mistyped_verb_never_leads_to_one_that_stops_or_deletes() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    let said = |args: &[&str]| fake.covey(args).err;
    assert!(said(&["job5"]).contains("'ps'"), "{}", said(&["job5"]));
    assert!(said(&["user", "create", "ann"]).contains("try 'covey user add NAME'"));
    assert!(said(&["backup"]).contains("try 'covey volume backup JOB/INDEX', or for jobs"));
    assert!(said(&["cordon", "h1"]).contains("try 'covey node drain NODE'"));
    assert!(said(&["node", "h1"]).contains("'covey node show h1'"));
    assert!(said(&["usage", "web"]).contains("try 'covey report usage --by job'"));
    assert!(said(&["nodes", "h1"]).contains("try 'covey node show h1'"));
    for args in
        [&["stp"][..], &["stops", "web"], &["image", "rn"], &["restar"], &["drian"], &["leav"], &["rmm"]]
    {
        let said = said(args);
        assert!(said.contains("unrecognized subcommand"), "{said}");
        for verb in ["stop", "restart", "rm", "drain", "leave", "prune"] {
            assert!(!said.contains(&format!("'{verb}'")), "{said}");
        }
    }
}
