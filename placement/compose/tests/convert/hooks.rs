//! Hooks, terminals and open input.

use compose::Facts;
use serde_json::json;

use super::{job, notes, one, stack, with};

#[test]
fn hooks_become_processes_and_the_console_keys_are_kept() {
    let file = one("tty: true, stdin_open: true, \
         post_start: [{command: 'warm up', working_dir: /srv, environment: [A=1]}], pre_stop: [{command: [drain], user: root}]");
    let converted = stack(&[("c.yaml", &file)]);
    let task = &job(&converted, "shop-a")["task"];
    let processes = json!([
        {"name": "post-start-1", "kind": "post_start", "command": ["warm", "up"], "workdir": "/srv", "env": {"A": "1"}},
        {"name": "pre-stop-1", "kind": "pre_stop", "command": ["drain"], "user": "root"},
    ]);
    assert_eq!(task["process"], processes);
    assert_eq!(task["tty"], json!(true));
    assert_eq!(task["stdin_open"], json!(true));
    assert_eq!(notes(&converted), "");
}

#[test]
fn a_privileged_hook_is_refused() {
    let file = one("pre_stop: [{command: a, privileged: true}]");
    let error = with(&[("c.yaml", &file)], &Facts::default(), |_| {}).unwrap_err().report;
    assert!(error.contains("c.yaml:3: covey cannot run a hook"), "{error}");
}
