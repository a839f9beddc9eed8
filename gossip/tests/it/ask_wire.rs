//! The format of requests between nodes. `UPDATE=1` rewrites the golden file.

use std::collections::{BTreeMap, BTreeSet};

use api::{Call, JobName, PROTOCOL, Request, calls};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Activation, JobKey, NodeId, Principal, RequestId, TaskKey, Uid},
    job::Band,
    node::{Allocations, NodeInfo},
    resources::Resources,
    task::{Cause, ResourcePressure},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use wire::{
    diagnosis::Orphan,
    load::{LoadQuery, MetricLoad, NodeLoad, ProxiedLoad, TaskLoad, TaskQuery},
    observe::{monitoring::RuleFigures, usage::EndedRuns},
    peer_request::{
        ForwardTarget, ForwardedRequest, NodeSnapshot, PeerRequest, PeerResponse, RunList, SealedSecret,
        VolumeList, VolumeSelector,
        monitoring::{MonitoringRequest, MonitoringResponse},
        recovery::RecoveryRequest,
        upgrades::UpgradeRequest,
    },
    recovery::ReportPart,
};

use crate::golden::{frozen, lines};

const TASK: TaskKey = TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index: 2 };

fn passed() -> Vec<ForwardedRequest> {
    let request = |call| Request {
        protocol: PROTOCOL.into(),
        confirmed: false,
        principal: Some(Principal("ann".into())),
        id: RequestId("0123456789abcdef0123456789abcdef".into()),
        call,
    };
    let run = Call::from(calls::RunAll::one(json!({"name": "web"}).into(), None, None));
    let logs = Call::from(calls::Logs {
        job: JobName { owner: None, name: "web".into() },
        index: 2,
        follow: true,
        previous: false,
        tail: None,
        from: None,
        since_ms: None,
    });
    let images = BTreeMap::from([("hello:1".into(), format!("sha256:{}", "ab".repeat(32)))]);
    vec![
        ForwardedRequest {
            request: request(run),
            to: ForwardTarget::Placer,
            images: Some(images),
            rights: None,
            task: None,
            run: None,
        },
        ForwardedRequest {
            request: request(logs),
            to: ForwardTarget::Node,
            images: None,
            rights: None,
            task: Some(TASK),
            run: Some("1.7.2-1.3.5-0".into()),
        },
    ]
}

fn questions() -> Vec<PeerRequest> {
    let job = JobKey { owner: "ann".into(), name: "db".into() };
    let of = VolumeSelector { job, index: 2, name: Some("data".into()) };
    vec![
        PeerRequest::PullLedger {
            after: 7,
            wait_ms: 500,
            level: 1,
            generation: Default::default(),
            changed_ms: None,
        },
        PeerRequest::Snapshot,
        PeerRequest::Runs { task: TASK, job: None },
        PeerRequest::Runs { task: TASK, job: Some(of.job.clone()) },
        PeerRequest::Volumes { of, remove: true },
        PeerRequest::LastLine { task: TASK },
        PeerRequest::Monitoring(MonitoringRequest::Metrics { task: TASK, select: Some("up".into()) }),
        PeerRequest::Monitoring(MonitoringRequest::Figures),
        PeerRequest::Monitoring(MonitoringRequest::Load(LoadQuery {
            tasks: vec![TaskQuery {
                key: TASK,
                generation: Default::default(),
                metric: Some("queue".into()),
            }],
            proxied: vec![Default::default()],
        })),
        PeerRequest::Monitoring(MonitoringRequest::TakeAlerts(Default::default())),
        PeerRequest::Monitoring(MonitoringRequest::Traffic { job: Default::default() }),
        PeerRequest::Monitoring(MonitoringRequest::AccessLog {
            job: Default::default(),
            query: Default::default(),
        }),
        PeerRequest::Secret { task: TASK, name: "pw".into(), recipient: "age1".into(), have: 7, part: None },
        PeerRequest::LogHeaders { url: "http://logs".into(), recipient: "age1".into() },
        PeerRequest::EndOrphans,
        PeerRequest::Latency,
        PeerRequest::ConfirmApplied { index: 7, jobs: Vec::new() },
        PeerRequest::Worker(wire::peer_request::worker::WorkerRequest::PullPart {
            after: 7,
            wait_ms: 100,
            generation: Default::default(),
        }),
        PeerRequest::Worker(wire::peer_request::worker::WorkerRequest::Credentials),
        PeerRequest::Worker(wire::peer_request::worker::WorkerRequest::Drain),
        PeerRequest::Worker(wire::peer_request::worker::WorkerRequest::Remove),
        PeerRequest::Upgrade(UpgradeRequest::Switch { id: 7 }),
        PeerRequest::Upgrade(UpgradeRequest::Binary { digest: "sha256:0f".into() }),
        PeerRequest::Upgrade(UpgradeRequest::KnownLevel),
        PeerRequest::StoreAudit { entries: Vec::new() },
        PeerRequest::Audit { filter: Default::default(), after: [(NodeId(7), 9)].into() },
        PeerRequest::Recovery(RecoveryRequest::Standing),
        PeerRequest::Recovery(RecoveryRequest::Claim { number: 2 }),
        PeerRequest::Recovery(RecoveryRequest::Ledger),
        PeerRequest::Recovery(RecoveryRequest::Report {
            generation: ledger::CellGeneration { number: 2, by: Some(NodeId(7)) },
            part: ReportPart::End,
        }),
    ]
}

fn told() -> Vec<PeerResponse> {
    let node = NodeInfo {
        id: NodeId(0xfeed),
        name: "n1".into(),
        addr: "10.0.0.1:7411".into(),
        version: "0.1.0".into(),
        ledger_level: 1,
        labels: BTreeMap::new(),
        capacity: Resources::new(2_000, 1 << 30),
        images: BTreeSet::new(),
        volumes: Default::default(),
        mirrors: Vec::new(),
        mirror_obstacle: None,
        failures: Vec::new(),
        shutting_down: false,
        disk_failed: false,
        network: Default::default(),
        findings: vec![model::problem::Problem {
            kind: model::problem::ProblemKind::NoConnection,
            cause: "n1 does not reach n2".into(),
            hint: "let UDP through".into(),
            peer: Some(NodeId(2)),
            since_ms: Some(5),
            ..Default::default()
        }],
    };
    let own = NodeSnapshot {
        node,
        allocations: Allocations::default(),
        usage: Resources::default(),
        tasks: Vec::new(),
        promise: Activation { cell: 1, index: 3 },
        applied: 9,
        voter: true,
        ended: vec![EndedRuns {
            band: Band::Free,
            cause: Cause::Reclaimed,
            hour: 1,
            day: 3,
            told: 2,
            notified: 2,
        }],
        pressure: BTreeMap::from([(
            Band::Batch,
            ResourcePressure { waits_for_cpu_permille: Some(900), ..ResourcePressure::default() },
        )]),
    };
    vec![
        PeerResponse::Entries {
            first: 8,
            entries: vec![json!({"x": 1})],
            voters: [].into(),
            voters_index: 0,
        },
        PeerResponse::Entries { first: 8, entries: vec![], voters: [NodeId(0xA1)].into(), voters_index: 0 },
        PeerResponse::Entries { first: 8, entries: vec![], voters: [NodeId(0xA1)].into(), voters_index: 5 },
        PeerResponse::LedgerPart { text: "{}".into(), last: true },
        PeerResponse::Standing(Default::default()),
        PeerResponse::Snapshot(Box::new(own)),
        PeerResponse::Runs(RunList {
            newest: Some("1.7.2-1.3.5-0".into()),
            runs: vec!["1.7.2-1.3.5-0".into()],
            left: Some("1.7.2-1.3.5-0".into()),
        }),
        PeerResponse::Monitoring(MonitoringResponse::Metrics(Box::default())),
        PeerResponse::Monitoring(MonitoringResponse::Figures(vec![RuleFigures {
            job: JobKey { owner: "ann".into(), name: "web".into() },
            rule: "slow".into(),
            above: 1,
            within: 2,
            held_ms: 10_000,
            text: "web/0: p99 is 300, above 200".into(),
        }])),
        PeerResponse::Monitoring(MonitoringResponse::Taken),
        PeerResponse::Monitoring(MonitoringResponse::Load(NodeLoad {
            tasks: vec![TaskLoad { key: TASK, cpu_milli: Some(700), metric: Some(MetricLoad::Gauge(2_500)) }],
            proxied: vec![ProxiedLoad { job: Default::default(), per_second_milli: 1_500 }],
        })),
        PeerResponse::Monitoring(MonitoringResponse::Traffic(Default::default())),
        PeerResponse::Monitoring(MonitoringResponse::AccessLog(Default::default())),
        PeerResponse::LastLine { text: "no database".into() },
        PeerResponse::Secret(SealedSecret { index: 9, sealed: Some("YWdl".into()) }),
        PeerResponse::Volumes(VolumeList { names: vec!["data".into()], bytes: 4096 }),
        PeerResponse::Refused(Refusal {
            code: ErrorCode::Invalid,
            message: "no".into(),
            hint: None,
            cause: None,
        }),
        PeerResponse::Switch(wire::upgrades::Switch::Well),
        PeerResponse::Switch(wire::upgrades::Switch::Failed("why".into())),
        PeerResponse::KnownLevel(wire::upgrades::KnownLevel { level: 8, for_ms: 5 }),
        PeerResponse::Orphans(vec![Orphan { node: NodeId(9), dir: "/var/lib/covey".into(), containers: 2 }]),
    ]
}

#[test]
fn the_wire_is_as_it_was() {
    frozen("ask", &[lines(passed()), lines(questions()), lines(told())].concat());
}

#[test]
fn unknown_fields_do_no_harm() {
    fn survives<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(messages: Vec<T>) {
        for message in messages {
            let mut value = serde_json::to_value(&message).unwrap();
            for part in ["request", "own", "entries", "part", "runs", "refused"] {
                if let Some(fields) = value.get_mut(part).and_then(Value::as_object_mut) {
                    fields.insert("of_a_later_version".into(), json!({"x": 1}));
                }
            }
            assert_eq!(serde_json::from_value::<T>(value).unwrap(), message);
        }
    }
    survives(passed());
    survives(told());
}
