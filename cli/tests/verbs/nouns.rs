//! `node show`, `version`, and completion.

use api::{Call, calls::JobsCall};
use serde_json::{Value, json};

use super::fake_agent::{FakeAgent, end, item};

/// An agent that responds to every request with a list of `items`.
fn listing(items: Value) -> FakeAgent {
    FakeAgent::new(move |_, _| vec![item(json!({"stale": false, "missing": [], "items": items})), end()])
}

#[test]
fn show_picks_one_item_and_suggests_only_close_names() {
    let wanted = json!({"name": "alpha", "new": 1});
    let fake = listing(json!([{"name": "beta"}, wanted]));
    assert_eq!(fake.covey(&["node", "show", "alpha", "--json"]).json(), wanted);
    let shown = fake.covey(&["node", "show", "alpha"]);
    assert!(shown.out.contains("alpha") && !shown.out.contains("beta"), "{shown:?}");
    let close = fake.covey(&["node", "show", "alpah"]);
    assert!(close.code == Some(1) && close.err.contains("did you mean"), "{close:?}");
    let far = fake.covey(&["node", "show", "other"]);
    assert!(far.code == Some(1) && !far.err.contains("did you mean"), "{far:?}");
}

#[test]
fn adding_a_user_prints_a_login_command_with_a_live_node() {
    let fake = listing(json!([
        {"name": "n1", "addr": "10.0.0.1:7411", "state": "gone"},
        {"name": "n2", "addr": "10.0.0.2:7411", "state": "alive"},
    ]));
    let done = fake.covey(&["user", "add", "ann"]);
    assert!(done.out.starts_with("covey login --node 10.0.0.2:7411 --token "), "{done:?}");
}

#[test]
fn cp_does_not_pick_one_of_several_tasks() {
    let fake = listing(json!([{"job": "web", "index": 0}, {"job": "web", "index": 1}]));
    let done = fake.covey(&["task", "cp", "file", "web:/srv"]);
    assert!(done.code == Some(2) && done.err.contains("web has several tasks"), "{done:?}");
}

#[test]
fn completion_offers_the_names_that_are_safe_in_a_shell() {
    let fake = listing(json!([
        {"owner": "root", "name": "shop-web", "job": "shop-web", "index": 2, "labels": {"stack": "shop"}},
        {"owner": "root", "name": "shop;reboot"},
    ]));
    let complete = |verb: &str, prefix: &str| {
        // Completion gives up after a second, which a busy machine can exceed.
        (0..60).map(|_| fake.covey(&["__complete", "covey", verb, prefix]).out).find(|out| !out.is_empty())
    };
    assert_eq!(complete("logs", "sh").as_deref(), Some("shop\nshop-web\n"));
    assert_eq!(complete("logs", "shop-web/").as_deref(), Some("shop-web/2\n"));
    assert_eq!(complete("drain", "").as_deref(), Some("shop-web\n"));
}

#[test]
fn version_and_completion_need_no_agent() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    assert_eq!(fake.covey(&["version"]).out, fake.covey(&["--version"]).out);
    assert_eq!(fake.covey(&["__complete", "covey", "ini"]).out, "init\n");
    let done = fake.covey(&["__complete", "covey", "--socket", "/nonexistent", "logs", ""]);
    assert!(done.code == Some(0) && done.out.is_empty() && done.err.is_empty(), "{done:?}");
}

#[test]
fn a_stack_is_printed_as_one_file_that_can_be_read_again() {
    let job = |name: &str| {
        let document = json!({"name": name, "task": {"image": "a"}});
        json!({"name": name, "owner": "root", "labels": {"stack": "shop"}, "document": document})
    };
    let fake = FakeAgent::new(move |_, call| match call {
        Call::Jobs(JobsCall::ShowJob(show)) => vec![item(job(&show.job.name)), end()],
        _ => vec![item(json!({"items": [job("db"), job("web")]})), end()],
    });
    let printed = |args: &[&str]| -> Vec<String> {
        let file = fake.file("shown.toml", &fake.covey(args).out);
        let jobs = cli::jobfile::read(std::path::Path::new(&file), &[]).unwrap();
        jobs.into_iter().map(|file| file.job.name).collect()
    };
    assert_eq!(printed(&["show", "root/shop", "--toml"]), ["db", "web"]);
    assert_eq!(printed(&["job", "root/web", "--toml"]), ["web"]);
}
