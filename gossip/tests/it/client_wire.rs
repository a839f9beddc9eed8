//! An example of each request and reply. `wire.rs` compares them with the golden file.

use api::{
    Call, JobName, LogPosition, LogStream, MoreOf, PROTOCOL, ReadVersion, Reply, Request, Secret,
    TerminalSize,
    calls::{self, RunJob},
};
use ledger::{Role, UpdateVerb};
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal, RequestId},
    resources::Resources,
};
use serde_json::json;

use crate::wire::{KEY, VERSION};

pub(crate) fn name() -> JobName {
    JobName { owner: None, name: "web".into() }
}

pub(crate) fn requests() -> Vec<Request> {
    let calls = [about_jobs(), what_if(), about_tasks(), about_images_secrets_and_alerts(), about_the_cell()];
    let request = |call| Request {
        protocol: PROTOCOL.into(),
        confirmed: false,
        principal: Some(Principal("root".into())),
        id: RequestId("0123456789abcdef0123456789abcdef".into()),
        call,
    };
    calls.into_iter().flatten().map(request).collect()
}

fn about_jobs() -> Vec<Call> {
    vec![
        Call::from(calls::ListNodes {}),
        Call::from(calls::ListJobs {}),
        Call::from(calls::ShowJob { job: JobName { owner: Some("ann".into()), name: "web".into() } }),
        Call::from(calls::ListTasks { job: None }),
        Call::from(calls::ShowTask { job: name(), index: 1 }),
        Call::from(calls::ExplainTask { job: name(), index: 1 }),
        Call::from(calls::ListEvents {
            filter: api::EventsCall {
                job: None,
                node: Some("n1".into()),
                since_ms: Some(5),
                follow: true,
                ..Default::default()
            },
        }),
        Call::from(calls::RunAll::one(
            json!({"name": "web", "task": {"image": "hello:1"}, "later": true}).into(),
            None,
            Some(ReadVersion { uid: KEY.uid, version: VERSION, revision: 4 }),
        )),
        Call::from(calls::Stop { job: name(), index: None, prune: false }),
        Call::from(calls::ControlUpdate { job: name(), verb: UpdateVerb::Promote }),
        Call::from(calls::ControlUpdate { job: name(), verb: UpdateVerb::Rollback { to: Some(4) } }),
        Call::from(calls::RunAll {
            owner: None,
            jobs: vec![RunJob { document: json!({"name": "web"}).into(), read: None, origin: None }],
            keep_images: false,
            keep_origin: false,
            again: true,
            force: false,
            rerun: false,
            left_out: Vec::new(),
            release: None,
        }),
        Call::from(calls::ListVersions { job: name() }),
        Call::from(calls::DiffJobs {
            documents: vec![json!({"name": "web"}).into()],
            owner: None,
            keep_images: false,
            builds: Vec::new(),
            replaced: Vec::new(),
        }),
        Call::from(calls::ListFits {}),
        Call::from(calls::ListProblems {}),
        Call::from(calls::SummarizeCell {}),
        Call::from(calls::FindJobs {
            filter: api::observe::summary::JobFilter {
                search: Some("we".into()),
                band: None,
                troubled: true,
            },
        }),
        Call::from(calls::SummarizeJob { job: name(), index: Some(1) }),
        Call::from(calls::SummarizeNode { node: "n1".into() }),
    ]
}

fn what_if() -> Vec<Call> {
    vec![
        Call::from(calls::Predict { change: api::WhatIfCall::Crash { nodes: vec!["rack=r1".into()] } }),
        Call::from(calls::Predict { change: api::WhatIfCall::Drain { nodes: vec!["n2".into()] } }),
        Call::from(calls::Predict {
            change: api::WhatIfCall::Add {
                count: 2,
                like: Some("n1".into()),
                capacity: Resources::new(2000, 1 << 30),
                labels: [("rack".into(), "r1".into())].into(),
            },
        }),
        Call::from(calls::Predict {
            change: api::WhatIfCall::Run { documents: vec![json!({"name": "web"}).into()], owner: None },
        }),
        Call::from(calls::PredictMore { of: MoreOf::Existing { job: name() } }),
        Call::from(calls::Predict {
            change: api::WhatIfCall::Job { job: name(), verb: api::JobVerb::Stop { index: Some(1) } },
        }),
        Call::from(calls::Predict { change: api::WhatIfCall::Undrain { node: "n2".into() } }),
        Call::from(calls::Predict {
            change: api::WhatIfCall::Label { node: "n2".into(), labels: [("rack".into(), None)].into() },
        }),
        Call::from(calls::PredictMore {
            of: MoreOf::New { document: json!({"name": "web"}).into(), owner: None },
        }),
    ]
}

fn about_tasks() -> Vec<Call> {
    vec![
        Call::from(calls::Restart { job: name(), index: Some(0) }),
        Call::from(calls::DeleteJob { job: name() }),
        Call::from(calls::Trigger { job: name() }),
        Call::from(calls::Start { job: name(), index: 0 }),
        Call::from(calls::StartAll { names: vec!["web".into()], owner: None }),
        Call::from(calls::Scale { job: name(), count: 3, read: None, shared_writes: false }),
        Call::from(calls::UnpinCount { job: name(), read: None }),
        Call::from(calls::Watch { job: name() }),
        Call::from(calls::ListEndpoints { job: Some(name()), follow: true }),
        Call::from(calls::Logs {
            job: name(),
            index: 0,
            follow: true,
            previous: false,
            tail: Some(10),
            from: Some(LogPosition { run: "1.7.2-1.3.5-0".into(), stdout: 10, stderr: 0 }),
            since_ms: None,
        }),
        Call::from(calls::Exec {
            job: name(),
            index: 0,
            command: vec!["sh".into(), "-c".into(), "id".into()],
            env: [("TERM".to_owned(), "xterm".to_owned())].into(),
            user: Some("0".into()),
            workdir: Some("/tmp".into()),
            terminal: Some(TerminalSize { rows: 24, columns: 80 }),
        }),
        Call::from(calls::PortForward { job: name(), index: 0, port: "http".into(), check: false }),
        Call::from(calls::PortForward { job: name(), index: 0, port: "http".into(), check: true }),
        Call::from(calls::CopyOut { job: name(), index: 0, path: "/etc/hosts".into(), previous: false }),
        Call::from(calls::CopyOut { job: name(), index: 0, path: "/var/log".into(), previous: true }),
        Call::from(calls::CopyIn { job: name(), index: 0, path: "/tmp".into(), all: true }),
        Call::from(calls::Logs {
            job: name(),
            index: 0,
            follow: false,
            previous: true,
            tail: None,
            from: None,
            since_ms: Some(1_790_000_000_000),
        }),
    ]
}

fn about_images_secrets_and_alerts() -> Vec<Call> {
    vec![
        Call::from(calls::LoadImage { path: "/a.tar".into(), name: Some("a:1".into()) }),
        Call::from(calls::StartBuild { stack: name(), architecture: "amd64".into() }),
        Call::from(calls::SupplyImage { job: name(), reference: "a:1".into() }),
        Call::from(calls::ImportBuild { job: name(), name: "a:1".into() }),
        Call::from(calls::UploadImage {
            name: "a:1".into(),
            share: true,
            files: vec![api::documents::images::ArchiveFile {
                path: "index.json".into(),
                digest: "sha256:00".into(),
                bytes: 1024,
            }],
        }),
        Call::from(calls::ListImages {}),
        Call::from(calls::RemoveImage { reference: "a:1".into() }),
        Call::from(calls::PullImage { reference: "a:1".into() }),
        Call::from(calls::PruneImages { unused_ms: 604_800_000, loaded: true }),
        Call::from(calls::LogInToRegistry {
            registry: "r.example.org".into(),
            user: "ann".into(),
            password: Secret("p".into()),
        }),
        Call::from(calls::LogOutOfRegistry { registry: "r.example.org".into() }),
        Call::from(calls::RemoveVolumes {
            job: name(),
            index: 2,
            name: Some("data".into()),
            on: None,
            dry_run: false,
        }),
        Call::from(calls::ListVolumes {}),
        Call::from(calls::StartEmpty { job: name(), index: 2 }),
        Call::from(calls::ShowMirror { job: name(), index: 2 }),
        Call::from(calls::SetMirrorTarget { job: name(), index: 2, to: "n2".into() }),
        Call::from(calls::VerifyVolumes { job: name(), index: 2, repair: true }),
        Call::from(calls::PromoteCopy { job: name(), index: 2, on: Some("n2".into()), accept_loss: true }),
        Call::from(calls::ListDomains {}),
        Call::from(calls::ShowStack { stack: name(), release: Some(4) }),
        Call::from(calls::ListReleases { stack: name() }),
        Call::from(calls::SummarizeStack { stack: name() }),
        Call::from(calls::DiffRelease { stack: name(), release: 4 }),
        Call::from(calls::ListSecrets {}),
        Call::from(calls::SetSecret { secret: name(), value: Secret::encode(b"p"), by_run: true }),
        Call::from(calls::RemoveSecret { secret: name() }),
        Call::from(calls::ShowSource { stack: name(), release: None }),
        Call::from(calls::ListVariables { stack: name(), release: Some(3), show_env: true }),
        Call::from(calls::ChangeStack {
            stack: name(),
            set: [("TAG".to_owned(), Secret("7".into()))].into(),
            remove: vec!["MODE".into()],
            files: [("compose.yaml".to_owned(), "services: {}".to_owned())].into(),
            read: Some(3),
            message: Some("why".into()),
        }),
        Call::from(calls::PlanStack {
            stack: name(),
            set: [("TAG".to_owned(), Secret("7".into()))].into(),
            remove: vec!["MODE".into()],
            files: [("compose.yaml".to_owned(), "services: {}".to_owned())].into(),
            read: Some(3),
        }),
        Call::from(calls::RollBackStack { stack: name(), release: Some(2) }),
        Call::from(calls::CopyStack {
            stack: name(),
            from: name(),
            live: true,
            allow: vec!["outside".into()],
            is_temporary: true,
            at_current_release: true,
        }),
        Call::from(calls::BeginCopy {
            stack: name(),
            from: name(),
            allow: Vec::new(),
            steps_until_ms: Some(1),
        }),
        Call::from(calls::RenewCopy { stack: name(), keep: true }),
        Call::from(calls::RemoveCopy { stack: name() }),
        Call::from(calls::FollowStack {
            stack: name(),
            source: ledger::stacks::Followed {
                url: "git@host:a".into(),
                every_ms: 1000,
                ..Default::default()
            },
            domain: Some("example.org".into()),
            grants: vec!["ports:8080".into()],
            credential: Some(Secret("a2V5".into())),
            public_key: Some("ssh-ed25519 AAAA".into()),
        }),
        Call::from(calls::UnfollowStack { stack: name() }),
        Call::from(calls::ShowFollowing { stack: name() }),
        Call::from(calls::ReportFollowing {
            stack: name(),
            report: ledger::stacks::Report::Listed { host_key: None, branches: vec!["feature/a".into()] },
        }),
        Call::from(calls::ListAlerts {}),
        Call::from(calls::ShowMetrics { job: name(), index: 0, select: Some("up".into()) }),
        Call::from(calls::ShowTraffic { job: name() }),
        Call::from(calls::ReadAccessLog {
            job: name(),
            tail: Some(5),
            since_ms: Some(1),
            after: Some("1-2".into()),
        }),
        Call::from(calls::SetAlerts {
            owner: Some("ann".into()),
            document: serde_json::json!({"alert": []}).into(),
        }),
        Call::from(calls::RemoveRule { rule: name() }),
        Call::from(calls::RemoveReceiver { name: "ops".into() }),
        Call::from(calls::CreateApiToken {
            hash: "ab".repeat(32),
            name: "ci".into(),
            owner: Some("ann".into()),
            stack: Some("shop".into()),
            read_only: false,
            rights: ["host.low_ports".to_owned()].into(),
            ttl_ms: 1000,
        }),
        Call::from(calls::CreateMetricsToken { hash: "ab".repeat(32), ttl_ms: 1000 }),
        Call::from(calls::ShowCaller {}),
        Call::from(calls::AddUser {
            name: "ann".into(),
            admin: false,
            read_only: true,
            link_hash: "ab".repeat(32),
        }),
        Call::from(calls::CreateLink { link_hash: "ab".repeat(32) }),
        Call::from(calls::SignIn {
            link_hash: "ab".repeat(32),
            key_hash: "cd".repeat(32),
            label: "Firefox".into(),
        }),
        Call::from(calls::SignOut { id: "cd".repeat(6) }),
        Call::from(calls::ListBrowsers { user: Some("ann".into()) }),
    ]
}

fn about_the_cell() -> Vec<Call> {
    vec![
        Call::from(calls::Diagnose {}),
        Call::from(calls::CreateHttpKey {
            options: api::http::NewKey { for_page: true, read_only: false, ttl_ms: 1000 },
        }),
        Call::from(calls::EndHttpKeys {}),
        Call::from(calls::SaveSnapshot {}),
        Call::from(calls::Freeze { for_ms: Some(7_200_000) }),
        Call::from(calls::Thaw {}),
        Call::from(calls::SetPageDomain { domain: Some("covey.example.org".into()) }),
        Call::from(calls::ShowCell {}),
        Call::from(calls::SetCell {
            images: Default::default(),
            domains: Default::default(),
            lost_after_ms: Some(1000),
            node_loss: Default::default(),
            range: None,
            logs: Default::default(),
        }),
        Call::from(calls::CreateToken {
            hash: "ab".repeat(32),
            role: Role::User,
            name: Some("ann".into()),
            uses: 1,
            ttl_ms: 86_400_000,
        }),
        Call::from(calls::Grant {
            principal: Principal("ann".into()),
            give: ["admin.jobs".to_string()].into(),
            take: ["host.path:/etc".to_string()].into(),
        }),
        Call::from(calls::ListUsers {}),
        Call::from(calls::Label {
            node: "n1".into(),
            labels: [("rack".to_owned(), Some("r1".to_owned())), ("disk".to_owned(), None)].into(),
        }),
        Call::from(calls::RemoveNode { node: "n2".into(), leaves: false, force: false }),
        Call::from(calls::RemoveNode { node: "n2".into(), leaves: true, force: false }),
        Call::from(calls::PruneNode { node: Some("n2".into()) }),
        Call::from(calls::SetLogLevel { node: "n2".into(), level: api::documents::node::LogLevel::Debug }),
        Call::from(calls::ChangeWorker { node: "n2".into(), change: calls::WorkerChange::Demote }),
        Call::from(calls::Drain { node: "n2".into(), on: true, leaves: false, deadline_ms: None }),
        Call::from(calls::Drain { node: "n2".into(), on: true, leaves: false, deadline_ms: Some(5000) }),
        Call::from(calls::UploadBinary { digest: "sha256:0f".into(), bytes: 1024 }),
        Call::from(calls::ShowUpgrade {}),
        Call::from(calls::ShowPropagation { index: Some(7), secret: Some(name()), renamed: None }),
        Call::from(calls::ControlUpgrade { step: api::upgrades::UpgradeCall::Finish }),
        Call::from(calls::ControlUpgrade {
            step: api::upgrades::UpgradeCall::Start {
                release: ledger::Release {
                    version: "0.3.0".into(),
                    level: 9,
                    binaries: Vec::new(),
                    signatures: Default::default(),
                },
                source: Some(NodeId(7)),
            },
        }),
        Call::from(calls::Leave { deadline_ms: Some(60_000) }),
        Call::from(calls::Recover {
            options: api::recovery::RecoverCall {
                dry_run: true,
                off: vec!["n2".into()],
                new_authority: false,
            },
        }),
        Call::from(calls::Trust { address: "n1:7411".into(), fingerprint: "ab".repeat(32), secret: None }),
        Call::from(calls::Resolve { verb: api::recovery::Resolution::Off, names: vec!["n1".into()] }),
        Call::from(calls::ShutDownNode {}),
        Call::from(calls::ReachNodes { addresses: vec!["192.168.2.11:7411".into()] }),
        Call::from(calls::Invite { address: "203.0.113.7:7411".into() }),
        Call::from(calls::StopHere { job: name(), index: Some(2) }),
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
            cause: None,
        }),
        Reply::NotPlacer { placer: Some(NodeId(0xab)) },
    ]
}
