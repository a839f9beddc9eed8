//! Every identity sends every verb of `wire::access` to a real agent. Needs root.

use std::{collections::BTreeSet, env, fs};

use gossip::{
    client::{self, ClientError},
    tls::ClientCredentials,
};
use placement::{
    error::ErrorCode,
    ids::{Principal, RequestId},
};
use serde_json::Value;
use wire::{
    Call, PROTOCOL, Request,
    access::{self, Action, Audited, Need, Verb},
};

use crate::access::{User, cell, done};

/// A request for each verb. `JOB` and `DOCUMENT` are ann's. Most name what does not exist, so they change nothing.
const CALLS: &str = r#"
{"read": "nodes"}
{"read": "jobs"}
{"read": "cell"}
{"read": "principals"}
{"read": "quotas"}
{"read": "tokens"}
{"read": {"job": {JOB}}}
{"read": {"history": {JOB}}}
{"read": {"tasks": {JOB}}}
{"read": {"task": {JOB, "index": 0}}}
{"read": {"why": {JOB}}}
{"read": "fit"}
{"read": "problems"}
{"read": "summary"}
{"read": {"find_jobs": {}}}
{"read": {"job_overview": {JOB}}}
{"read": {"node_overview": {"node": "n1"}}}
{"read": {"what_if": {"crash": {"nodes": ["n1"]}}}}
{"read": {"what_if": {"more": {JOB}}}}
{"read": {"what_if": {"job": {JOB, "verb": "trigger"}}}}
{"read": {"what_if": {"run": {"owner": "ann", "documents": [DOCUMENT]}}}}
{"read": {"what_if": {"more_of": {"document": {"name": "a", "task": {"image": "file:///none"}}}}}}
{"read": {"diff": {"owner": "ann", "documents": [DOCUMENT]}}}
{"read": {"diff": {"documents": [{"name": "a", "task": {"image": "file:///none"}}]}}}
{"change": {"run": {"create": true, "document": {"name": "a", "task": {"image": "file:///none"}}}}}
{"change": {"run": {"owner": "ann", "create": true, "document": DOCUMENT}}}
{"change": {"run_all": {"owner": "ann", "jobs": [{"document": DOCUMENT}]}}}
{"change": {"update": {JOB, "verb": "pause"}}}
{"change": {"update": {JOB, "verb": "resume"}}}
{"change": {"update": {JOB, "verb": "promote"}}}
{"change": {"update": {JOB, "verb": "abort"}}}
{"change": {"update": {JOB, "verb": {"rollback": {}}}}}
{"change": {"stop": {JOB}}}
{"change": {"trigger": {JOB}}}
{"change": {"delete": {JOB}}}
{"change": {"restart": {JOB}}}
{"change": {"scale": {JOB, "count": 1}}}
"secret_ls"
{"read": "alerts"}
{"metrics": {JOB, "index": 0}}
{"change": {"set_alerts": {"owner": "ann", "document": {"alert": [{"name": "a", "job": "none", "problem": "failed"}]}}}}
{"change": {"set_alerts": {"owner": "ann", "document": {"receiver": [{"name": "a", "webhook": "s3cret"}]}}}}
{"change": {"remove_rule": {"rule": {"owner": "ann", "name": "none"}}}}
{"change": {"remove_receiver": {"name": "none"}}}
{"change": {"metrics_token": {"hash": "0", "ttl_ms": 1}}}
{"change": {"set_secret": {"secret": {"owner": "ann", "name": "pw"}, "value": "s3cretAA"}}}
{"change": {"remove_secret": {"secret": {"owner": "ann", "name": "pw"}}}}
{"change": {"cell_set": {}}}
{"change": {"freeze": {}}}
{"change": "thaw"}
{"change": {"rotate": {"start": {"grace_ms": 0}}}}
{"change": {"rotate": "finish"}}
{"rotation": {}}
{"change": {"token": {"hash": "0", "role": "node", "uses": 1, "ttl_ms": 1}}}
{"change": {"grant": {"principal": "none"}}}
{"change": {"set_quota": {"owner": "none", "band": "batch", "limits": {}, "force": false}}}
{"change": {"remove_quota": {"owner": "none", "band": "batch"}}}
{"change": {"set_bounds": {"owner": "ann", "bounds": {"jobs": 7}}}}
{"change": {"remove_user": {"principal": "none"}}}
{"change": {"remove_token": {"id": "none"}}}
{"change": {"label": {"node": "none", "labels": {}}}}
{"change": {"worker": {"node": "none", "change": "promote"}}}
{"change": {"worker": {"node": "none", "change": "demote"}}}
{"change": {"worker": {"node": "none", "change": {"capacity": {}}}}}
{"change": {"node_remove": {"node": "none", "force": true}}}
{"change": {"drain": {"node": "none", "on": true}}}
{"change": {"drain": {"node": "none", "on": false}}}
{"attach": {"exec": {JOB, "index": 0, "command": ["ls"], "env": {"A": "s3cret"}}}}
{"attach": {"forward": {JOB, "index": 0, "port": "http"}}}
{"attach": {"copy_out": {JOB, "index": 0, "path": "/a"}}}
{"attach": {"copy_in": {JOB, "index": 0, "path": "/a"}}}
{"usage": {"by": "band"}}
{"usage_since": {"by": "band", "since_ms": 0}}
{"series": {JOB}}
{"sql": {"sql": "select count(*) from events"}}
{"export": {"sql": "select 1"}}
"sql_catalog"
"top"
"doctor"
{"new_http_key": {"for_page": true, "read_only": false, "ttl_ms": 1}}
"end_http_keys"
"snapshot"
{"advise": {"risk": 0.1, "enough_ms": 1}}
{"events": {"follow": false}}
{"audit": {"filter": {"limit": 1}, "follow": false}}
{"endpoints": {"follow": false}}
{"watch": {JOB}}
{"logs": {JOB, "index": 0, "follow": false, "previous": false}}
"image_ls"
{"image_ports": {"reference": "hello:1"}}
{"image_load": {"path": "/none"}}
{"image_upload": {"name": "none:1", "bytes": 0}}
{"image_rm": {"reference": "none:1"}}
{"image_pull": {"reference": "NONE"}}
{"image_prune": {"unused_ms": 999999999}}
{"image_login": {"registry": "127.0.0.1:1", "user": "a", "password": "s3cret"}}
{"image_logout": {"registry": "127.0.0.1:1"}}
"volume_ls"
{"volume_rm": {JOB, "index": 0}}
{"change": {"volume": {JOB, "index": 0, "change": "start_empty"}}}
{"change": {"volume": {JOB, "index": 0, "change": {"rename": {"job": "none", "index": 0}}}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": "backup"}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": "list"}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": {"restore": {"on": "none", "replace": false}}}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": {"move": {"to": "none"}}}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": {"move_off": {"from": "none"}}}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": {"files": {"list": {"volume": "none", "path": ""}}}}}}
{"backup": {"volumes": {JOB, "index": 0, "verb": {"files": {"delete": {"volume": "none", "paths": ["a"]}}}}}}
{"backup": "store"}
{"backup": "store_snapshot"}
{"backup": "list_snapshots"}
{"backup": {"fetch_snapshot": {}}}
{"backup": {"save_snapshot": {"recipient": "none"}}}
{"change": {"backup": {"set_store": {"url": "none", "password": "s3cret-pw", "region": "", "key_id": "", "secret_key": "s3cret"}}}}
{"change": {"backup": "remove_store"}}
{"change": {"backup": {"schedule_snapshots": null}}}
{"change": {"backup": {"restore": {}}}}
{"stop_here": {JOB}}
{"node_prune": {"node": "none"}}
"upgrade_status"
{"upgrade_upload": {"digest": "none", "bytes": 0}}
{"change": {"upgrade": {"start": {"release": {"version": "1", "level": 0, "binaries": []}}}}}
{"change": {"upgrade": "finish"}}
{"recover": {"dry_run": true}}
{"trust": {"address": "none:1", "fingerprint": ""}}
{"change": {"resolve": {"verb": "drop", "names": ["none"]}}}
"node_shutdown"
{"leave": {}}
"#;

/// Name, role, and what is done after the login. Root uses the node's socket.
const USERS: [(&str, &str, &[&str]); 8] = [
    ("ann", "user", &["grant"]),
    ("eve", "user", &["grant"]),
    ("other-team", "user", &["grant", "other-team", "jobs:an"]),
    ("team", "user", &["grant", "team", "jobs:ann"]),
    ("reader", "user", &["grant", "reader", "read.jobs"]),
    ("operator", "user", &["grant", "operator", "admin.jobs"]),
    ("admin", "admin", &["grant"]),
    ("removed", "admin", &["user", "rm", "removed"]),
];

fn allowed(need: Need) -> &'static [&'static str] {
    match need {
        Need::Login => &["ann", "eve", "other-team", "team", "reader", "operator", "admin", "root"],
        Need::Read => &["ann", "team", "reader", "operator", "admin", "root"],
        Need::Change => &["ann", "team", "operator", "admin", "root"],
        Need::Admin => &["admin", "root"],
        Need::Local => &["root"],
    }
}

fn calls() -> Vec<(Verb, Call)> {
    let document = r#"{"name": "idle", "count": 0, "task": {"image": "hello:1", "env": {"A": "s3cret"}}}"#;
    let calls =
        CALLS.replace("JOB", r#""job": {"owner": "ann", "name": "none"}"#).replace("DOCUMENT", document);
    let calls = calls.trim().lines().map(|line| serde_json::from_str(line).expect(line));
    calls.map(|call| (Action::of(&call, "ann").verb, call)).collect()
}

fn credentials(user: &User) -> ClientCredentials {
    let context: Value =
        serde_json::from_slice(&fs::read(user.0.join("covey/contexts/covey.json")).unwrap()).unwrap();
    let [key, certificate, authority] =
        ["key", "certificate", "authority"].map(|key| context[key].as_str().unwrap());
    ClientCredentials::new(key, certificate, authority).unwrap()
}

#[testing::needs(root, tools)]
#[tokio::test]
async fn each_identity_may_use_exactly_its_verbs_and_the_audit_log_has_it() {
    let temp = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cell(temp.path(), &["n1"]);
    let root = |args: &[&str]| done(nodes[0].command(args));
    let users = USERS.map(|(name, role, then)| {
        let user = User::login(
            temp.path().join(name),
            &addresses[0],
            &root(&["token", "--role", role, "--name", name]),
        );
        root(then);
        (name, Some(credentials(&user)))
    });
    for (name, credentials) in users.into_iter().chain([("root", None)]) {
        let mut expected = BTreeSet::new();
        for (number, (verb, call)) in calls().into_iter().enumerate() {
            // What a client claims to be does not count.
            let principal = Some(Principal("root".into()));
            let id = RequestId(number.to_string());
            let request = Request { protocol: PROTOCOL.into(), principal, id, call };
            let mut answer = match &credentials {
                Some(me) => client::send_to(addresses[0].parse().unwrap(), me, &request, None).await.unwrap(),
                None => client::send(&temp.path().join("n1.sock"), &request).await.unwrap(),
            };
            let is_denied = loop {
                match answer.next().await {
                    Ok(Some(_)) => {}
                    Ok(None) => break false,
                    Err(ClientError::Refused(refusal)) => break refusal.code == ErrorCode::Denied,
                    Err(error) => panic!("{name}, {verb:?}: {error}"),
                }
            };
            assert_eq!(is_denied, !allowed(verb.need()).contains(&name), "{name}, {verb:?}");
            if is_denied || verb.audited() != Audited::IfDenied {
                expected.insert((verb.name(), is_denied));
            }
        }
        let audit = nodes[0].json(&["audit", "--user", name, "--json"]);
        let entries = audit["items"].as_array().unwrap().iter().filter(|entry| entry["verb"] != "login");
        let found = entries.map(|entry| (entry["verb"].as_str().unwrap(), entry["outcome"] == "denied"));
        let count = found.clone().count();
        let mut found: BTreeSet<_> = found.collect();
        // The log has 100 different denials of a user in an hour, and one entry for all others.
        if found.remove(&("other", true)) {
            assert!(count >= 100 && found.is_subset(&expected), "{name}: {count} entries, {found:?}");
        } else {
            assert_eq!(found, expected, "{name}");
        }
        assert!(!audit.to_string().contains("s3cret"), "{audit}");
    }
}

#[testing::needs(root, tools)]
#[tokio::test]
async fn a_task_of_root_may_use_exactly_the_verbs_for_tasks() {
    let not_for_tasks = ["ui --on-node", "ui --end", "image pull", "image upload", "alert set", "alert rm"];
    let node = crate::support::node::Node::start("cpu=1,memory=1GiB");
    for (name, identity, needs) in [
        ("plain", "true", &[Need::Login][..]),
        ("operator", "['admin.jobs']", &[Need::Login, Need::Read, Need::Change]),
    ] {
        let task =
            "[task]\nimage = 'hello:1'\ncommand = ['/hello', '--listen', '127.0.0.1:0']\nsettle = '0s'";
        node.run_job(&format!("name = '{name}'\nidentity = {identity}\n{task}"));
        let pid = &node.task(&format!("{name}/0"))["pid"];
        let [socket, credential] = ["socket", "credential"]
            .map(|file| std::path::PathBuf::from(format!("/proc/{pid}/root/.covey/identity/{file}")));
        for (number, (verb, call)) in calls().into_iter().enumerate() {
            let principal = Some(Principal("root".into()));
            let id = RequestId(number.to_string());
            let request = Request { protocol: PROTOCOL.into(), principal, id, call };
            let mut answer = client::send_as_task(&socket, &credential, &request).await.unwrap();
            let is_denied = loop {
                match answer.next().await {
                    Ok(Some(_)) => {}
                    Ok(None) => break false,
                    Err(ClientError::Refused(refusal)) => break refusal.code == ErrorCode::Denied,
                    Err(error) => panic!("{name}, {verb:?}: {error}"),
                }
            };
            let may = needs.contains(&verb.need()) && !not_for_tasks.contains(&verb.name());
            assert_eq!(is_denied, !may, "{name}, {verb:?}");
        }
    }
    node.covey(&["stop", "ann/idle"]);
}

#[testing::needs(root, tools)]
#[test]
fn every_verb_has_a_request() {
    let tried: Vec<Verb> = calls().into_iter().map(|(verb, _)| verb).collect();
    assert_eq!(Verb::ALL.iter().find(|verb| !tried.contains(verb)), None, "add it to CALLS");
}

/// `UPDATE=1` rewrites the table.
#[testing::needs(root, tools)]
#[test]
fn the_documentation_has_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/security.md");
    let text = fs::read_to_string(path).unwrap();
    let head = "| who | may use |\n|---|---|\n";
    let (before, rest) = text.split_once(head).unwrap();
    let (written, after) = rest.split_once("\n\n").unwrap();
    let rows = access::table().map(|(who, verbs)| format!("| {who} | `{}` |", verbs.join("`, `"))).join("\n");
    match env::var_os("UPDATE") {
        Some(_) => fs::write(path, format!("{before}{head}{rows}\n\n{after}")).unwrap(),
        None => assert_eq!(written, rows),
    }
}
