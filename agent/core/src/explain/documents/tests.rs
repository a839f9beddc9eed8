#![allow(clippy::unwrap_used)]

use std::path::Path;

use api::documents::{Single, task::Condition};
use model::{
    ids::NodeId,
    obstacle::{Infeasible, Obstacle},
    task::Report,
};
use placement::why::Fix;
use serde_json::{Value, json};

use super::*;

#[test]
fn a_node_is_what_the_placer_and_membership_say_together() {
    use NodeState::{Alive, Suspect};
    use NodeStatus::{Disconnected, Live, NotReported};
    // The placer's status of the node, whether the node is alive in the membership protocol, whether no
    // placer was queried, and the expected state.
    let cases = [
        (Live, true, false, Alive),
        (Live, false, false, Suspect),
        (Disconnected, true, false, Alive),
        (Disconnected, false, false, Suspect),
        (NotReported, true, false, Alive),
        (NotReported, false, false, Suspect),
        (NodeStatus::Gone, true, false, NodeState::Gone),
        (NodeStatus::Gone, false, false, NodeState::Gone),
        (Live, true, true, Alive),
        (Live, false, true, Suspect),
        // The node was queried and did not answer.
        (NotReported, true, true, Suspect),
        (NotReported, false, true, NodeState::Gone),
    ];
    for (status, alive, stale, word) in cases {
        let row = NodeRow {
            id: NodeId(1),
            name: "n1".into(),
            status,
            suspect: false,
            info: None,
            labels: Default::default(),
            limits: Resources::default(),
            reserved: Resources::default(),
            usage: Resources::default(),
            predicted: None,
            allocatable: Default::default(),
            short: Resources::default(),
            tasks: 0,
            is_empty: true,
            drain: None,
        };
        let seen = Seen {
            alive: alive.then_some(row.id).into_iter().collect(),
            stale,
            addresses: [(row.id, "10.0.0.1:7411".into())].into(),
            ..Seen::default()
        };
        let document = node(&row, &seen);
        assert!(document.state.is(word), "{status:?} {alive} {stale}: {document:?}");
        assert_eq!(document.addr.as_deref(), Some("10.0.0.1:7411"));
    }
}

fn report() -> Report {
    let report = json!({
        "key": "1.7.2", "job": {"owner": "ann", "name": "web"}, "kind": "service", "band": "production", "priority": 250,
        "generation": [1, 5, 9], "version": {"cell": 1, "number": 3}, "state": "running", "image": "hello:1",
        "digest": "sha256:ab", "pid": 4711, "ports": {"http": 20000}, "address": "10.1.0.2", "restarts": 2, "restart_at": 0,
        "healthy": true, "ready": true, "settling_ms": 250, "since_ms": 5000, "reason": "it was restarted",
        "exit": {"code": null, "signal": 9, "cause": "oom.limit"}, "request": {"cpu_milli": 250, "memory_bytes": 64},
        "reservation": {"cpu_milli": 100, "memory_bytes": 32}, "usage": {"cpu_milli": 12},
        "pressure": {"memory_peak_bytes": 30, "waits_for_cpu_permille": 4},
        "oom_kills": {"count": 3, "cause": "oom.limit", "limit_bytes": 64}
    });
    serde_json::from_value(report).unwrap()
}

/// One row with all fields, and one without the optional fields.
fn task_rows() -> [TaskRow; 2] {
    let report = report();
    let full = TaskRow {
        job: report.job.clone(),
        key: report.key,
        state: report.state,
        condition: Condition::Running,
        node: Some(NodeId(1)),
        node_name: Some("n1".into()),
        generation: Some(report.generation),
        version: report.version,
        reason: report.reason.clone(),
        exit: report.exit.clone(),
        request: report.request.clone(),
        sizing: report.sizing,
        image: report.image.clone(),
        digest: report.digest.clone(),
        report: Some(report),
        unlisted: 0,
        stopped: false,
    };
    let bare = TaskRow {
        state: State::Pending,
        condition: Condition::Pending,
        node: None,
        node_name: None,
        generation: None,
        reason: None,
        exit: None,
        digest: String::new(),
        report: None,
        ..full.clone()
    };
    [full, bare]
}

fn node_rows() -> [NodeRow; 2] {
    let info = json!({
        "id": "00000000000000ab", "name": "n1", "addr": "10.0.0.1:7411", "version": "0.1.0", "ledger_level": 1, "labels": {}, "capacity": {"cpu_milli": 4000},
        "volumes": {"ann/db": {"2": {"generation": [1, 5, 9], "names": ["data", "log"], "bytes": 77}}}
    });
    let room = |n: u64| Resources::new(n, n << 20);
    let predicted = json!({"peak": {"cpu_milli": 40}, "confidence_permille": {"cpu_milli": 990}, "kept": {"memory_bytes": 5}});
    let full = NodeRow {
        id: NodeId(0xab),
        name: "n1".into(),
        status: NodeStatus::Live,
        suspect: false,
        info: Some(serde_json::from_value(info).unwrap()),
        labels: [("rack".to_owned(), "r1".to_owned())].into(),
        limits: room(1),
        reserved: room(2),
        usage: room(3),
        predicted: Some(serde_json::from_value(predicted).unwrap()),
        allocatable: crate::place::resources::allocatable::Allocatable {
            prod: room(4),
            non_prod: room(5),
            prod_reserve: room(6),
        },
        short: room(7),
        tasks: 8,
        is_empty: false,
        drain: None,
    };
    let bare = NodeRow {
        info: None,
        predicted: None,
        allocatable: Default::default(),
        short: Resources::default(),
        ..full.clone()
    };
    [full, bare]
}

fn job_row(kind: Kind) -> JobSummary {
    let [task, _] = task_rows();
    JobSummary {
        labels: Default::default(),
        published: Vec::new(),
        excluded: Vec::new(),
        name: task.job.name,
        owner: task.job.owner,
        uid: Some(task.key.uid),
        version: task.version.number,
        band: model::job::Band::Production.into(),
        priority: 250,
        kind: kind.into(),
        count: 3,
        running: 2,
        ready: 2,
        restarts: 2,
        image: task.image,
        urls: vec!["https://example.org".into()],
        cell_addresses: vec!["web:80".into()],
        stack: None,
        release: None,
        failed_release: None,
        backup_problem: None,
        copy_of: None,
        is_preview: false,
        pending: 1,
        stopped: 0,
        pruned: false,
        state: api::documents::job::JobState::Waiting.into(),
        reason: Some("no node has room".into()),
        created: rfc3339(1000),
        changed: rfc3339(2000),
    }
}

fn record() -> JobRecord {
    let version = json!({"cell": 1, "number": 3});
    let document = json!({"name": "web", "count": 3});
    let images = json!({"hello:1": "sha256:ab"});
    let exit = json!({"code": 0, "signal": null, "cause": "exited"});
    let record = json!({
        "uid": "1.7", "version": version, "document": document, "images": images, "stopped": false, "created_ms": 1000,
        "changed_ms": 2000, "finished": {"0": {"uid": "1.7", "index": 0, "exit": exit, "success": true}},
        "versions": [{"version": version, "at_ms": 2000, "by": "ann", "document": document, "images": images}],
    });
    serde_json::from_value(record).unwrap()
}

fn update_status() -> JobUpdate {
    JobUpdate {
        from: 2,
        to: 3,
        state: ledger::UpdateState::Back.into(),
        text: "version 3 was rolled back after 2s: web/0 failed 3 times".into(),
        why: Some("web/0 failed 3 times".into()),
        failed: Some(0),
        stage: 1,
        stages: vec!["1 task".into(), "10m".into()],
        released: 1,
        until: Some(rfc3339(3000)),
        unavailable: api::documents::job::Unavailable {
            max: 1,
            now: 1,
            by: vec!["web/0: it is starting".into()],
        },
    }
}

fn reasons() -> Why {
    let obstacle = Obstacle::on(Infeasible::NoNode, "n1");
    let fix = Fix::new(
        model::fix::Action::Scale {
            job: model::ids::JobKey { owner: "ann".into(), name: "web".into() },
            count: 2,
        },
        "one less",
    )
    .with_cost(20)
    .for_user("ann");
    Why { obstacles: vec![obstacle], fixes: vec![fix], timed_out: false }
}

/// Clients depend on every field and value of these documents. `UPDATE=1` rewrites the file: fields may be
/// added.
#[test]
fn documents_keep_their_form() {
    let tasks = task_rows();
    let nodes = node_rows();
    let id = nodes[0].id;
    let mut ledger = Ledger::at_newest_level();
    ledger.roster.insert(id, Member { draining: true, ..Member::default() });
    let seen = Seen {
        ledger: Arc::new(ledger),
        placer: Some(id),
        voters: [id].into(),
        alive: [id].into(),
        addresses: [(id, "10.0.0.9:7411".into())].into(),
        ..Seen::default()
    };
    let covered = Coverage { stale: true, missing: vec!["n2".into()], ..Coverage::default() };
    let update = update_status();
    let whole = |kind, settled: Option<&RolloutStatus>| {
        let update = (kind == Kind::Service).then_some(&update);
        json!(whole_job(&job_row(kind), &record(), &tasks, settled, update, covered.clone()))
    };
    let why = json!(why(&tasks[1], &reasons()));
    let documents = json!({
        "nodes": list(3000, covered.clone(), vec![node(&nodes[0], &seen), node(&nodes[1], &Seen::default())]),
        "tasks": list(3000, Coverage::default(), tasks.iter().map(task).collect()),
        "jobs": list(3000, Coverage::default(), vec![job_row(Kind::Service)]),
        "job, a service": whole(Kind::Service, Some(&RolloutStatus::Complete)),
        "job, batch": whole(Kind::Batch, Some(&RolloutStatus::Failed("it failed".into()))),
        "task": Single { coverage: covered.clone(), document: task(&tasks[0]) },
        "why": why,
        "history": list(3000, Coverage::default(), history(&record(), &Default::default())),
    });
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/documents.json");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, serde_json::to_string_pretty(&documents).unwrap() + "\n").unwrap();
    }
    let golden: Value =
        serde_json::from_str(&std::fs::read_to_string(&path).unwrap_or_default()).unwrap_or_default();
    assert!(documents == golden, "documents have changed; see `git diff` after UPDATE=1:\n{documents:#}");
}
