//! Every identity sends every verb of `api::calls` to a real agent. Needs root.

use std::{collections::BTreeSet, env, fs};

use api::{
    Call, PROTOCOL, Request,
    access::{Audited, Need, Verb},
    calls,
};
use gossip::{
    client::{self, ClientError},
    tls::ClientCredentials,
};
use model::{
    error::ErrorCode,
    ids::{Principal, RequestId},
};
use serde_json::Value;

use crate::access::{User, cell, done};

/// A request for each verb. `JOB` and `DOCUMENT` are ann's. Most name what does not exist, so they change nothing.
const CALLS: &str = r#"
{"nodes": {"list_nodes": {}}}
{"jobs": {"list_jobs": {}}}
{"jobs": {"list_domains": {}}}
{"cell": {"show_cell": {}}}
{"access": {"list_users": {}}}
{"access": {"list_quotas": {}}}
{"access": {"list_limits": {"owner": "ann"}}}
{"access": {"list_tokens": {}}}
{"access": {"show_caller": {}}}
{"access": {"list_browsers": {}}}
{"access": {"add_user": {"name": "none", "admin": false, "read_only": false, "link_hash": "0"}}}
{"access": {"create_link": {"link_hash": "0"}}}
{"access": {"sign_in": {"link_hash": "0", "key_hash": "0", "label": ""}}}
{"access": {"sign_out": {"id": "none"}}}
{"jobs": {"show_job": {JOB}}}
{"jobs": {"list_versions": {JOB}}}
{"stacks": {"show_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"stacks": {"list_releases": {"stack": {"owner": "ann", "name": "none"}}}}
{"stacks": {"summarize_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"stacks": {"diff_release": {"stack": {"owner": "ann", "name": "none"}, "release": 1}}}
{"tasks": {"list_tasks": {JOB}}}
{"tasks": {"show_task": {JOB, "index": 0}}}
{"explain": {"explain_job": {JOB}}}
{"explain": {"explain_task": {JOB, "index": 0}}}
{"explain": {"list_fits": {}}}
{"explain": {"list_problems": {}}}
{"cell": {"summarize_cell": {}}}
{"jobs": {"find_jobs": {}}}
{"jobs": {"summarize_job": {JOB}}}
{"nodes": {"summarize_node": {"node": "n1"}}}
{"explain": {"predict": {"change": {"crash": {"nodes": ["n1"]}}}}}
{"explain": {"predict_more": {"of": {"existing": {JOB}}}}}
{"explain": {"predict": {"change": {"job": {JOB, "verb": "trigger"}}}}}
{"explain": {"predict": {"change": {"run": {"owner": "ann", "documents": [DOCUMENT]}}}}}
{"explain": {"predict_more": {"of": {"new": {"document": {"name": "a", "task": {"image": "file:///none"}}}}}}}
{"jobs": {"diff_jobs": {"owner": "ann", "documents": [DOCUMENT]}}}
{"jobs": {"diff_jobs": {"documents": [{"name": "a", "task": {"image": "file:///none"}}]}}}
{"jobs": {"run_all": {"jobs": [{"document": {"name": "a", "task": {"image": "file:///none"}}}]}}}
{"jobs": {"run_all": {"owner": "ann", "jobs": [{"document": DOCUMENT}]}}}
{"jobs": {"control_update": {JOB, "verb": "pause"}}}
{"jobs": {"control_update": {JOB, "verb": "resume"}}}
{"jobs": {"control_update": {JOB, "verb": "promote"}}}
{"jobs": {"control_update": {JOB, "verb": "abort"}}}
{"jobs": {"control_update": {JOB, "verb": {"rollback": {}}}}}
{"jobs": {"start": {JOB, "index": 0}}}
{"jobs": {"start_all": {"owner": "ann", "names": ["none"]}}}
{"jobs": {"stop": {JOB}}}
{"operations": {"stop_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"operations": {"start_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"operations": {"restart_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"operations": {"remove_jobs": {"owner": "ann", "names": ["none"], "volumes": false}}}
{"operations": {"plan_removal": {"owner": "ann", "names": ["none"]}}}
{"operations": {"restore_all": {"owner": "ann", "tasks": [{"job": "none", "index": 0}]}}}
{"operations": {"begin_restore": {"owner": "ann", "fills": []}}}
{"operations": {"list_operations": {"owner": "ann"}}}
{"jobs": {"trigger": {JOB}}}
{"jobs": {"delete_job": {JOB}}}
{"jobs": {"restart": {JOB}}}
{"jobs": {"scale": {JOB, "count": 1}}}
{"jobs": {"unpin_count": {JOB}}}
{"secrets": {"list_secrets": {}}}
{"sources": {"show_source": {"stack": {"owner": "ann", "name": "none"}}}}
{"sources": {"list_variables": {"stack": {"owner": "ann", "name": "none"}}}}
{"sources": {"plan_stack": {"stack": {"owner": "ann", "name": "none"}, "set": {"PW": "s3cret"}}}}
{"sources": {"change_stack": {"stack": {"owner": "ann", "name": "none"}, "set": {"PW": "s3cret"}}}}
{"sources": {"roll_back_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"copies": {"copy_stack": {"stack": {"owner": "ann", "name": "copy"}, "from": {"owner": "ann", "name": "none"}}}}
{"copies": {"begin_copy": {"stack": {"owner": "ann", "name": "copy"}, "from": {"owner": "ann", "name": "none"}}}}
{"copies": {"renew_copy": {"stack": {"owner": "ann", "name": "none"}}}}
{"copies": {"remove_copy": {"stack": {"owner": "ann", "name": "none"}}}}
{"following": {"follow_stack": {"stack": {"owner": "ann", "name": "none"}, "source": {"url": "ext::none"}, "credential": "s3cretAA"}}}
{"following": {"unfollow_stack": {"stack": {"owner": "ann", "name": "none"}}}}
{"following": {"show_following": {"stack": {"owner": "ann", "name": "none"}}}}
{"following": {"report_following": {"stack": {"owner": "ann", "name": "none"}, "report": {"unreachable": {"text": "no"}}}}}
{"alerts": {"list_alerts": {}}}
{"observe": {"show_metrics": {JOB, "index": 0}}}
{"observe": {"show_traffic": {JOB}}}
{"observe": {"read_access_log": {JOB}}}
{"alerts": {"set_alerts": {"owner": "ann", "document": {"alert": [{"name": "a", "job": "none", "problem": "failed"}]}}}}
{"alerts": {"set_alerts": {"owner": "ann", "document": {"receiver": [{"name": "a", "webhook": "s3cret"}]}}}}
{"alerts": {"remove_rule": {"rule": {"owner": "ann", "name": "none"}}}}
{"alerts": {"remove_receiver": {"name": "none"}}}
{"access": {"create_api_token": {"hash": "0", "name": "ci", "ttl_ms": 1}}}
{"access": {"create_metrics_token": {"hash": "0", "ttl_ms": 1}}}
{"secrets": {"set_secret": {"secret": {"owner": "ann", "name": "pw"}, "value": "s3cretAA"}}}
{"secrets": {"remove_secret": {"secret": {"owner": "ann", "name": "pw"}}}}
{"cell": {"set_cell": {}}}
{"cell": {"set_page_domain": {}}}
{"cell": {"freeze": {}}}
{"cell": {"thaw": {}}}
{"cell": {"rotate": {"step": {"start": {"grace_ms": 0}}}}}
{"cell": {"rotate": {"step": "finish"}}}
{"cell": {"show_rotation": {}}}
{"access": {"create_token": {"hash": "0", "role": "node", "uses": 1, "ttl_ms": 1}}}
{"access": {"grant": {"principal": "none"}}}
{"access": {"set_quota": {"owner": "none", "band": "batch", "limits": {}, "force": false}}}
{"access": {"remove_quota": {"owner": "none", "band": "batch"}}}
{"access": {"set_bounds": {"owner": "ann", "bounds": {"jobs": 7}}}}
{"access": {"remove_user": {"principal": "none"}}}
{"access": {"remove_token": {"id": "none"}}}
{"nodes": {"label": {"node": "none", "labels": {}}}}
{"nodes": {"change_worker": {"node": "none", "change": "promote"}}}
{"nodes": {"change_worker": {"node": "none", "change": "demote"}}}
{"nodes": {"change_worker": {"node": "none", "change": {"capacity": {}}}}}
{"nodes": {"remove_node": {"node": "none", "force": true}}}
{"nodes": {"drain": {"node": "none", "on": true}}}
{"nodes": {"drain": {"node": "none", "on": false}}}
{"tasks": {"exec": {JOB, "index": 0, "command": ["ls"], "env": {"A": "s3cret"}}}}
{"tasks": {"port_forward": {JOB, "index": 0, "port": "http"}}}
{"tasks": {"copy_out": {JOB, "index": 0, "path": "/a"}}}
{"tasks": {"copy_in": {JOB, "index": 0, "path": "/a"}}}
{"observe": {"show_usage": {"by": "band"}}}
{"observe": {"show_past_usage": {"by": "band", "since_ms": 0}}}
{"observe": {"show_series": {JOB}}}
{"observe": {"sql": {"sql": "select count(*) from events"}}}
{"observe": {"export": {"sql": "select 1"}}}
{"observe": {"list_tables": {}}}
{"observe": {"show_top": {}}}
{"explain": {"diagnose": {}}}
{"access": {"create_http_key": {"for_page": true, "read_only": false, "ttl_ms": 1}}}
{"access": {"end_http_keys": {}}}
{"backups": {"save_snapshot": {}}}
{"explain": {"advise": {"risk": 0.1, "enough_ms": 1}}}
{"observe": {"list_events": {"follow": false}}}
{"access": {"read_audit": {"filter": {"limit": 1}, "follow": false}}}
{"tasks": {"list_endpoints": {"follow": false}}}
{"jobs": {"watch": {JOB}}}
{"tasks": {"logs": {JOB, "index": 0, "follow": false, "previous": false}}}
{"images": {"list_images": {}}}
{"images": {"inspect_image": {"reference": "hello:1"}}}
{"images": {"load_image": {"path": "/none"}}}
{"images": {"upload_image": {"name": "none:1", "files": []}}}
{"images": {"remove_image": {"reference": "none:1"}}}
{"images": {"pull_image": {"reference": "NONE"}}}
{"images": {"prune_images": {"unused_ms": 999999999}}}
{"images": {"log_in_to_registry": {"registry": "127.0.0.1:1", "user": "a", "password": "s3cret"}}}
{"images": {"log_out_of_registry": {"registry": "127.0.0.1:1"}}}
{"builds": {"start_build": {"stack": {"owner": "ann", "name": "none"}, "architecture": "none"}}}
{"builds": {"supply_image": {JOB, "reference": "hello:1"}}}
{"builds": {"import_build": {JOB, "name": "none:1"}}}
{"volumes": {"list_volumes": {}}}
{"volumes": {"remove_volumes": {JOB, "index": 0}}}
{"volumes": {"start_empty": {JOB, "index": 0}}}
{"volumes": {"rename_volumes": {JOB, "index": 0, "to_job": "none", "to_index": 0}}}
{"backups": {"back_up_volumes": {JOB, "index": 0}}}
{"backups": {"list_backup_files": {JOB, "index": 0, "backup": "4b", "path": ""}}}
{"backups": {"fetch_backup": {JOB, "index": 0, "backup": "4b", "path": "dump", "as_archive": false}}}
{"backups": {"check_restore": {JOB, "index": 0, "replace": false}}}
{"backups": {"list_backups": {JOB, "index": 0}}}
{"backups": {"restore_volumes": {JOB, "index": 0, "on": "none", "replace": false}}}
{"volumes": {"move_volumes": {JOB, "index": 0, "to": "none"}}}
{"volumes": {"show_mirror": {JOB, "index": 0}}}
{"volumes": {"set_mirror_target": {JOB, "index": 0, "to": "none"}}}
{"volumes": {"verify_volumes": {JOB, "index": 0}}}
{"volumes": {"promote_copy": {JOB, "index": 0}}}
{"volumes": {"evacuate_volumes": {JOB, "index": 0, "from": "none"}}}
{"volumes": {"access_files": {JOB, "index": 0, "request": {"list": {"volume": "none", "path": ""}}}}}
{"volumes": {"access_files": {JOB, "index": 0, "request": {"delete": {"volume": "none", "paths": ["a"]}}}}}
{"backups": {"show_store": {}}}
{"backups": {"store_snapshot": {}}}
{"backups": {"list_snapshots": {}}}
{"backups": {"fetch_snapshot": {}}}
{"backups": {"save_snapshot_with_secrets": {"recipient": "none"}}}
{"backups": {"set_store": {"url": "none", "password": "s3cret-pw", "region": "", "key_id": "", "secret_key": "s3cret"}}}
{"backups": {"remove_store": {}}}
{"backups": {"schedule_snapshots": {}}}
{"backups": {"restore_snapshot": {"part": {}}}}
{"tasks": {"stop_here": {JOB}}}
{"nodes": {"invite": {"address": "none"}}}
{"nodes": {"reach_nodes": {"addresses": ["none"]}}}
{"nodes": {"prune_node": {"node": "none"}}}
{"nodes": {"set_log_level": {"node": "none", "level": "debug"}}}
{"cell": {"show_upgrade": {}}}
{"cell": {"show_propagation": {}}}
{"cell": {"upload_binary": {"digest": "none", "bytes": 0}}}
{"cell": {"control_upgrade": {"step": {"start": {"release": {"version": "1", "level": 0, "binaries": []}}}}}}
{"cell": {"control_upgrade": {"step": "finish"}}}
{"cell": {"recover": {"dry_run": true}}}
{"cell": {"trust": {"address": "none:1", "fingerprint": ""}}}
{"cell": {"resolve": {"verb": "off", "names": ["none"]}}}
{"nodes": {"shut_down_node": {}}}
{"nodes": {"leave": {}}}
"#;

/// Name, role, and what is done after the login. Root uses the node's socket.
const USERS: [(&str, &str, &[&str]); 8] = [
    ("ann", "user", &["user", "ls"]),
    ("eve", "user", &["user", "ls"]),
    ("other-team", "user", &["grant", "other-team", "jobs:an"]),
    ("team", "user", &["grant", "team", "jobs:ann"]),
    ("reader", "user", &["grant", "reader", "read.jobs"]),
    ("operator", "user", &["grant", "operator", "admin.jobs"]),
    ("admin", "admin", &["user", "ls"]),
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
    calls.map(|call: Call| (call.action("ann").verb, call)).collect()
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
            // The identity that a client claims is ignored.
            let principal = Some(Principal("root".into()));
            let id = RequestId(number.to_string());
            let request = Request { protocol: PROTOCOL.into(), principal, id, call, confirmed: false };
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
    let not_for_tasks = [
        "ui --on-node",
        "ui --end",
        "ui --link",
        "sign-in",
        "sign-out",
        "image pull",
        "image push",
        "image rm",
        "stack follow",
        "stack unfollow",
        "alert set",
        "alert rm",
        "token ls",
        "token rm",
        "token --role api",
    ];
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
            let request = Request { protocol: PROTOCOL.into(), principal, id, call, confirmed: false };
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
    assert_eq!(calls::verbs().iter().find(|verb| !tried.contains(verb)), None, "add it to CALLS");
}

/// Calls that reach into a job. Their action is `entering`, so the receiving node checks the job's rights.
const ENTER_DIRECTLY: &str =
    "Exec CopyOut CopyIn PortForward RemoveVolumes MoveVolumes EvacuateVolumes AccessFiles
    ListBackupFiles FetchBackup CheckRestore SupplyImage ImportBuild
    BackUpVolumes RestoreVolumes VerifyVolumes";
/// Calls that propose a command, for which the ledger checks the job's rights.
const ENTER_BY_COMMAND: &str =
    "RunAll Stop Restart Scale UnpinCount DeleteJob Trigger ControlUpdate SetSecret RemoveSecret
    ForgetVolumes StartEmpty RenameVolumes Start StartAll SetMirrorTarget PromoteCopy ChangeStack RollBackStack
    BeginCopy RenewCopy RemoveCopy FollowStack UnfollowStack StopStack StartStack RestartStack RemoveJobs BeginRestore";
/// Calls that are no way into a job. An image name is private to its user, and a job keeps the digest that it was
/// submitted with. `CopyStack` enters its original through `BeginCopy`, and `StartBuild` its job through `RunAll`.
/// `RestoreAll` checks each of its tasks, and then enters them through `BeginRestore`.
const STAY_OUTSIDE: &str = "ShowCaller CreateLink SignIn SignOut ListBrowsers
    ListUsers ListQuotas CreateHttpKey EndHttpKeys ListAlerts SetAlerts RemoveRule ListBackups
    ShowCell SummarizeCell ShowRotation ShowUpgrade ExplainJob ExplainTask ListFits ListProblems Predict PredictMore
    Advise Diagnose ListImages InspectImage PullImage UploadImage ListJobs FindJobs ShowJob SummarizeJob ListVersions
    SummarizeStack DiffRelease
    ShowStack ListReleases ShowSource PlanStack ListVariables CopyStack StartBuild ShowFollowing ReportFollowing
    DiffJobs Watch ListNodes SummarizeNode ListEvents ShowUsage ShowSeries ShowPastUsage Sql ListTables Export ShowTop
    ShowMetrics ListSecrets ListTasks ShowTask ListEndpoints Logs ListVolumes ListLimits RemoveImage ListDomains
    ShowPropagation ShowTraffic ReadAccessLog ShowMirror ListTokens CreateApiToken RemoveToken
    PlanRemoval RestoreAll ListOperations";

#[test]
fn every_call_of_a_user_declares_whether_it_is_a_way_into_a_job() {
    let samples = calls();
    for call in calls::all().filter(|call| !matches!(call.verb.need(), Need::Admin | Need::Local)) {
        let name = call.name;
        let is_in = |list: &str| list.split_whitespace().any(|listed| listed == name);
        let lists = [ENTER_DIRECTLY, ENTER_BY_COMMAND, STAY_OUTSIDE].into_iter().filter(|list| is_in(list));
        assert_eq!(lists.count(), 1, "is {name} a way into a job? Add it to one of the lists");

        let own = samples.iter().filter(|(_, sample)| sample.metadata().name == name);
        let enters: Vec<bool> = own.map(|(_, sample)| sample.action("ann").enters_job).collect();
        if is_in(ENTER_DIRECTLY) {
            assert!(!enters.is_empty() && !enters.contains(&false), "{name} must use `entering`");
        } else {
            assert!(
                !enters.contains(&true) && call.route != calls::route::Kind::Attach,
                "{name} enters a job"
            );
        }
        assert!(
            !is_in(ENTER_BY_COMMAND) || call.route == calls::route::Kind::Change,
            "{name} has no command"
        );
    }
}

/// Otherwise the table in the documentation could lack a verb.
#[test]
fn each_call_declares_the_verbs_that_it_uses() {
    for (verb, call) in calls() {
        let declared = call.metadata();
        assert!(verb == declared.verb || declared.other_verbs.contains(&verb), "{call:?}");
    }
}

/// `UPDATE=1` rewrites the table.
#[testing::needs(root, tools)]
#[test]
fn the_documentation_has_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/limits.md");
    let text = fs::read_to_string(path).unwrap();
    let head = "| who | may use |\n|---|---|\n";
    let (before, rest) = text.split_once(head).unwrap();
    let (written, after) = rest.split_once("\n\n").unwrap();
    let rows =
        calls::access_table().map(|(who, verbs)| format!("| {who} | `{}` |", verbs.join("`, `"))).join("\n");
    match env::var_os("UPDATE") {
        Some(_) => fs::write(path, format!("{before}{head}{rows}\n\n{after}")).unwrap(),
        None => assert_eq!(written, rows),
    }
}
