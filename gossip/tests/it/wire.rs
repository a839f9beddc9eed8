//! The format of all messages: detects changes of fields or names. `UPDATE=1` rewrites the golden file. A diff that is
//! more than an addition is a new protocol version.

use std::collections::BTreeMap;

use api::{PROTOCOL, Request};
use gossip::{
    frame::{self, FrameError},
    membership::{Health as SeenAs, MemberState, StateSync},
    peer::Peer,
};
use model::{
    ids::{Activation, Generation, JobKey, NodeId, TaskKey, Uid, Version},
    job::{Band, Health, Kind, Probe},
    node::{Allocations, NodeInfo},
    preemption::Victim,
    resources::Resources,
    task::{Cause, Exit, Report, State, TaskSpec},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use wire::{
    AgentReport, Delta, FromAgent, Hello, Offer, OfferRefusal, PlacerCommand, SessionId, ToAgent,
    UpdateRefusal, Welcome,
    peer_request::PeerRequest,
    profile::JobProfile,
    standby::{Difference, Figures, FirstReport, Greeting, StandbyReport},
};

use crate::{
    client_wire::{replies, requests},
    golden::{frozen, lines},
};

pub(crate) const KEY: TaskKey = TaskKey { uid: Uid { cell: 1, index: 7, part: 0 }, index: 2 };
const GENERATION: Generation = Generation { cell: 1, activation: 3, seq: 5 };
const SESSION: SessionId = SessionId { placer: 11, agent: 12 };
pub(crate) const VERSION: Version = Version { cell: 1, number: 4 };

fn job() -> JobKey {
    JobKey { owner: "root".into(), name: "web".into() }
}

fn state_syncs() -> Vec<StateSync> {
    let peer = Peer { rejoins: 2, ..Peer::new(NodeId(0xab), "10.0.0.1:7946".parse().unwrap(), 3) };
    let members = [SeenAs::Alive, SeenAs::Suspect, SeenAs::Dead].map(|health| MemberState {
        peer,
        incarnation: 4,
        health,
    });
    vec![
        StateSync::Compare { digest: "00000000000000ab".into() },
        StateSync::Same,
        StateSync::Members { members: members.to_vec() },
    ]
}

fn spec() -> TaskSpec {
    TaskSpec {
        job: job(),
        kind: Kind::Service,
        count: 3,
        band: Band::Production,
        priority: 250,
        image: "hello:1".into(),
        digest: format!("sha256:{}", "ab".repeat(32)),
        command: Some(vec!["/hello".into()]),
        env: BTreeMap::from([("A".into(), "b".into())]),
        request: Resources::new(250, 64 << 20),
        sizing: Default::default(),
        ports: vec!["http".into()],
        grace_ms: 10_000,
        settle_ms: 3_000,
        health: Some(Health {
            probe: Probe::Http { http: "/healthz".into(), port: "http".into(), host: None },
            interval_ms: 2_000,
            timeout_ms: 1_000,
            failures: 3,
            start_ms: 30_000,
            start_interval_ms: None,
        }),
        ready: None,
        container: Default::default(),
        estimate: true,
        restart_at: 0,
        retries: 3,
        watch_ms: 10_000,
        alloc: None,
        gate: None,
        gang: None,
        lease_ms: None,
        ceilings: None,
        has_admin_storage: false,
        is_recovery: false,
        at_most_once: false,
    }
}

fn report() -> Report {
    Report {
        state: State::Running,
        pid: Some(99),
        address: Some([10, 64, 1, 2].into()),
        other_address: Some([10, 64, 1, 3].into()),
        ports: BTreeMap::from([("http".into(), 20_000)]),
        restarts: 1,
        earlier_restarts: 0,
        healthy: Some(true),
        ready: true,
        since_ms: 1_000,
        exit: Some(Exit { code: None, signal: Some(9), cause: Cause::OomLimit }),
        ..Report::starting(KEY, GENERATION, VERSION, &spec())
    }
}

fn profile() -> JobProfile {
    JobProfile {
        job: job(),
        peak: [250_000, 510_000],
        mean: [100_000, 400_000],
        age_s: 5,
        observed_s: 86_400,
    }
}

fn commands() -> Vec<ToAgent> {
    let key = KEY;
    let generation = GENERATION;
    let offer = |profile: Option<JobProfile>| {
        Box::new(Offer { profile: profile.map(Box::new), ..Offer::new(key, generation, VERSION, spec()) })
    };
    let commands = vec![
        PlacerCommand::Offer(offer(None)),
        PlacerCommand::Stop { key, generation, reason: "the job was stopped".into(), if_down: true },
        PlacerCommand::Keep { key, generation },
        PlacerCommand::Forget { key },
        PlacerCommand::Restart { key, generation, at: 9, if_down: true },
        PlacerCommand::Heartbeat,
        PlacerCommand::UpdateInPlace(offer(None)),
        PlacerCommand::Offer(offer(Some(profile()))),
    ];
    let mut commands: Vec<ToAgent> =
        commands.into_iter().map(|command| ToAgent::new(SESSION, command)).collect();
    commands.push(ToAgent { profiles: vec![profile()], ..ToAgent::new(SESSION, PlacerCommand::Heartbeat) });
    commands.push(ToAgent::new(SESSION, PlacerCommand::EndGate { key, generation }));
    commands.push(ToAgent::new(SESSION, PlacerCommand::Release { key, generation }));
    commands.push(ToAgent::new(SESSION, PlacerCommand::Lease { key, generation, token: 7, asked_ms: 9 }));
    commands
}

fn reports() -> Vec<FromAgent> {
    let mut allocations = Allocations::default();
    allocations.add(Band::Production, &Resources::new(250, 64 << 20), &Resources::new(250, 64 << 20));
    let node = NodeInfo {
        id: NodeId(0xfeed),
        name: "n1".into(),
        addr: "10.0.0.1:7411".into(),
        version: "0.1.0".into(),
        ledger_level: 1,
        labels: BTreeMap::from([("arch".into(), "x86_64".into())]),
        capacity: Resources::new(2_000, 1 << 30),
        images: Default::default(),
        volumes: Default::default(),
        mirrors: Vec::new(),
        mirror_obstacle: None,
        failures: Vec::new(),
        findings: Vec::new(),
        shutting_down: false,
        disk_failed: false,
        network: Default::default(),
    };
    let delta = || Delta {
        allocations: allocations.clone(),
        tasks: vec![report()],
        gone: vec![KEY],
        ..Delta::default()
    };
    let key = KEY;
    let generation = GENERATION;
    let refused = [
        OfferRefusal::Short { resource: "cpu_milli".into(), wanted: 250, free: 100 },
        OfferRefusal::NoPort { free: 0 },
        OfferRefusal::Stale { seen: GENERATION },
        OfferRefusal::Busy { generation: GENERATION },
        OfferRefusal::Succeeded { exit: Exit { code: Some(0), signal: None, cause: Cause::Exited } },
        OfferRefusal::Store { why: "the disk is full".into() },
    ];
    let full = AgentReport::Full {
        node,
        allocations: allocations.clone(),
        usage: Resources::default(),
        tasks: vec![report()],
        services: Vec::new(),
    };
    let mut all =
        vec![full, AgentReport::Delta(delta()), AgentReport::Accepted { key, generation, delta: delta() }];
    all.extend(refused.map(|refused| AgentReport::Refused {
        key,
        generation,
        refused,
        delta: Delta::default(),
    }));
    all.push(AgentReport::StillReady { key, delta: Delta::default() });
    let update_refusals = [
        UpdateRefusal::Short { resource: "cpu_milli".into(), wanted: 250, free: 100 },
        UpdateRefusal::Store { why: "the disk is full".into() },
        UpdateRefusal::NeedsRestart { why: "it uses more memory than that".into() },
        UpdateRefusal::Impossible { why: "it uses more memory than that".into() },
    ];
    let version = VERSION;
    all.extend(update_refusals.map(|why| AgentReport::UpdateRefused {
        key,
        generation,
        version,
        why,
        delta: Delta::default(),
    }));
    let number = |(n, report)| FromAgent { session: SESSION, number: n as u64, report, profiles: Vec::new() };
    let mut all: Vec<FromAgent> = all.into_iter().enumerate().map(number).collect();
    let report = AgentReport::Delta(Delta::default());
    all.push(FromAgent { session: SESSION, number: all.len() as u64, report, profiles: vec![profile()] });
    let short = Allocations {
        reserved_for_prod: [("disk_bytes", 1 << 29)].into_iter().collect(),
        ..Allocations::default()
    };
    let report = AgentReport::Delta(Delta { allocations: short, ..Delta::default() });
    let ask = wire::LeaseRequest { key, generation, lease_ms: 10_000, asked_ms: 9, is_renewal: true };
    for report in [report, AgentReport::AskLease(ask)] {
        all.push(FromAgent { session: SESSION, number: all.len() as u64, report, profiles: Vec::new() });
    }
    all
}

fn hello() -> Hello {
    let activation = Activation { cell: 1, index: 3 };
    Hello { protocol: PROTOCOL.into(), placer: NodeId(0xfeed), activation, nonce: 11 }
}

fn welcomes() -> Vec<Welcome> {
    vec![Welcome::Open { session: SESSION, epoch: 2 }, Welcome::Promised(Activation { cell: 1, index: 4 })]
}

/// An offer that names victims, and the report of the preemptor and of a victim.
fn preemption() -> Vec<String> {
    let key = |index| TaskKey { uid: Uid { index: 6, ..KEY.uid }, index };
    let victim = |index, deferred| Victim { key: key(index), generation: GENERATION, deferred };
    let victims = vec![victim(0, false), victim(1, true)];
    let offer = Offer {
        victims: victims.clone(),
        alternatives: Some("no other node has room".into()),
        ..Offer::new(KEY, GENERATION, VERSION, spec())
    };
    let tasks = vec![
        Report { waits_for: victims, ..Report::starting(KEY, GENERATION, VERSION, &spec()) },
        Report { key: key(0), state: State::Stopping, preempted_by: Some(job()), ..report() },
    ];
    let report = AgentReport::Delta(Delta { tasks, ..Delta::default() });
    let sent = ToAgent::new(SESSION, PlacerCommand::Offer(Box::new(offer)));
    let answer = FromAgent { session: SESSION, number: 1, report, profiles: Vec::new() };
    [lines(vec![sent]), lines(vec![answer])].concat()
}

/// One line of JSON for each kind of message.
fn all() -> Vec<String> {
    let old = [
        lines(requests()),
        lines(replies()),
        lines(vec![hello()]),
        lines(welcomes()),
        lines(commands()),
        lines(reports()),
        lines(state_syncs()),
        preemption(),
    ];
    old.concat()
}

#[test]
fn the_wire_is_as_it_was() {
    frozen("wire", &all());
}

#[test]
fn standby_reports_are_as_they_were() {
    let AgentReport::Full { node, allocations, usage, tasks, .. } = reports().remove(0).report else {
        panic!()
    };
    let kept = vec![Some(Figures(vec![10, 1 << 20], Some(Default::default()))), None];
    let services = vec![7];
    let profiles = vec![profile()];
    let keep = PeerRequest::KeepReport(Box::new(StandbyReport { node, tasks: tasks.clone() }));
    let difference =
        Difference { session: SESSION, node: None, allocations, usage, kept, tasks, services, profiles };
    let first = vec![
        FirstReport::Whole(Box::new(reports().remove(0))),
        FirstReport::Difference(Box::new(difference)),
    ];
    let greeting = |standby| vec![Greeting { hello: hello(), standby }];
    assert_eq!(lines(greeting(None)), lines(vec![hello()]));
    frozen("standby", &[lines(vec![keep]), lines(greeting(Some(u64::MAX))), lines(first)].concat());
    survives(greeting(Some(u64::MAX)));
}

/// Adds an unknown field to each message and parses it: the message must be unchanged.
fn survives<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(messages: Vec<T>) {
    for message in messages {
        let mut value = serde_json::to_value(&message).unwrap();
        if let Value::Object(fields) = &mut value
            && fields.len() > 1
        {
            fields.insert("of_a_later_version".into(), json!({"x": 1}));
        }
        assert_eq!(serde_json::from_value::<T>(value).unwrap(), message);
    }
}

#[test]
fn unknown_fields_do_no_harm() {
    survives(state_syncs());
    survives(requests());
    survives(vec![hello()]);
    survives(commands());
    survives(reports());
}

#[tokio::test]
async fn frames_come_back_whole_and_end_cleanly() {
    let mut stream = Vec::new();
    for message in requests() {
        frame::write(&mut stream, &message).await.unwrap();
    }
    let mut rest = stream.as_slice();
    for message in requests() {
        assert_eq!(frame::read::<Request>(&mut rest).await.unwrap(), Some(message));
    }
    assert_eq!(frame::read::<Request>(&mut rest).await.unwrap(), None);
}

#[tokio::test]
async fn a_stream_cut_anywhere_inside_a_frame_is_broken_and_never_a_message() {
    let bytes = frame::encode(&hello()).unwrap();
    assert_eq!(&bytes[..4], u32::try_from(bytes.len() - 4).unwrap().to_be_bytes());
    for cut in 1..bytes.len() {
        let read = frame::read::<Hello>(&mut &bytes[..cut]).await;
        assert!(matches!(read, Err(FrameError::Broken(_))), "cut at {cut}: {read:?}");
    }
}

#[tokio::test]
async fn an_oversized_frame_is_refused_before_it_is_read() {
    let mut bytes = (frame::MAX_FRAME_BYTES as u32 + 1).to_be_bytes().to_vec();
    bytes.extend([b' '; 64]);
    let read = frame::read::<Hello>(&mut bytes.as_slice()).await;
    assert!(matches!(read, Err(FrameError::TooLong(n)) if n == frame::MAX_FRAME_BYTES + 1), "{read:?}");
    assert!(matches!(frame::encode(&"x".repeat(frame::MAX_FRAME_BYTES)), Err(FrameError::TooLong(_))));
}

#[tokio::test]
async fn garbage_is_named_as_such() {
    for garbage in ["", "{", "[]", "{\"protocol\":1}", "\u{0}\u{1}"] {
        let mut bytes = u32::try_from(garbage.len()).unwrap().to_be_bytes().to_vec();
        bytes.extend(garbage.as_bytes());
        let read = frame::read::<Hello>(&mut bytes.as_slice()).await;
        assert!(matches!(read, Err(FrameError::Malformed(_))), "{garbage:?}: {read:?}");
    }
}
