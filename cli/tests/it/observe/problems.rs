//! `covey why` without an argument, in a real cell. Needs root.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::access::{User, cell, done, until};

fn of_kind(problems: &Value, kind: &str) -> Value {
    problems["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|problem| problem["kind"] == kind)
        .cloned()
        .unwrap_or_default()
}

#[testing::needs(root, tools)]
#[test]
fn problems_hide_output_from_other_users_and_need_no_placer() {
    const LINE: &str = "hello: exiting with 1, because of --broken exit";
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, addresses) = cell(temp.path(), &["n1", "n2"]);
    let n2 = nodes.remove(1);
    let n1 = nodes.remove(0);
    let token = done(n1.command(&["token", "--role", "user", "--name", "eve"]));
    let eve = User::login(temp.path().join("eve"), &addresses[1], &token);
    let file = temp.path().join("mailer.toml");
    let job = "name='mailer'\nkind='batch'\nretries=0\nrequire=['node=n2']\n\
               [task]\nimage='hello:1'\ncommand=['/hello','--broken','exit']";
    fs::write(&file, job).unwrap();
    done(n1.command(&["run", file.to_str().unwrap()]));
    // The placer n1 gets the line from n2.
    until("the last line is shown", || of_kind(&n2.json(&["why", "--json"]), "failed")["last_line"] == LINE);
    let text = done(n1.command(&["why"]));
    assert!(text.contains(LINE) && text.contains("  covey logs root/mailer/0  # "), "{text}");
    let text = done(eve.command(&["why"]));
    assert!(text.contains("broken: root/mailer") && !text.contains(LINE), "{text}");

    // n2 is not a voter. It learns of the job from its copy of the ledger, which is updated after the task
    // arrives.
    until("n2 has the whole ledger", || {
        let report = n1.command(&["doctor", "--json"]).output().unwrap().stdout;
        let report: Value = serde_json::from_slice(&report).unwrap();
        report["nodes"].as_array().unwrap().iter().all(|node| node["behind"] == 0)
    });
    n1.end(Signal::SIGKILL);
    let problems = n2.json(&["why", "--json"]);
    assert!(problems["stale"] == true && problems["items"][0]["kind"] == "no_majority", "{problems}");
    assert_eq!(of_kind(&problems, "failed")["job"], "mailer");
}
