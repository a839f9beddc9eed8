//! Golden files of the stored record and of the runner's input.

use std::collections::BTreeMap;

use agent_core::{
    event::{Action, Event, RunId, StoreChange},
    network::addresses::TaskAddress,
    node::NodeCore,
    record::{CheckResults, Preemption, Stopping, TaskRecord, Trial},
};
use api::PROTOCOL;
use model::{
    ids::{Activation, JobKey, NodeId, TaskKey, Uid, Version},
    job::{Health, Kind, Probe},
    preemption::Victim,
    task::{Cause, Exit, State, Successor},
    time::Now,
};
use wire::{Hello, Offer, PlacerCommand, SessionId, ToAgent};

use crate::node::{script::config, spec::spec};

fn offered() -> Vec<Action> {
    let mut core = NodeCore::new(config());
    let hello = Hello {
        protocol: PROTOCOL.into(),
        placer: NodeId(1),
        activation: Activation { cell: 1, index: 3 },
        nonce: 1,
    };
    let now = Now { mono_ms: 5, wall_ms: 1_700_000_000_000 };
    core.handle(Event::Hello { hello, nonce: 2 }, now);
    let mut spec = spec("web", Kind::Service);
    spec.command = Some(vec!["/hello".into(), "--listen".into(), ":${PORT_http}".into()]);
    spec.env = [("GREETING", "hi"), ("COVEY_JOB", "another")].map(|(k, v)| (k.into(), v.into())).into();
    spec.ports = vec!["http".into()];
    spec.health = Some(Health {
        probe: Probe::Http { http: "/healthz".into(), port: "http".into(), host: Some("a.example".into()) },
        interval_ms: 2_000,
        timeout_ms: 1_000,
        failures: 3,
        start_ms: 30_000,
        start_interval_ms: None,
    });
    let offer = Offer::new(
        TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index: 2 },
        [1, 3, 4].into(),
        Version { cell: 1, number: 1 },
        spec,
    );
    let order = PlacerCommand::Offer(Box::new(offer));
    let mut actions =
        core.handle(Event::Command(ToAgent::new(SessionId { placer: 1, agent: 2 }, order)), now);
    actions.extend(core.handle(Event::Stored { ticket: 0, result: Ok(()) }, now));
    actions
}

fn record() -> TaskRecord {
    let put = offered().into_iter().find_map(|action| match action {
        Action::Store { changes, .. } => match changes.into_iter().next() {
            Some(StoreChange::PutTask(record)) => Some(*record),
            _ => None,
        },
        _ => None,
    });
    put.unwrap()
}

/// Every field, as an agent writes it. Changes must be additive: an older or newer agent reads it.
#[test]
fn record_golden() {
    let mut record = record();
    record.address = Some(TaskAddress { ip: [10, 64, 1, 2].into(), group: 10_000 });
    record.run = 3;
    record.restarts = 2;
    record.restart_at = 40;
    record.exit = Some(Exit { code: Some(1), signal: None, cause: Cause::Exited });
    record.outcome = Some(State::Failed);
    record.reason = Some("exited with code 1".into());
    record.stopping =
        Some(Stopping { reason: "scaled down".into(), sigterm_ms: Some(9), ..Stopping::default() });
    record.check_results = Some(CheckResults { run: 3, health: Some(true), ready: Some(false) });
    golden("record.json", &record);
}

/// The stored record of a task whose successor runs beside it, after an earlier successor has failed.
#[test]
fn record_with_successor_golden() {
    let mut record = record();
    let newer = TaskRecord { generation: [1, 3, 9].into(), trial: Some(Trial::On), ..record.clone() };
    record.trial = Some(Trial::Passed);
    record.failed_successor = Some(Box::new(Successor {
        generation: [1, 3, 8].into(),
        version: Version { cell: 1, number: 2 },
        restart_at: 40,
        state: State::Failed,
        failures: 2,
        reason: Some("exited with code 1".into()),
        exit: Some(Exit { code: Some(1), signal: None, cause: Cause::Exited }),
        since_ms: 1_700_000_000_000,
        symptom: None,
    }));
    record.newer = Some(Box::new(newer));
    golden("record_with_successor.json", &record);
}

/// The fields of a preemptor that waits, and of a victim.
#[test]
fn record_with_preemption_golden() {
    let mut record = record();
    let key = TaskKey { uid: Uid { cell: 1, index: 6, part: 0 }, index: 0 };
    record.preemption = Some(Box::new(Preemption {
        victims: vec![Victim { key, generation: [1, 3, 2].into(), deferred: true }],
        shortage: "too little memory".into(),
        alternatives: Some("no other node has room".into()),
    }));
    let preempted_by = Some(JobKey { owner: "bob".into(), name: "db".into() });
    record.stopping = Some(Stopping { reason: "preempted".into(), preempted_by, ..Stopping::default() });
    golden("record_with_preemption.json", &record);
}

fn golden(name: &str, record: &TaskRecord) {
    let written = serde_json::to_string_pretty(record).unwrap() + "\n";
    let path = format!("{}/tests/node/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &written).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap();
    assert_eq!(written, golden, "UPDATE=1 writes it anew");
    assert_eq!(serde_json::from_str::<TaskRecord>(&golden).unwrap(), *record);
}

/// Unknown fields of a newer agent are kept when this one writes the record again; missing fields have defaults.
#[test]
fn record_keeps_what_it_does_not_know() {
    let mut value = serde_json::to_value(record()).unwrap();
    let object = value.as_object_mut().unwrap();
    object.insert("lease".into(), serde_json::json!({ "until": 7 }));
    for optional in ["restarts", "restart_at", "failures", "ports"] {
        object.remove(optional);
    }
    let read: TaskRecord = serde_json::from_value(value).unwrap();
    assert_eq!((read.restarts, read.ports.len()), (0, 0));
    assert_eq!(serde_json::to_value(&read).unwrap()["lease"]["until"], 7);
}

#[test]
fn a_run_gets_its_identity_in_variables() {
    let start = offered().into_iter().find_map(|action| match action {
        Action::Start(start) => Some(start),
        _ => None,
    });
    let start = start.unwrap();
    let env: BTreeMap<&str, &str> = start.env.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    let want = [
        // A task on the host network has the mesh address of its node.
        ("COVEY_ADDRESS", "10.64.1.1"),
        ("COVEY_CELL", "lab"),
        ("COVEY_COUNT", "3"),
        ("COVEY_GENERATION", "1.3.4"),
        ("COVEY_GRACE_MS", "10000"),
        ("COVEY_INDEX", "2"),
        // The task's own value for this variable is ignored.
        ("COVEY_JOB", "web"),
        ("COVEY_NODE", "n1"),
        ("COVEY_OWNER", "ann"),
        ("GREETING", "hi"),
        ("PORT_http", "20000"),
    ];
    assert_eq!(env, want.into());
    assert_eq!(start.hostname, "web-2");
    assert_eq!(start.spec.command.unwrap()[2], ":${PORT_http}", "the image's variables are not known here");
}

#[test]
fn run_ids_name_bundles() {
    let text = "1.7.2-1.3.4-9";
    let run: RunId = text.parse().unwrap();
    assert_eq!((run.key.index, run.generation.seq, run.run), (2, 4, 9));
    assert_eq!(run.to_string(), text);
    for bad in ["", "1.7.2", "1.7.2-1.3.4", "1.7.2-1.3-9", "1.7.2-1.3.4-9-1", "1.7.2-1.3.4-x", "1.7-1.3.4-9"]
    {
        assert!(bad.parse::<RunId>().is_err(), "{bad}");
    }
}
