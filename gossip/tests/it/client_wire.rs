//! An example of each request and reply. `wire.rs` compares them with the golden file.

use placement::{
    error::ErrorCode,
    ids::{NodeId, Principal, RequestId},
    ledger::{Refusal, Role, UpdateVerb},
    resources::Resources,
};
use serde_json::json;
use wire::{
    AttachCall, Call, ChangeCall, JobName, LogPosition, LogStream, PROTOCOL, ReadCall, ReadVersion, Reply,
    Request, RunJob, Secret, TerminalSize,
};

use crate::wire::{KEY, VERSION};

pub(crate) fn name() -> JobName {
    JobName { owner: None, name: "web".into() }
}

pub(crate) fn requests() -> Vec<Request> {
    let calls = [about_jobs(), what_if(), about_tasks(), about_images_secrets_and_alerts(), about_the_cell()];
    let request = |call| Request {
        protocol: PROTOCOL.into(),
        principal: Some(Principal("root".into())),
        id: RequestId("0123456789abcdef0123456789abcdef".into()),
        call,
    };
    calls.into_iter().flatten().map(request).collect()
}

fn about_jobs() -> Vec<Call> {
    vec![
        Call::Read(ReadCall::Nodes),
        Call::Read(ReadCall::Jobs),
        Call::Read(ReadCall::Job { job: JobName { owner: Some("ann".into()), name: "web".into() } }),
        Call::Read(ReadCall::Tasks { job: None }),
        Call::Read(ReadCall::Task { job: name(), index: 1 }),
        Call::Read(ReadCall::Why { job: name(), index: Some(1) }),
        Call::Events(wire::EventsCall {
            job: None,
            node: Some("n1".into()),
            since_ms: Some(5),
            follow: true,
            ..Default::default()
        }),
        Call::Change(ChangeCall::Run {
            document: json!({"name": "web", "task": {"image": "hello:1"}, "later": true}),
            owner: None,
            create: false,
            read: Some(ReadVersion { uid: KEY.uid, version: VERSION, revision: 4 }),
            keep_images: false,
            keep_origin: false,
            again: false,
            force: false,
        }),
        Call::Change(ChangeCall::Stop { job: name(), index: None }),
        Call::Change(ChangeCall::Update { job: name(), verb: UpdateVerb::Promote }),
        Call::Change(ChangeCall::Update { job: name(), verb: UpdateVerb::Rollback { to: Some(4) } }),
        Call::Change(ChangeCall::RunAll {
            owner: None,
            jobs: vec![RunJob { document: json!({"name": "web"}), read: None, origin: None }],
            again: true,
            force: false,
        }),
        Call::Read(ReadCall::History { job: name() }),
        Call::Read(ReadCall::Diff {
            documents: vec![json!({"name": "web"})],
            owner: None,
            keep_images: false,
        }),
        Call::Read(ReadCall::Fit),
        Call::Read(ReadCall::Problems),
        Call::Read(ReadCall::Summary),
        Call::Read(ReadCall::FindJobs(wire::summary::JobFilter {
            search: Some("we".into()),
            band: None,
            troubled: true,
        })),
        Call::Read(ReadCall::JobOverview { job: name(), index: Some(1) }),
        Call::Read(ReadCall::NodeOverview { node: "n1".into() }),
    ]
}

fn what_if() -> Vec<Call> {
    vec![
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Crash { nodes: vec!["rack=r1".into()] })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Drain { nodes: vec!["n2".into()] })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Add {
            count: 2,
            like: Some("n1".into()),
            capacity: Resources::new(2000, 1 << 30),
            labels: [("rack".into(), "r1".into())].into(),
        })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Run {
            documents: vec![json!({"name": "web"})],
            owner: None,
        })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::More { job: name() })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Job {
            job: name(),
            verb: wire::JobVerb::Stop { index: Some(1) },
        })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Undrain { node: "n2".into() })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::Label {
            node: "n2".into(),
            labels: [("rack".into(), None)].into(),
        })),
        Call::Read(ReadCall::WhatIf(wire::WhatIfCall::MoreOf {
            document: json!({"name": "web"}),
            owner: None,
        })),
    ]
}

fn about_tasks() -> Vec<Call> {
    vec![
        Call::Change(ChangeCall::Restart { job: name(), index: Some(0) }),
        Call::Change(ChangeCall::Delete { job: name() }),
        Call::Change(ChangeCall::Trigger { job: name() }),
        Call::Change(ChangeCall::Scale { job: name(), count: 3, read: None }),
        Call::Watch { job: name() },
        Call::Endpoints { job: Some(name()), follow: true },
        Call::Logs {
            job: name(),
            index: 0,
            follow: true,
            previous: false,
            tail: Some(10),
            from: Some(LogPosition { run: "1.7.2-1.3.5-0".into(), stdout: 10, stderr: 0 }),
            since_ms: None,
        },
        Call::Attach(AttachCall::Exec {
            job: name(),
            index: 0,
            command: vec!["sh".into(), "-c".into(), "id".into()],
            env: [("TERM".to_owned(), "xterm".to_owned())].into(),
            user: Some("0".into()),
            workdir: Some("/tmp".into()),
            terminal: Some(TerminalSize { rows: 24, columns: 80 }),
        }),
        Call::Attach(AttachCall::Forward { job: name(), index: 0, port: "http".into(), check: false }),
        Call::Attach(AttachCall::Forward { job: name(), index: 0, port: "http".into(), check: true }),
        Call::Attach(AttachCall::CopyOut {
            job: name(),
            index: 0,
            path: "/etc/hosts".into(),
            previous: false,
        }),
        Call::Attach(AttachCall::CopyOut { job: name(), index: 0, path: "/var/log".into(), previous: true }),
        Call::Attach(AttachCall::CopyIn { job: name(), index: 0, path: "/tmp".into(), all: true }),
        Call::Logs {
            job: name(),
            index: 0,
            follow: false,
            previous: true,
            tail: None,
            from: None,
            since_ms: Some(1_790_000_000_000),
        },
    ]
}

fn about_images_secrets_and_alerts() -> Vec<Call> {
    vec![
        Call::ImageLoad { path: "/a.tar".into(), name: Some("a:1".into()) },
        Call::ImageUpload { name: "a:1".into(), bytes: 1024 },
        Call::ImageLs,
        Call::ImageRm { reference: "a:1".into() },
        Call::ImagePull { reference: "a:1".into() },
        Call::ImagePrune { unused_ms: 604_800_000, loaded: true },
        Call::ImageLogin {
            registry: "r.example.org".into(),
            user: "ann".into(),
            password: Secret("p".into()),
        },
        Call::ImageLogout { registry: "r.example.org".into() },
        Call::VolumeRm { job: name(), index: 2, name: Some("data".into()), on: None, dry_run: false },
        Call::VolumeLs,
        Call::Change(ChangeCall::Volume { job: name(), index: 2, change: wire::VolumeChange::StartEmpty }),
        Call::SecretLs,
        Call::Change(ChangeCall::SetSecret { secret: name(), value: Secret::encode(b"p"), by_run: true }),
        Call::Change(ChangeCall::RemoveSecret { secret: name() }),
        Call::Read(ReadCall::Alerts),
        Call::Metrics { job: name(), index: 0, select: Some("up".into()) },
        Call::Change(ChangeCall::SetAlerts {
            owner: Some("ann".into()),
            document: serde_json::json!({"alert": []}),
        }),
        Call::Change(ChangeCall::RemoveRule { rule: name() }),
        Call::Change(ChangeCall::RemoveReceiver { name: "ops".into() }),
        Call::Change(ChangeCall::MetricsToken { hash: "ab".repeat(32), ttl_ms: 1000 }),
    ]
}

fn about_the_cell() -> Vec<Call> {
    vec![
        Call::Doctor,
        Call::NewHttpKey(wire::http::NewKey { for_page: true, read_only: false, ttl_ms: 1000 }),
        Call::EndHttpKeys,
        Call::Snapshot,
        Call::Change(ChangeCall::Freeze { for_ms: Some(7_200_000) }),
        Call::Change(ChangeCall::Thaw),
        Call::Read(ReadCall::Cell),
        Call::Change(ChangeCall::CellSet {
            domains: Default::default(),
            lost_after_ms: Some(1000),
            node_loss: Default::default(),
            host_network: None,
        }),
        Call::Change(ChangeCall::Token {
            hash: "ab".repeat(32),
            role: Role::User,
            name: Some("ann".into()),
            uses: 1,
            ttl_ms: 86_400_000,
        }),
        Call::Change(ChangeCall::Grant {
            principal: Principal("ann".into()),
            give: ["admin.jobs".to_string()].into(),
            take: ["host.path:/etc".to_string()].into(),
        }),
        Call::Read(ReadCall::Principals),
        Call::Change(ChangeCall::Label {
            node: "n1".into(),
            labels: [("rack".to_owned(), Some("r1".to_owned())), ("disk".to_owned(), None)].into(),
        }),
        Call::Change(ChangeCall::NodeRemove { node: "n2".into(), leaves: false, force: false }),
        Call::Change(ChangeCall::NodeRemove { node: "n2".into(), leaves: true, force: false }),
        Call::NodePrune { node: Some("n2".into()) },
        Call::Change(ChangeCall::Worker { node: "n2".into(), change: wire::worker::WorkerChange::Demote }),
        Call::Change(ChangeCall::Drain { node: "n2".into(), on: true, leaves: false, deadline_ms: None }),
        Call::Change(ChangeCall::Drain {
            node: "n2".into(),
            on: true,
            leaves: false,
            deadline_ms: Some(5000),
        }),
        Call::UpgradeUpload { digest: "sha256:0f".into(), bytes: 1024 },
        Call::UpgradeStatus,
        Call::Change(ChangeCall::Upgrade(wire::upgrade::UpgradeCall::Finish)),
        Call::Change(ChangeCall::Upgrade(wire::upgrade::UpgradeCall::Start {
            release: placement::ledger::Release { version: "0.3.0".into(), level: 9, binaries: Vec::new() },
            source: Some(NodeId(7)),
        })),
        Call::Leave { deadline_ms: Some(60_000) },
        Call::Recover(wire::recovery::RecoverCall {
            dry_run: true,
            off: vec!["n2".into()],
            new_authority: false,
        }),
        Call::Trust { address: "n1:7411".into(), fingerprint: "ab".repeat(32), secret: None },
        Call::Change(ChangeCall::Resolve {
            verb: wire::recovery::Resolution::Adopt,
            names: vec!["web".into()],
            all: false,
        }),
        Call::NodeShutdown,
        Call::StopHere { job: name(), index: Some(2) },
    ]
}

pub(crate) fn replies() -> Vec<Reply> {
    vec![
        Reply::Item(json!({"name": "web"})),
        Reply::Progress { what: "loading".into(), done: 1, total: 2 },
        Reply::Log {
            time_ms: Some(1_790_000_000_000),
            version: Some(1),
            run: "1.7.2-1.3.5-0".into(),
            stream: LogStream::Stderr,
            offset: 7,
            text: "a\n".into(),
            bytes: Vec::new(),
            lost: 3,
        },
        Reply::End,
        Reply::Error(Refusal {
            code: ErrorCode::Conflict,
            message: "it is version 4 now".into(),
            hint: Some("read it again".into()),
        }),
        Reply::NotPlacer { placer: Some(NodeId(0xab)) },
    ]
}
