//! Verbs about the cell, its nodes and users.

use std::collections::BTreeMap;

use api::{
    Call, Reply,
    calls::{self, AccessCall, NodesCall},
};
use gossip::token::Token;
use ledger::Role;
use model::{error::ErrorCode, ids::Principal};
use serde_json::json;

use super::fake_agent::{FakeAgent, Step, end, item, refuse};

fn made() -> serde_json::Value {
    json!({"cell": "ab".repeat(32), "cell_name": "lab", "role": "node", "name": null, "uses": 100,
           "expires": "2026-05-05T12:00:00Z"})
}

#[test]
fn a_token_is_printed_once_and_only_its_hash_is_sent() {
    let fake = FakeAgent::new(|_, _| vec![item(made()), end()]);
    let done = fake.covey(&["token"]);
    assert_eq!((done.code, done.err.as_str()), (Some(0), ""), "{done:?}");
    let token: Token = done.out.trim_end().parse().unwrap();
    assert_eq!(done.out, format!("{token}\n"));
    let asked = Call::from(calls::CreateToken {
        hash: Token::hash(token.secret()),
        role: Role::Node,
        name: None,
        uses: 100,
        ttl_ms: 3_600_000,
    });
    assert_eq!(fake.calls(), [asked]);

    let done = fake.covey(&["token", "--json", "--role", "user", "--name", "ann", "--ttl", "10m"]);
    let document = done.json();
    assert_eq!((&document["cell"], &document["expires"]), (&json!("lab"), &json!("2026-05-05T12:00:00Z")));
    let other: Token = document["token"].as_str().unwrap().parse().unwrap();
    assert_ne!(other.secret(), token.secret());
    match &fake.calls()[1] {
        Call::Access(AccessCall::CreateToken(calls::CreateToken {
            role: Role::User,
            name: Some(name),
            uses: 1,
            ttl_ms: 600_000,
            hash,
        })) => {
            assert_eq!((name.as_str(), hash), ("ann", &Token::hash(other.secret())));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn labels_are_set_and_removed_in_one_request() {
    let fake = FakeAgent::new(|n, _| {
        let labels = if n == 2 { json!({}) } else { json!({"rack": "r1", "zone": "z1"}) };
        vec![
            item(json!({"id": "00c0ffee00c0ffee", "name": "n1", "labels": labels, "changed": n == 0})),
            end(),
        ]
    });
    let done = fake.covey(&["label", "n1", "rack=r1", "disk-"]);
    assert_eq!(done.out, "n1 has rack=r1 zone=z1\n");
    let labels = BTreeMap::from([("rack".to_owned(), Some("r1".to_owned())), ("disk".to_owned(), None)]);
    assert_eq!(fake.calls(), [Call::from(calls::Label { node: "n1".into(), labels })]);
    assert_eq!(fake.covey(&["label", "n1", "rack=r1"]).out, "n1 already has rack=r1 zone=z1\n");
    assert_eq!(fake.covey(&["label", "n1", "rack-"]).out, "n1 already has no operator labels\n");
}

#[test]
fn rights_are_listed_granted_and_revoked() {
    let ann = |rights: &[&str]| {
        json!({"name": "ann", "role": "user", "grants": rights, "created": "2026-01-01T00:00:00Z",
        "logins": ["3f9a2c0b11d4"]})
    };
    let fake = FakeAgent::new(move |n, _| match n {
        0 => vec![item(ann(&["admin.jobs"])), end()],
        _ => {
            let boss =
                json!({"name": "boss", "role": "admin", "grants": [], "created": "2026-01-01T00:00:00Z"});
            vec![item(json!({"items": [ann(&["admin.jobs"]), boss], "missing": [], "stale": false})), end()]
        }
    });
    let done = fake.covey(&["grant", "ann", "admin.jobs", "--revoke", "host.path:/etc"]);
    assert_eq!(done.out, "ann has the rights: admin.jobs\n");
    let give = ["admin.jobs".to_owned()].into();
    let take = ["host.path:/etc".to_owned()].into();
    assert_eq!(fake.calls(), [Call::from(calls::Grant { principal: Principal("ann".into()), give, take })]);
    let table = "\
USER  ROLE   SINCE                 LOGINS        RIGHTS
ann   user   2026-01-01T00:00:00Z  3f9a2c0b11d4  admin.jobs
boss  admin  2026-01-01T00:00:00Z  -             all
";
    assert_eq!(fake.covey(&["user", "ls"]).out, table);
}

#[test]
fn a_node_that_is_alive_is_not_removed() {
    let fake = FakeAgent::new(|n, _| match n {
        0 => vec![refuse(
            ErrorCode::Conflict,
            "node n2 is not gone",
            Some("`covey node leave` on it makes it leave"),
        )],
        _ => vec![item(json!({"id": "00c0ffee00c0ffee", "name": "n2", "changed": true})), end()],
    });
    let done = fake.covey(&["node", "rm", "n2"]);
    assert_eq!(done.code, Some(1));
    let said = "covey: cannot remove node n2: node n2 is not gone\n  hint: `covey node leave` on it makes it leave\n";
    assert_eq!(done.err, said);
    assert_eq!(fake.covey(&["node", "rm", "n2"]).out, "removed n2; its certificate is revoked\n");
    assert_eq!(
        fake.calls()[1],
        Call::from(calls::RemoveNode { node: "n2".into(), leaves: false, force: false })
    );
}

#[test]
fn a_node_is_drained_and_leaves() {
    let progress =
        |done| Step::Say(Reply::Progress { what: "tasks have moved to other nodes".into(), done, total: 2 });
    let fake = FakeAgent::new(move |_, call| match call {
        Call::Nodes(NodesCall::Drain(calls::Drain { on, .. })) => {
            let next_loss = on.then_some("while n2 is off, 2 of 3 voters are left");
            vec![item(json!({"name": "n2", "draining": on, "changed": on, "next_loss": next_loss})), end()]
        }
        _ => vec![progress(0), progress(1), item(json!({"name": "n1", "ended": 1})), end()],
    });
    let said = "draining n2: its tasks move to other nodes, except tasks with unmirrored volumes on it\nnote: while n2 is off, 2 of 3 voters are left\n`covey node drain n2 --wait` returns when no task is left on it\n";
    assert_eq!(fake.covey(&["drain", "n2"]).out, said);
    assert_eq!(fake.covey(&["undrain", "n2"]).out, "n2 was not drained\n");
    let done = fake.covey(&["leave", "--deadline", "1m"]);
    let said = "n1 has left the cell; its agent is stopping; 1 task could not move and was stopped\n";
    assert_eq!(done.out, said);
    assert!(done.err.ends_with("tasks have moved to other nodes: 1 of 2\n"), "{done:?}");
    let drain = |on| Call::from(calls::Drain { node: "n2".into(), on, leaves: false, deadline_ms: None });
    assert_eq!(
        fake.calls(),
        [drain(true), drain(false), Call::from(calls::Leave { deadline_ms: Some(60_000) })]
    );
}

#[test]
fn a_drain_is_awaited_until_the_placer_says_that_the_node_is_empty() {
    let wait = |lists: &'static [(&str, &str, bool)], more: &[&str]| {
        let fake = FakeAgent::new(move |n, _| {
            let mut node = json!({"id": "00c0ffee00c0ffee", "name": "n2", "changed": true, "tasks": 1});
            let Some(at) = n.checked_sub(1) else { return vec![item(node), end()] };
            let (state, admin, stale) = lists[at.min(lists.len() - 1)];
            (node["state"], node["admin"]) = (json!(state), json!(admin));
            vec![item(json!({"items": [node], "stale": stale})), end()]
        });
        (fake.covey(&[&["drain", "n2", "--wait"], more].concat()), fake.calls().len())
    };
    let (done, calls) =
        wait(&[("alive", "draining", false), ("alive", "drained", true), ("alive", "drained", false)], &[]);
    assert!(done.code == Some(0) && done.out.starts_with("n2 is drained") && calls == 4, "{done:?}");
    for ((done, _), why) in [
        (wait(&[("gone", "draining", false)], &[]), "the node is gone"),
        (wait(&[("alive", "active", false)], &[]), "it was cancelled"),
        (wait(&[("alive", "draining", false)], &["--timeout", "50ms"]), "not drained within 50ms"),
    ] {
        assert!(done.code == Some(1) && done.err.contains(why), "{done:?}");
    }
}

#[test]
fn the_cell_and_its_settings() {
    let cell = json!({"id": "ab".repeat(32), "name": "lab", "generation": 1, "placer": "n1", "voters": ["n1", "n2", "n3"],
                      "nodes": 5, "settings": {"lost_after_ms": 5000, "later_thing": 7}});
    let fake = FakeAgent::new({
        let cell = cell.clone();
        move |_, _| vec![item(cell.clone()), end()]
    });
    let text = format!(
        "cell lab\n  id              {}\n  nodes           5\n  placer          n1\n  voters          n1, n2, n3\n  later-thing     7\n  \
         lost-after      5s\n",
        "ab".repeat(32)
    );
    assert_eq!(fake.covey(&["cell"]).out, text);
    assert_eq!(fake.covey(&["cell", "set", "lost-after=5s", "--json"]).json(), cell);
    assert_eq!(
        fake.calls(),
        [
            Call::from(calls::ShowCell {}),
            Call::from(calls::SetCell {
                images: Default::default(),
                domains: Default::default(),
                lost_after_ms: Some(5000),
                node_loss: Default::default(),
                range: None,
                logs: Default::default()
            })
        ]
    );
}

#[test]
fn doctor_fails_if_there_are_problems_and_prints_one_document() {
    let well = json!({"healthy": true, "missing": [], "items": [], "nodes": [{"name": "n1", "answers": true}], "pairs": []});
    let mut ill = well.clone();
    ill["healthy"] = json!(false);
    ill["items"] = json!([
        {"severity": "wrong", "kind": "clock", "nodes": ["n1"], "text": "the clock of n1 is 60 min ahead", "means": "m", "hint": "h"},
        {"severity": "note", "kind": "versions", "nodes": [], "text": "versions differ", "means": "m", "hint": "h"},
    ]);
    let fake = FakeAgent::new({
        let well = well.clone();
        let ill = ill.clone();
        move |n, _| vec![item(if n < 2 { well.clone() } else { ill.clone() }), end()]
    });
    let done = fake.covey(&["doctor"]);
    assert!(done.code == Some(0) && done.out.ends_with("no problems found\n"), "{done:?}");
    assert_eq!(fake.covey(&["doctor", "--json"]).json(), well);
    let done = fake.covey(&["doctor"]);
    assert_eq!((done.code, done.err.as_str()), (Some(1), "covey: the cell has 1 problem\n"));
    assert!(
        done.out.contains("broken: the clock of n1 is 60 min ahead\n  effect: m\n  fix: h\n"),
        "{done:?}"
    );
    let done = fake.covey(&["doctor", "--json"]);
    assert_eq!((done.code, done.json(), done.err.as_str()), (Some(1), ill, ""));
}

#[test]
fn invalid_arguments_are_not_sent() {
    let fake = FakeAgent::new(|_, _| panic!("asked"));
    let cases: [(&[&str], &str); 11] = [
        (&["token", "--role", "user"], "--name <NAME>"),
        (&["token", "--role", "king"], "must be node, worker, user, admin or api"),
        (&["token", "--uses", "0"], "must be a number of uses from 1 to 10000"),
        (&["token", "--ttl", "long"], "500ms, 30s, 2m"),
        (&["token", "--role", "user", "--name", "Ann Lee"], "a lower-case letter"),
        (&["label", "n1"], "<KEY=VALUE|KEY->"),
        (&["label", "n1", "rack"], "KEY- to remove it"),
        (&["label", "n1", "a b=c"], "`a b` is not valid in a label"),
        (&["cell", "set", "lost-after"], "KEY=VALUE"),
        (&["cell", "set", "colour=red"], "unknown setting `colour`; the settings are: lost-after"),
        (&["node", "rm"], "<NODE>"),
    ];
    for (args, wanted) in cases {
        let done = fake.covey(args);
        assert!(done.code == Some(2) && done.err.contains(wanted), "{args:?}: {done:?}");
    }
}
