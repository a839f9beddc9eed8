//! What a call asks for, and on whose job.

use std::fmt::Display;

use placement::{job::Job, ledger::UpdateVerb};
use serde::Serialize;
use serde_json::{Value, json};

use super::Verb;
use crate::{
    AttachCall, Call, ChangeCall, JobName, ReadCall, WhatIfCall,
    backup::{BackupCall, BackupChange, FilesRequest, VolumeVerb},
    rotation::RotateCall,
    upgrade::UpgradeCall,
    worker::WorkerChange,
};

/// A call as the access check and the audit log see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    pub verb: Verb,
    /// The owner of the jobs. If the call names none: who asks.
    pub owner: String,
    /// For people. Never documents, variables or passwords.
    pub arguments: String,
}

impl Action {
    /// `user`: who asks.
    pub fn of(call: &Call, user: &str) -> Action {
        let by = Asker(user);
        match call {
            Call::Read(call) => by.read(call),
            Call::Change(call) => by.change(call),
            Call::Attach(call) => by.attach(call),
            Call::Usage { .. } | Call::Series(_) | Call::UsageSince(_) => by.asks(Verb::Usage),
            Call::Sql(_) | Call::SqlCatalog => by.asks(Verb::Sql),
            Call::Export(_) => by.asks(Verb::Export),
            Call::Top => by.asks(Verb::Top),
            Call::Advise { .. } => by.asks(Verb::Advise),
            Call::Events { .. } => by.asks(Verb::Events),
            Call::Audit { .. } => by.asks(Verb::Audit),
            Call::Endpoints { .. } => by.asks(Verb::Endpoints),
            Call::Watch { job } => by.on(Verb::Watch, job, None),
            Call::Logs { job, index, .. } => by.on(Verb::Logs, job, Some(*index)),
            Call::Metrics { job, index, .. } => by.on(Verb::Metrics, job, Some(*index)),
            Call::ImageLoad { path, name } => by.asks(Verb::ImageLoad).with(path).each("--name ", name),
            Call::ImageUpload { name, .. } => by.asks(Verb::ImageUpload).with(name),
            Call::ImageLs => by.asks(Verb::ImageLs),
            Call::SecretLs => by.asks(Verb::SecretLs),
            Call::ImagePorts { reference } => by.asks(Verb::ImageLs).with(reference),
            Call::ImageRm { reference } => by.asks(Verb::ImageRm).with(reference),
            Call::ImagePull { reference } => by.asks(Verb::ImagePull).with(reference),
            Call::ImagePrune { loaded, .. } => by.asks(Verb::ImagePrune).flag("--loaded", *loaded),
            Call::ImageLogin { registry, user, .. } => by.asks(Verb::ImageLogin).with(registry).with(user),
            Call::ImageLogout { registry } => by.asks(Verb::ImageLogout).with(registry),
            Call::VolumeLs => by.asks(Verb::VolumeLs),
            Call::VolumeRm { job, index, name, on, dry_run } => {
                let action = by.on(Verb::VolumeRm, job, Some(*index)).each("", name).each("--on ", on);
                action.each("", dry_run.then_some("(dry run)"))
            }
            Call::NewHttpKey(options) => by.asks(Verb::UiKey).fields(options),
            Call::EndHttpKeys => by.asks(Verb::UiEnd),
            Call::Snapshot => by.asks(Verb::SnapshotSave),
            Call::Backup(call) => by.backup(call),
            Call::Doctor => by.asks(Verb::Doctor),
            Call::UpgradeUpload { digest, .. } => by.asks(Verb::Upgrade).with("upload").with(digest),
            Call::UpgradeStatus => by.asks(Verb::UpgradeStatus),
            Call::Rotation { .. } => by.asks(Verb::Cell),
            Call::NodePrune { node } => by.asks(Verb::NodePrune).each("", node),
            Call::StopHere { job, index } => by.on(Verb::StopHere, job, *index),
            Call::NodeShutdown => by.asks(Verb::NodeShutdown),
            Call::Leave { .. } => by.asks(Verb::Leave),
            Call::Recover(call) => by.asks(Verb::Recover).fields(call),
            Call::Trust { address, fingerprint, .. } => {
                by.asks(Verb::Recover).each("", ["trust", address, fingerprint])
            }
        }
    }

    /// The same for a change.
    pub fn of_change(call: &ChangeCall, user: &str) -> Action {
        Asker(user).change(call)
    }

    fn with(mut self, argument: impl Display) -> Action {
        let space = if self.arguments.is_empty() { "" } else { " " };
        self.arguments += &format!("{space}{argument}");
        self
    }

    fn each(self, prefix: &str, arguments: impl IntoIterator<Item = impl Display>) -> Action {
        arguments.into_iter().fold(self, |action, argument| action.with(format_args!("{prefix}{argument}")))
    }

    fn flag(self, name: &str, is_set: bool) -> Action {
        self.each("", is_set.then_some(name))
    }

    /// `KEY=VALUE` for each field that has a value.
    fn fields(self, table: impl Serialize) -> Action {
        let table = json!(table);
        let set = table.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        self.each("", set.map(|(key, value)| format!("{key}={value}")))
    }
}

struct Asker<'a>(&'a str);

impl Asker<'_> {
    fn asks(&self, verb: Verb) -> Action {
        Action { verb, owner: self.0.into(), arguments: String::new() }
    }

    fn on(&self, verb: Verb, job: &JobName, index: Option<u32>) -> Action {
        let owner = job.owner.as_deref().unwrap_or(self.0);
        let index = index.map(|index| format!("/{index}")).unwrap_or_default();
        Asker(owner).asks(verb).with(format_args!("{owner}/{}{index}", job.name))
    }

    /// The agent makes an image of a file when it resolves the name, so also for a `diff`.
    fn submits<'a>(
        &self,
        verb: Verb,
        owner: Option<&str>,
        documents: impl Iterator<Item = &'a Value> + Clone,
    ) -> Action {
        let mut jobs = documents.clone().filter_map(|document| Job::from_submission(document).ok());
        let has_file = jobs.any(|job| job.images().iter().any(|image| image.starts_with("file://")));
        let owner = owner.unwrap_or(self.0);
        let names = documents.filter_map(|document| document["name"].as_str());
        Asker(owner).asks(if has_file { Verb::FileImage } else { verb }).each(&format!("{owner}/"), names)
    }

    /// The agent sends requests to a receiver as root, so only admins may name one.
    fn sets_alerts(&self, owner: Option<&str>, document: &Value) -> Action {
        let verb = if document.get("receiver").is_some() { Verb::ReceiverSet } else { Verb::AlertSet };
        let names =
            |key: &str| document[key].as_array().into_iter().flatten().filter_map(|it| it["name"].as_str());
        let owner = owner.unwrap_or(self.0);
        Asker(owner)
            .asks(verb)
            .each(&format!("{owner}/"), names("alert"))
            .each("--receiver ", names("receiver"))
    }

    fn read(&self, call: &ReadCall) -> Action {
        match call {
            ReadCall::Nodes | ReadCall::NodeOverview { .. } => self.asks(Verb::Nodes),
            ReadCall::Jobs | ReadCall::Summary | ReadCall::FindJobs(_) => self.asks(Verb::Jobs),
            ReadCall::Job { job } | ReadCall::JobOverview { job, .. } => self.on(Verb::Job, job, None),
            ReadCall::History { job } => self.on(Verb::History, job, None),
            ReadCall::Diff { documents, owner, .. } => {
                self.submits(Verb::Diff, owner.as_deref(), documents.iter())
            }
            ReadCall::Tasks { .. } => self.asks(Verb::Tasks),
            ReadCall::Task { job, index } => self.on(Verb::Task, job, Some(*index)),
            ReadCall::Why { job, index } => self.on(Verb::Why, job, *index),
            ReadCall::Fit | ReadCall::Problems => self.asks(Verb::Why),
            ReadCall::WhatIf(call) => match call {
                WhatIfCall::Crash { .. }
                | WhatIfCall::Drain { .. }
                | WhatIfCall::Add { .. }
                | WhatIfCall::Undrain { .. }
                | WhatIfCall::Label { .. } => self.asks(Verb::WhatIf),
                WhatIfCall::Job { job, .. } => self.on(Verb::Diff, job, None),
                WhatIfCall::More { job } => self.on(Verb::WhatIfMore, job, None),
                WhatIfCall::Run { owner, .. } | WhatIfCall::MoreOf { owner, .. } => {
                    self.submits(Verb::WhatIfRun, owner.as_deref(), call.documents().iter())
                }
            },
            ReadCall::Alerts => self.asks(Verb::AlertLs),
            ReadCall::Cell => self.asks(Verb::Cell),
            ReadCall::Principals => self.asks(Verb::UserLs),
            ReadCall::Quotas => self.asks(Verb::QuotaLs),
            ReadCall::Tokens => self.asks(Verb::TokenLs),
        }
    }

    fn change(&self, call: &ChangeCall) -> Action {
        match call {
            ChangeCall::Run { document, owner, .. } => {
                self.submits(Verb::Run, owner.as_deref(), [document].into_iter())
            }
            ChangeCall::RunAll { jobs, owner, .. } => {
                self.submits(Verb::Run, owner.as_deref(), jobs.iter().map(|job| &job.document))
            }
            ChangeCall::Update { job, verb } => match verb {
                UpdateVerb::Pause => self.on(Verb::Pause, job, None),
                UpdateVerb::Resume => self.on(Verb::Resume, job, None),
                UpdateVerb::Promote => self.on(Verb::Promote, job, None),
                UpdateVerb::Abort => self.on(Verb::Abort, job, None),
                UpdateVerb::Rollback { to } => self.on(Verb::Rollback, job, None).each("", to),
            },
            ChangeCall::Stop { job, index } => self.on(Verb::Stop, job, *index),
            ChangeCall::Trigger { job } => self.on(Verb::Trigger, job, None),
            ChangeCall::Delete { job } => self.on(Verb::Rm, job, None),
            ChangeCall::Restart { job, index } => self.on(Verb::Restart, job, *index),
            ChangeCall::Scale { job, count, .. } => self.on(Verb::Scale, job, None).with(count),
            ChangeCall::SetSecret { secret, .. } => self.on(Verb::SecretSet, secret, None),
            ChangeCall::RemoveSecret { secret } => self.on(Verb::SecretRm, secret, None),
            ChangeCall::Volume { job, index, change } => match change {
                crate::VolumeChange::StartEmpty => self.on(Verb::VolumeStartEmpty, job, Some(*index)),
                crate::VolumeChange::Rename { job: to, index: to_index } => {
                    self.on(Verb::VolumeRename, job, Some(*index)).with(format_args!("{to}/{to_index}"))
                }
                crate::VolumeChange::Deleted { .. } => self.on(Verb::VolumeRm, job, Some(*index)),
            },
            ChangeCall::Backup(change) => self.backup_change(change),
            ChangeCall::SetAlerts { owner, document } => self.sets_alerts(owner.as_deref(), document),
            ChangeCall::RemoveRule { rule } => self.on(Verb::AlertRm, rule, None),
            ChangeCall::RemoveReceiver { name } => self.asks(Verb::ReceiverRm).with(name),
            ChangeCall::MetricsToken { hash, .. } => {
                self.asks(Verb::Token).with(format_args!("{hash:.12} --metrics"))
            }
            ChangeCall::CellSet { .. } => self.asks(Verb::CellSet).fields(&json!(call)["cell_set"]),
            ChangeCall::Freeze { for_ms } => self.asks(Verb::Freeze).each("for_ms=", for_ms),
            ChangeCall::Thaw => self.asks(Verb::Thaw),
            ChangeCall::Rotate(RotateCall::Start { grace_ms }) => {
                self.asks(Verb::CellRotate).each("grace_ms=", [grace_ms])
            }
            ChangeCall::Rotate(RotateCall::Finish) => self.asks(Verb::CellRotate).with("--finish"),
            ChangeCall::Token { hash, role, name, uses, .. } => {
                let token =
                    self.asks(Verb::Token).with(format_args!("{hash:.12} --role {role} --uses {uses}"));
                token.each("--name ", name)
            }
            ChangeCall::Grant { principal, give, take } => {
                self.asks(Verb::Grant).with(&principal.0).each("", give).each("--revoke ", take)
            }
            ChangeCall::SetQuota { owner, band, limits, until_ms, force } => {
                let quota = self.asks(Verb::QuotaSet).with(owner).with(band).fields(limits);
                quota.each("until_ms=", until_ms).flag("--force", *force)
            }
            ChangeCall::RemoveQuota { owner, band } => self.asks(Verb::QuotaRm).with(owner).with(band),
            ChangeCall::SetBounds { owner, bounds } => {
                self.asks(Verb::QuotaBounds).with(owner).fields(bounds)
            }
            ChangeCall::RemoveUser { principal, login } => {
                self.asks(Verb::UserRm).with(&principal.0).each("--login ", login)
            }
            ChangeCall::RemoveToken { id } => self.asks(Verb::TokenRm).with(id),
            ChangeCall::Label { node, labels } => {
                let removed =
                    labels.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| format!("{key}-"));
                self.asks(Verb::Label).with(node).fields(labels).each("", removed)
            }
            ChangeCall::Worker { node, change } => self.worker(node, change),
            ChangeCall::Upgrade(call) => self.upgrade(call),
            ChangeCall::Resolve { verb, names, all } => {
                self.asks(Verb::Recover).with(verb).each("", names).flag("--all", *all)
            }
            ChangeCall::NodeRemove { node, force, .. } => {
                self.asks(Verb::NodeRm).with(node).flag("--force", *force)
            }
            ChangeCall::Drain { node, on: true, deadline_ms, .. } => {
                self.asks(Verb::Drain).with(node).each("deadline_ms=", deadline_ms)
            }
            ChangeCall::Drain { node, on: false, .. } => self.asks(Verb::Undrain).with(node),
        }
    }

    fn worker(&self, node: &str, change: &WorkerChange) -> Action {
        match change {
            WorkerChange::Promote => self.asks(Verb::NodePromote).with(node),
            WorkerChange::Demote => self.asks(Verb::NodeDemote).with(node),
            WorkerChange::Capacity(capacity) => self.asks(Verb::NodeCapacity).with(node).fields(capacity),
        }
    }

    fn upgrade(&self, call: &UpgradeCall) -> Action {
        let action = self.asks(Verb::Upgrade);
        match call {
            UpgradeCall::Plan(release) => action.with(&release.version).with("--dry-run"),
            UpgradeCall::Start { release, .. } => {
                action.with(&release.version).each("", release.binaries.iter().map(|binary| &binary.digest))
            }
            UpgradeCall::Abort => action.with("--abort"),
            UpgradeCall::Finish => action.with("--finish"),
        }
    }

    fn backup(&self, call: &BackupCall) -> Action {
        match call {
            BackupCall::Store => self.asks(Verb::StoreShow),
            BackupCall::Volumes { job, index, verb } => {
                let on = |verb| self.on(verb, job, Some(*index));
                match verb {
                    VolumeVerb::Backup => on(Verb::VolumeBackup),
                    VolumeVerb::List => on(Verb::VolumeBackups),
                    VolumeVerb::Restore { backup, on: node, replace } => on(Verb::VolumeRestore)
                        .each("", backup)
                        .each("--on ", node)
                        .flag("--replace", *replace),
                    VolumeVerb::Move { to } => on(Verb::VolumeMove).with(to),
                    VolumeVerb::MoveOff { from } => on(Verb::VolumeMove).with("away from").with(from),
                    VolumeVerb::Files(FilesRequest::List { volume, path }) => {
                        on(Verb::VolumeFiles).with(volume).with(path)
                    }
                    VolumeVerb::Files(FilesRequest::Delete { volume, paths }) => {
                        on(Verb::VolumeRmFiles).with(volume).each("", paths)
                    }
                }
            }
            BackupCall::SaveSnapshot { .. } => self.asks(Verb::SnapshotSave).with("with secrets"),
            BackupCall::StoreSnapshot => self.asks(Verb::SnapshotSave).with("--stored"),
            BackupCall::ListSnapshots => self.asks(Verb::SnapshotLs),
            BackupCall::FetchSnapshot { id } => self.asks(Verb::SnapshotShow).with("--stored").each("", id),
        }
    }

    fn backup_change(&self, change: &BackupChange) -> Action {
        match change {
            // A URL that is refused may have a password before its host.
            BackupChange::SetStore(store) => self.asks(Verb::StoreSet).each("", store.url.rsplit('@').next()),
            BackupChange::RemoveStore => self.asks(Verb::StoreRm),
            BackupChange::ScheduleSnapshots(schedule) => self.asks(Verb::SnapshotSchedule).fields(schedule),
            BackupChange::Restore(part) => {
                let counts = format_args!("submitted={} stopped={}", part.jobs.len(), part.stop.len());
                self.asks(Verb::SnapshotRestore).flag("settings", part.cell.is_some()).with(counts)
            }
        }
    }

    fn attach(&self, call: &AttachCall) -> Action {
        let (job, index) = call.task();
        let on = |verb| self.on(verb, job, Some(index));
        match call {
            AttachCall::Exec { command, user, .. } => {
                on(Verb::Exec).each("--user ", user).with("--").each("", command)
            }
            AttachCall::Forward { port, .. } => on(Verb::PortForward).with(port),
            AttachCall::CopyOut { path, .. } => on(Verb::Cp).with("from").with(path),
            AttachCall::CopyIn { path, .. } => on(Verb::Cp).with("to").with(path),
        }
    }
}
