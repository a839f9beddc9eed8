//! The serialized formats of logs, snapshots, records and messages. A difference here is a change of format, which
//! readers of the previous release must handle. New fields need a default.

use std::collections::BTreeMap;

use ledger::{
    Answer, Command, Completion, Entry, Expect, Ledger, RequestStamp, Role, UpdateCause, UpdateStep,
    UpdateVerb,
};
use model::{
    ids::{CellId, JobKey, NodeId, Principal, RequestId, Uid, Version},
    task::{Cause, Exit},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::golden;

/// Compares with the golden file and parses it again.
pub(crate) fn frozen<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(
    name: &str,
    value: &T,
) -> Value {
    let text = serde_json::to_string_pretty(value).unwrap() + "\n";
    golden::whole(&format!("tests/golden/{name}.json"), &text);
    assert_eq!(&serde_json::from_str::<T>(&text).unwrap(), value, "{name} is read back");
    serde_json::from_str(&text).unwrap()
}

/// Parses the value with an unknown field in each of these objects.
pub(crate) fn with_later_fields<T: DeserializeOwned + PartialEq + std::fmt::Debug>(
    written: &Value,
    at: &[&str],
    value: &T,
) {
    let mut later = written.clone();
    for pointer in at {
        let object = later.pointer_mut(pointer).and_then(Value::as_object_mut);
        object
            .unwrap_or_else(|| panic!("no object at {pointer}"))
            .insert("later".into(), json!({"deep": [1]}));
    }
    assert_eq!(&serde_json::from_value::<T>(later).unwrap(), value);
}

/// Parses and serializes the value with unknown fields in each of these objects: they are preserved.
fn keeps_later_fields<T: Serialize + DeserializeOwned>(written: &Value, at: &[&str]) {
    let mut later = written.clone();
    for pointer in at {
        later.pointer_mut(pointer).unwrap()["later"] = json!({"deep": [1], "7": null});
    }
    let read: T = serde_json::from_str(&later.to_string()).unwrap();
    assert_eq!(serde_json::to_value(&read).unwrap(), later);
}

pub(crate) fn key() -> JobKey {
    JobKey { owner: "ann".into(), name: "etl".into() }
}

pub(crate) fn exit(code: i32) -> Exit {
    Exit { code: Some(code), signal: None, cause: Cause::Exited }
}

fn entries() -> Vec<Entry> {
    let uid = Uid { cell: 1, index: 4, part: 0 };
    let version = Version { cell: 1, number: 1 };
    let images = || BTreeMap::from([("hello:1".to_string(), "sha256:0f".to_string())]);
    let document = |count| json!({"name": "etl", "kind": "batch", "count": count, "task": {"image": "hello:1", "cpu": 0.5}});
    let asked = [
        Command::submit(key(), document(4), images(), Expect::Absent),
        Command::submit(key(), document(3), images(), Expect::Version { uid, version, revision: 0 }),
        Command::Scale { job: key(), count: 4, expect: Expect::Any },
        Command::Stop { job: key(), index: Some(2) },
        Command::Restart { job: key(), index: None },
        Command::Stop { job: JobKey { owner: "ann".into(), name: "none".into() }, index: None },
    ];
    let own = [
        Command::CreateCell { cell: CellId("c0ffee".into()), name: "lab".into(), generation: 1 },
        Command::Admit { node: NodeId(0xA1), name: "h1".into() },
        Command::Activate { node: NodeId(0xA1) },
    ];
    let done = vec![
        Completion { uid, index: 0, exit: exit(0), success: true, restart_at: 8 },
        Completion { uid, index: 1, exit: exit(3), success: false, restart_at: 8 },
    ];
    let mut out: Vec<Entry> =
        own.into_iter().map(|command| Entry::new(None, 1_700_000_000_000, command)).collect();
    out.extend(asked.into_iter().enumerate().map(|(i, command)| {
        Entry::new(
            Some(RequestStamp {
                principal: Principal("ann".into()),
                id: RequestId(format!("r{i}")),
                node: None,
            }),
            1_700_000_001_000,
            command,
        )
    }));
    out.push(Entry::new(None, 1_700_000_002_000, Command::Complete { done }));
    out
}

#[test]
fn the_checks_of_tags_keep_their_format() {
    use ledger::stacks::TagOutcome;
    let outcomes = [
        ("a:1".to_owned(), TagOutcome::Settled { pinned: "sha256:0f".into() }),
        ("b:1".to_owned(), TagOutcome::Released),
        ("c:1".to_owned(), TagOutcome::Failed { text: "no route".into() }),
    ];
    frozen(
        "tag_entries",
        &[Command::CheckTags {
            stack: JobKey { owner: "ann".into(), name: "shop".into() },
            outcomes: outcomes.into(),
        }],
    );
}

#[test]
fn entries_and_answers() {
    let entries = entries();
    let written = frozen("entries", &entries);
    let inner = [
        "/0",
        "/0/command/create_cell",
        "/1/command/admit",
        "/2/command/activate",
        "/3/request",
        "/3/command/submit",
        "/3/command/submit/job",
        "/4/command/submit/expect/version",
        "/4/command/submit/expect/version/version",
        "/5/command/scale",
        "/6/command/stop",
        "/7/command/restart",
        "/9/command/complete",
        "/9/command/complete/done/0",
        "/9/command/complete/done/0/exit",
    ];
    with_later_fields(&written, &inner, &entries);

    let mut ledger = Ledger::default();
    let answers: Vec<Answer> =
        entries.iter().zip(1..).map(|(entry, index)| ledger.apply(index, entry)).collect();
    let written = frozen("answers", &answers);
    with_later_fields(&written, &["/0/done", "/3/done", "/8/refused/job/not_found"], &answers);
}

#[test]
fn entries_of_updates_and_the_record_that_they_lead_to() {
    let job = || JobKey { owner: "ann".into(), name: "web".into() };
    let submit = |image: &str| {
        Command::Submit(ledger::Submissions {
            again: image == "hello:2",
            ..ledger::Submissions::one(
                job(),
                json!({"name": "web", "count": 3, "max_unavailable": "50%", "task": {"image": image}}),
                [(image.to_string(), "sha256:0f".to_string())].into(),
                Expect::Any,
            )
        })
    };
    let uid = Uid { cell: 1, index: 3, part: 0 };
    let step = |seq, step| Command::StepUpdate { uid, update: 5, seq, step };
    let commands = [
        Command::CreateCell { cell: CellId("c0ffee".into()), name: "lab".into(), generation: 1 },
        Command::RaiseLevel { level: 2 },
        submit("hello:1"),
        Command::StepUpdate {
            uid,
            update: 0,
            seq: 0,
            step: UpdateStep::Passed { version: Version { cell: 1, number: 1 } },
        },
        submit("hello:2"),
        step(0, UpdateStep::Release { indexes: [0, 1].into(), withdrawn: Default::default() }),
        step(1, UpdateStep::NextStage),
        Command::ControlUpdate { job: job(), verb: UpdateVerb::Pause },
        Command::ControlUpdate { job: job(), verb: UpdateVerb::Resume },
        step(
            4,
            UpdateStep::Halt {
                reason: UpdateCause::TaskFailed {
                    name: "web".into(),
                    index: 0,
                    times: 1,
                    why: "oom".into(),
                    symptom: None,
                },
                index: Some(0),
            },
        ),
        submit("hello:3"),
    ];
    let entries: Vec<Entry> = commands.into_iter().map(|command| Entry::new(None, 1_000, command)).collect();
    let mut ledger = Ledger::default();
    for (index, entry) in (1..).zip(&entries) {
        let answer = ledger.apply(index, entry);
        assert!(matches!(answer, Answer::Done { changed: true, .. }), "{entry:?}: {answer:?}");
    }
    frozen("update_entries", &entries);
    let written = frozen("update_record", &*ledger.jobs[&job()]);
    keeps_later_fields::<ledger::JobRecord>(&written, &["", "/update", "/versions/0"]);
}

#[test]
fn entries_of_releases_and_the_stack_that_they_lead_to() {
    use ledger::stacks::{Edit, Failure, NewRelease, ReleaseKind, ReleaseStep, Stack};

    use crate::state::stacks::{Shop, secret, service, source, stack_key};

    let edit = Edit {
        job: "web".into(),
        path: vec!["count".into()],
        value: json!(2),
        by: Some("bob".into()),
        release: 1,
    };
    let release = NewRelease {
        read: Some(1),
        kind: ReleaseKind::Rollback { to: 1 },
        message: Some("faster".into()),
        commit: Some("0f0f0f0".into()),
        source: Some(source("{}", &["code:2"])),
        variables: Some(3),
        edits: vec![edit],
        secrets: vec![secret("shop.pw", "YWdl")],
        removed: ["old".into()].into(),
        replaced: ["older".into()].into(),
        ..NewRelease::default()
    };
    let cause = UpdateCause::NotReady { name: "web".into(), why: "oom".into() };
    let step = |step| Command::StepRelease { stack: stack_key(), release: 2, step };
    let commands = [
        Shop::submission(vec![service("web", "code:2", json!({"count": 2}))], release),
        step(ReleaseStep::Fail(Failure { job: "web".into(), index: Some(0), cause })),
        step(ReleaseStep::Return { handled: 1 }),
        step(ReleaseStep::Finish),
        Command::StepUpdate {
            uid: Uid { cell: 1, index: 3, part: 0 },
            update: 5,
            seq: 1,
            step: UpdateStep::Ready,
        },
    ];
    let entries = commands.map(|command| Entry::new(None, 1_000, command));
    assert!(entries.iter().all(|entry| entry.level == ledger::level::LEVEL_2_1));
    let written = frozen("release_entries", &entries);
    with_later_fields(&written, &["/0/command/submit_all/release", "/1/command/step_release"], &entries);

    let mut shop =
        Shop::running(["web", "old", "older"].map(|name| service(name, "code:1", json!({}))).into());
    for entry in &entries[..2] {
        shop.apply(entry.command.clone()).unwrap();
    }
    let written = frozen("stack", shop.stack());
    keeps_later_fields::<Stack>(&written, &["", "/releases/1"]);
}

#[test]
fn a_snapshot_of_the_ledger() {
    let mut ledger = Ledger::default();
    for (index, entry) in (1..).zip(&entries()) {
        ledger.apply(index, entry);
    }
    let written = frozen("ledger", &ledger);
    let inner = [
        "/cell",
        "/activation",
        "/jobs/0/0",
        "/jobs/0/1/version",
        "/jobs/0/1/finished/0",
        "/requests/ann/0",
        "/requests/ann/0/answer/done",
    ];
    with_later_fields(&written, &inner, &ledger);
    let kept = ["", "/roster/00000000000000a1", "/jobs/0/1", "/jobs/0/1/versions/0", "/jobs/0/1/document"];
    keeps_later_fields::<Ledger>(&written, &kept);
    // Unknown fields are also preserved when the record changes.
    let mut later = written;
    for pointer in ["/roster/00000000000000a1", "/jobs/0/1"] {
        later.pointer_mut(pointer).unwrap()["later"] = json!(7);
    }
    let mut read: Ledger = serde_json::from_value(later).unwrap();
    let commands = [
        Command::Admit { node: NodeId(0xA1), name: "host1".into() },
        Command::Scale { job: key(), count: 9, expect: Expect::Any },
    ];
    for command in commands {
        let answer = read.apply(read.applied + 1, &Entry::new(None, 0, command));
        assert!(matches!(answer, Answer::Done { changed: true, .. }), "{answer:?}");
    }
    assert_eq!(read.roster[&NodeId(0xA1)].unknown_fields["later"], json!(7));
    assert_eq!(read.jobs[&key()].unknown_fields["later"], json!(7));
}

fn assert_formats(cases: impl IntoIterator<Item = (Command, Value)>) {
    for (command, written) in cases {
        assert_eq!(json!(Entry::new(None, 0, command.clone()))["command"], written);
        assert_eq!(serde_json::from_value::<Command>(written).unwrap(), command);
    }
}

#[test]
fn a_job_on_its_own_is_written_under_another_name_than_a_list() {
    let one = ledger::Submissions::one(key(), json!({"name": "etl"}), BTreeMap::new(), Expect::Any);
    let written = json!({"job": key(), "document": {"name": "etl"}, "images": {}, "expect": "any"});
    let mut forced = written.clone();
    forced["force"] = json!(true);
    assert_formats([
        (Command::submit_all(one.jobs.clone()), json!({"submit_all": {"jobs": [written]}})),
        (Command::Submit(one.clone()), json!({"submit": written})),
        (Command::Submit(ledger::Submissions { force: true, ..one }), json!({"submit": forced})),
    ]);
    assert!(serde_json::from_value::<Command>(json!({"submit": {"job": key()}})).is_err());
}

#[test]
fn commands_about_the_current_count() {
    let uid = Uid { cell: 1, index: 7, part: 0 };
    let reason = model::job::scaling::ScaleReason::HighLoad { load_milli: 2500 };
    let proposal = json!({"uid": uid, "from": 2, "count": 4, "reason": {"high_load": {"load_milli": 2500}}});
    assert_formats([
        (
            Command::Autoscale { jobs: vec![ledger::Autoscale { uid, from: 2, count: 4, reason }] },
            json!({"autoscale": {"jobs": [proposal]}}),
        ),
        (
            Command::Unpin { job: key(), expect: Expect::Any },
            json!({"unpin": {"job": key(), "expect": "any"}}),
        ),
    ]);
}

#[test]
fn a_drain_with_a_deadline_is_read_as_earlier_releases_have_written_it() {
    let stored = json!({"drain_within": {"node": "00000000000000a1", "within_ms": 5}});
    let drain = Command::Drain { node: NodeId(0xA1), on: true, leaves: false, within_ms: Some(5) };
    assert_eq!(serde_json::from_value::<Command>(stored).unwrap(), drain);
}

#[test]
fn commands_about_the_cell() {
    let labels = BTreeMap::from([("rack".to_string(), Some("r1".to_string())), ("disk".to_string(), None)]);
    let node = NodeId(0xA1);
    assert_formats([
        (Command::Remove { node, proof: None }, json!({"remove": {"node": "00000000000000a1"}})),
        (
            Command::Remove { node, proof: Some("30".into()) },
            json!({"remove": {"node": "00000000000000a1", "proof": "30"}}),
        ),
        (Command::drain(node, true), json!({"drain": {"node": "00000000000000a1", "on": true}})),
        (
            Command::Drain { node, on: true, leaves: true, within_ms: None },
            json!({"drain": {"node": "00000000000000a1", "on": true, "leaves": true}}),
        ),
        (
            Command::Drain { node, on: true, leaves: false, within_ms: Some(5) },
            json!({"drain": {"node": "00000000000000a1", "on": true, "within_ms": 5}}),
        ),
        (
            Command::Label { node, labels },
            json!({"label": {"node": "00000000000000a1", "labels": {"disk": null, "rack": "r1"}}}),
        ),
        (
            Command::Address { node, addr: "10.0.0.1:7411".into(), key_hash: None },
            json!({"address": {"node": "00000000000000a1", "addr": "10.0.0.1:7411"}}),
        ),
        (
            Command::Token {
                hash: "5a".into(),
                role: Role::User,
                name: Some("ann".into()),
                uses: 1,
                ttl_ms: 9,
            },
            json!({"token": {"hash": "5a", "role": "user", "name": "ann", "uses": 1, "ttl_ms": 9}}),
        ),
        (
            Command::Join { node, name: "h1".into(), token_hash: "5a".into(), addr: None },
            json!({"join": {"node": "00000000000000a1", "name": "h1", "token_hash": "5a"}}),
        ),
        (
            Command::Login { key_hash: "f0".into(), token_hash: "5a".into() },
            json!({"login": {"key_hash": "f0", "token_hash": "5a"}}),
        ),
        (
            Command::Grant {
                principal: Principal("ann".into()),
                give: ["admin.jobs".to_string()].into(),
                take: Default::default(),
            },
            json!({"grant": {"principal": "ann", "give": ["admin.jobs"]}}),
        ),
    ]);
}

#[test]
fn settings_of_the_cell() {
    assert_formats([
        (
            Command::Set {
                images: Default::default(),
                domains: Default::default(),
                lost_after_ms: Some(500),
                node_loss: Default::default(),
                range: None,
                logs: Default::default(),
            },
            json!({"set": {"lost_after_ms": 500}}),
        ),
        (
            Command::Set {
                images: Default::default(),
                domains: Default::default(),
                lost_after_ms: None,
                node_loss: Default::default(),
                range: None,
                logs: Default::default(),
            },
            json!({"set": {}}),
        ),
        (
            Command::Set {
                images: Default::default(),
                domains: Default::default(),
                lost_after_ms: None,
                node_loss: Default::default(),
                range: "10.61.0.0/16".parse().ok(),
                logs: Default::default(),
            },
            json!({"set": {"range": "10.61.0.0/16"}}),
        ),
    ]);
}

/// Tokens and logins in a snapshot, and the answers to them.
#[test]
fn access() {
    let hash = "5a".repeat(32);
    let key_hash = "f0".repeat(32);
    let token_hash = hash.clone();
    let node = NodeId(0xA1);
    let nodes = "5b".repeat(32);
    let commands = [
        Command::CreateCell { cell: CellId("c0ffee".into()), name: "lab".into(), generation: 1 },
        Command::Token { hash, role: Role::User, name: Some("ann".into()), uses: 2, ttl_ms: 60_000 },
        Command::Token { hash: nodes.clone(), role: Role::Node, name: None, uses: 1, ttl_ms: 60_000 },
        Command::Login { key_hash, token_hash },
        Command::Join { node, name: "h1".into(), token_hash: nodes, addr: Some("10.0.0.1:7411".into()) },
        Command::Set {
            images: Default::default(),
            domains: Default::default(),
            lost_after_ms: Some(500),
            node_loss: Default::default(),
            range: None,
            logs: Default::default(),
        },
    ];
    let mut ledger = Ledger::default();
    let mut answers = Vec::new();
    for (command, index) in commands.into_iter().zip(1..) {
        let request = Some(RequestStamp {
            principal: Principal("root".into()),
            id: RequestId(format!("r{index}")),
            node: None,
        });
        answers.push(ledger.apply(index, &Entry::new(request, 1_700_000_000_000, command)));
    }
    ledger.requests.clear();
    let written = frozen("access", &json!({"ledger": ledger, "answers": answers}));
    assert_eq!(serde_json::from_value::<Ledger>(written["ledger"].clone()).unwrap(), ledger);
    assert_eq!(serde_json::from_value::<Vec<Answer>>(written["answers"].clone()).unwrap(), answers);
    let token = format!("/tokens/{}", "5a".repeat(32));
    keeps_later_fields::<Ledger>(&written["ledger"], &["/settings", "/principals/ann", &token]);
}

#[test]
fn the_key_of_a_member() {
    let key_hash = Some("f0".repeat(32));
    let member = ledger::Member { key_hash: key_hash.clone(), ..Default::default() };
    frozen(
        "member_key",
        &(Command::Address { node: NodeId(0xA1), addr: "10.0.0.1:7411".into(), key_hash }, member),
    );
}

#[test]
fn entries_about_the_time() {
    use ledger::ClockStep;
    frozen("clock", &[Command::Clock(ClockStep::Correct), Command::Clock(ClockStep::Expire { until_ms: 1 })]);
}

#[test]
fn entries_about_the_loss_of_nodes() {
    let node_loss = ledger::NodeLossSettings {
        brake_nodes: Some(3),
        brake_rate: Some(5),
        rebalance_after_ms: Some(1_000),
        recover_after_ms: None,
    };
    let set = Command::Set {
        images: Default::default(),
        domains: Default::default(),
        lost_after_ms: None,
        range: None,
        node_loss,
        logs: Default::default(),
    };
    frozen("node_loss", &[set, Command::Rebalancing(true)]);
}

#[test]
fn workers_and_their_entries() {
    use ledger::{Entrusted, EntrustedTask, Worker, WorkerStep};
    let job = JobKey { owner: "ann".into(), name: "db".into() };
    let key = "1.7.0".parse().unwrap();
    let generation = [1, 3, 5].into();
    let limit = model::resources::Resources::new(100, 1 << 20);
    let task = EntrustedTask {
        volumes: Some((job.clone(), 0)),
        job,
        generation,
        version: Default::default(),
        band: model::job::Band::Batch,
        request: limit.clone(),
        grace_ms: 10_000,
        lease_ms: Some(5_000),
        secrets: ["pw".into()].into(),
        images: [("db:1".into(), "sha256:0f".into())].into(),
    };
    let mut entrusted = Entrusted { ended: [(key, generation)].into(), ..Entrusted::default() };
    entrusted.add(key, &task);
    let worker = Worker { capacity: Some(limit.clone()), arch: Some("x86_64".into()) };
    let steps = [
        WorkerStep::GiveUpVote,
        WorkerStep::Demote { worker: worker.clone(), entrusted },
        WorkerStep::Promote,
        WorkerStep::Pin(worker),
        WorkerStep::SetCapacity(limit),
        WorkerStep::Entrust([(key, task)].into()),
        WorkerStep::Withdraw(vec![(key, generation)]),
    ];
    frozen("workers", &steps.map(|step| Command::Worker(NodeId(2), step)));
}

#[test]
fn leases_and_their_entries() {
    use ledger::{Holder, Lease, LeaseChanges, Leases};
    let job = JobKey { owner: "ann".into(), name: "db".into() };
    let key = "1.7.0".parse().unwrap();
    let holder = Holder { job, key, generation: [1, 3, 5].into(), node: NodeId(2), lease_ms: 10_000 };
    let ended = vec![Lease { holder: holder.clone(), token: 1_000_000_000_009 }];
    let leases = Leases::from(ended.clone());
    let placer = model::ids::Activation { cell: 1, index: 3 };
    let entry = Command::Leases(LeaseChanges { placer, ended, granted: vec![holder] });
    let written = frozen("leases", &json!({"leases": leases, "entry": entry}));
    assert_eq!(serde_json::from_value::<Leases>(written["leases"].clone()).unwrap(), leases);
}

#[test]
fn volumes() {
    use ledger::{VolumeChange, VolumeCopy, VolumeStep, VolumeUpdate};
    use model::volume::VolumeKey;

    let mut world = crate::world::three();
    let key = VolumeKey { job: crate::world::job("ann", "db"), index: 0 };
    let copy = VolumeCopy { node: NodeId(2), generation: world.generation(5), names: ["data".into()].into() };
    let change = VolumeChange::Current { copy, stack: Some("shop".into()) };
    let update = VolumeUpdate { key: key.clone(), revision: None, change };
    let entries = [VolumeStep::Update(vec![update]), VolumeStep::SetAside(key)].map(Command::Volumes);
    entries.iter().for_each(|command| world.entry(command.clone()));
    let written = frozen("volumes", &json!({"entries": entries, "volumes": world.ledger.volumes}));
    let read: ledger::Volumes = serde_json::from_value(written["volumes"].clone()).unwrap();
    assert_eq!(read, world.ledger.volumes);
}

#[test]
fn mirror_positions() {
    use ledger::{MirrorChange, PairChange};
    use model::mirror::{Epoch, Position};
    let position = Position { epoch: Epoch(4), writes: 17 };
    let changes = vec![
        MirrorChange::Acknowledged(position),
        MirrorChange::Pair { revision: 5, change: PairChange::Begin(position) },
        MirrorChange::Verified { revision: 6, differing_bytes: 1 << 20 },
        MirrorChange::SetAside { node: NodeId(2), bytes: 1 << 30, epoch: Epoch(3) },
    ];
    frozen("mirror_positions", &changes);
}

#[test]
fn mirrors() {
    use ledger::{MirrorChange, MirrorStep, PairChange, VolumeChange, VolumeCopy, VolumeStep, VolumeUpdate};
    use model::{mirror::MirrorId, volume::VolumeKey};

    let mut world = crate::world::three();
    let key = VolumeKey { job: crate::world::job("ann", "db"), index: 0 };
    let copy = VolumeCopy { node: NodeId(2), generation: world.generation(5), names: ["data".into()].into() };
    let change = VolumeChange::Current { copy, stack: None };
    let update = VolumeUpdate { key: key.clone(), revision: None, change };
    world.entry(Command::Volumes(VolumeStep::Update(vec![update])));
    let changes = [
        MirrorChange::Create { node: NodeId(2), bytes: 1 << 30, as_of: 9 },
        MirrorChange::Pair { revision: 1, change: PairChange::SetSecondary(NodeId(1)) },
        MirrorChange::Pair { revision: 2, change: PairChange::SetSecondary(NodeId(3)) },
        MirrorChange::Pair { revision: 3, change: PairChange::MarkInSync },
        MirrorChange::Grow(2 << 30),
        MirrorChange::MoveTo(Some(NodeId(3))),
        MirrorChange::HandOver(true),
    ];
    let entries =
        changes.map(|change| Command::Mirror(MirrorStep { key: key.clone(), id: MirrorId(7), change }));
    entries.iter().for_each(|command| world.entry(command.clone()));
    frozen("mirrors", &json!({"entries": entries, "volumes": world.ledger.volumes}));
}

#[test]
fn entries_about_signing_in() {
    let steps = [
        ledger::SignInStep::AddUser { admin: false, read_only: true, link_hash: "5a".into() },
        ledger::SignInStep::Link { link_hash: "5a".into() },
        ledger::SignInStep::Redeem { link_hash: "5a".into(), key_hash: "f0".into(), label: "Firefox".into() },
        ledger::SignInStep::SignOut { login: "f0:browser".into() },
    ];
    frozen("sign_in_entries", &steps.map(|step| Command::SignIn { user: Principal("ann".into()), step }));
}

#[test]
fn entries_about_following() {
    use ledger::stacks::{Attempt, FollowStep, Report, Tried};

    use crate::state::stacks::{following::begin, stack_key};
    let tried = |outcome| FollowStep::Report(Report::Tried(Tried { commit: "abc".into(), outcome }));
    let mut first = begin(true);
    if let FollowStep::Begin(new) = &mut first {
        new.following.source.url = "git@host:a".into();
    }
    let steps = [
        first,
        FollowStep::Report(Report::Listed { host_key: Some("key".into()), branches: Vec::new() }),
        FollowStep::Report(Report::Unreachable { text: "no".into() }),
        tried(Attempt::Running),
        tried(Attempt::Released { kept_changes: vec!["web: count".into()] }),
        tried(Attempt::Failed { text: "no".into(), missing_variables: Vec::new() }),
        FollowStep::End,
    ];
    frozen("follow_entries", &steps.map(|step| Command::Follow { stack: stack_key(), step }));
}

#[test]
fn entries_about_copies_of_stacks() {
    use ledger::stacks::{CopyStep, NewCopy};

    use crate::state::stacks::{secret, stack_key};
    let new = NewCopy {
        original: "prod".into(),
        allow: vec!["outside".parse().unwrap()],
        variables: Some(secret("shop.covey-variables", "YWdl")),
        steps_until_ms: Some(1),
    };
    let steps = [
        CopyStep::Begin(new),
        CopyStep::Renew { keep: true },
        CopyStep::End,
        CopyStep::Expire,
        CopyStep::Forget,
        CopyStep::Previews { branches: vec!["feature/a".into()] },
    ];
    frozen("copy_entries", &steps.map(|step| Command::Copy { stack: stack_key(), step }));
}
