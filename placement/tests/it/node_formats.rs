//! The serialized formats of what nodes are given and report. The rules of `formats.rs` apply.

use model::{
    error::{ErrorCode, Refusal},
    ids::{Activation, CellId, Generation, NodeId, TaskKey, Uid, Version},
    job::{Band, Job, Kind},
    node::{Allocations, FailureRecord, NodeInfo},
    resources::Resources,
    task::{Cause, GateReport, GateVerdict, Report, State},
};
use serde_json::json;

use crate::formats::{exit, frozen, key, with_later_fields};

#[test]
fn what_a_node_is_given_and_reports() {
    let document = json!({
        "name": "web", "band": "production",
        "update": {"gate": {"http": "/metrics", "port": "http", "metric": "errors{code=~\"5..\"}", "of": "requests", "above": "5%"}},
        "task": {
            "image": "hello:1", "command": ["/hello"], "env": {"A": "${PORT_http}"}, "ports": ["http"],
            "health": {"http": "/healthz", "port": "http"},
        },
    });
    let images = [("hello:1".to_string(), "sha256:0f".to_string())].into();
    let spec = Job::from_document(&document).unwrap().task_spec(2, &key(), &images, 8).unwrap();
    let written = frozen("task_spec", &spec);
    with_later_fields(&written, &["", "/job", "/health", "/gate"], &spec);
    // Fields with a default may be missing.
    let mut least = written;
    for field in ["command", "env", "ports", "health", "restart_at", "retries", "gate"] {
        least.as_object_mut().unwrap().remove(field);
    }
    assert!(serde_json::from_value::<model::task::TaskSpec>(least).is_ok());

    let report = Report {
        key: TaskKey { uid: Uid { cell: 1, index: 4, part: 0 }, index: 2 },
        job: key(),
        kind: Kind::Service,
        band: Band::Production,
        priority: 250,
        generation: Generation { cell: 1, activation: 3, seq: 9 },
        version: Version { cell: 1, number: 2 },
        state: State::Running,
        image: "hello:1".into(),
        digest: "sha256:0f".into(),
        pid: Some(4711),
        ports: [("http".to_string(), 20001)].into(),
        host_network: false,
        ignores_ports: false,
        shared_gpus: None,
        address: None,
        other_address: None,
        restarts: 1,
        earlier_restarts: 0,
        restart_at: 8,
        healthy: Some(true),
        ready: true,
        settling_ms: None,
        slowed_for: None,
        since_ms: 1_700_000_000_000,
        reason: None,
        exit: None,
        request: Resources::new(100, 128 << 20),
        sizing: Default::default(),
        reservation: Resources::new(100, 128 << 20),
        usage: Resources::default(),
        pressure: None,
        oom_kills: None,
        watched: false,
        machine_lost: false,
        sleep: None,
        failed_run_ms: 0,
        failures: 0,
        successor: None,
        replaces: None,
        waits_for: Vec::new(),
        preempted_by: None,
        gang: None,
        alloc: None,
        gate: Some(GateReport {
            verdict: GateVerdict::Above,
            text: "errors is 9, above 3".into(),
            figures: Vec::new(),
        }),
        symptom: None,
    };
    let written = frozen("report", &report);
    with_later_fields(&written, &["", "/job", "/version"], &report);
}

#[test]
fn names_and_amounts() {
    let mut allocations = Allocations::default();
    allocations.add(Band::Batch, &Resources::new(250, 64 << 20), &Resources::new(100, 32 << 20));
    let causes = [
        Cause::Exited,
        Cause::Stopped,
        Cause::Unhealthy,
        Cause::OomLimit,
        Cause::Reclaimed,
        Cause::OomHost,
        Cause::Preempted,
        Cause::Disk,
        Cause::NodeLost,
        Cause::ShimLost,
        Cause::Shutdown,
    ];
    let states = [
        State::Pending,
        State::Starting,
        State::Running,
        State::Stopping,
        State::Succeeded,
        State::Failed,
        State::Lost,
        State::Unknown,
    ];
    let bad = FailureRecord {
        key: TaskKey { uid: Uid { cell: 1, index: 4, part: 0 }, index: 2 },
        generation: Generation { cell: 1, activation: 3, seq: 9 },
        version: Version { cell: 1, number: 2 },
        restart_at: 0,
        count: 3,
        reason: "exited with code 1".into(),
        until_ms: 1_750_000_600_000,
        reclaimed: false,
        external: false,
        everywhere: false,
        failed_run_ms: 0,
        symptom: None,
    };
    let node = NodeInfo {
        id: NodeId(0xA1),
        name: "h1".into(),
        addr: "10.0.0.1:7411".into(),
        version: "0.1.0".into(),
        ledger_level: 1,
        labels: [("arch".to_string(), "x86_64".to_string())].into(),
        capacity: Resources::new(4000, 8 << 30),
        images: Default::default(),
        volumes: Default::default(),
        mirrors: Vec::new(),
        mirror_obstacle: None,
        failures: vec![bad],
        findings: Vec::new(),
        shutting_down: false,
        disk_failed: false,
        network: Default::default(),
    };
    let refusal = Refusal::new(ErrorCode::Conflict, "web is at version 2, not at 1", Some("look again"));
    let all = json!({
        "node_id": NodeId(0xA1), "cell_id": CellId("c0ffee".into()), "uid": Uid { cell: 1, index: 4, part: 0 },
        "task_key": TaskKey { uid: Uid { cell: 1, index: 4, part: 0 }, index: 2 }, "job": key(),
        "generation": Generation { cell: 1, activation: 3, seq: 9 }, "activation": Activation { cell: 1, index: 3 },
        "version": Version { cell: 1, number: 2 }, "bands": Band::ALL, "kinds": [Kind::Service, Kind::Batch],
        "causes": causes, "states": states, "exit": exit(137), "allocations": allocations, "node": node, "refusal": refusal,
        "constraint": "zone in (a,b)".parse::<model::job::Constraint>().unwrap(),
    });
    frozen("nouns", &all);
    assert_eq!(serde_json::from_value::<[Cause; 11]>(all["causes"].clone()).unwrap(), causes);
    assert_eq!(serde_json::from_value::<[State; 8]>(all["states"].clone()).unwrap(), states);
    assert_eq!(serde_json::from_value::<[Band; 4]>(all["bands"].clone()).unwrap(), Band::ALL);
    assert_eq!(serde_json::from_value::<Allocations>(all["allocations"].clone()).unwrap(), allocations);
    assert_eq!(serde_json::from_value::<NodeInfo>(all["node"].clone()).unwrap(), node);
    assert_eq!(serde_json::from_value::<Refusal>(all["refusal"].clone()).unwrap(), refusal);
}
