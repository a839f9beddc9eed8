//! `covey volume`.

use placement::{error::ErrorCode, ledger::Refusal};
use wire::{
    Call, ChangeCall, Secret, VolumeChange,
    backup::{BackupCall, BackupChange, FilesRequest, NewStore, VolumeVerb},
};

use super::{secret::first_line, volume_removal};
use crate::{
    args::{Volume, volume::Store},
    failure::Failure,
    names::{TaskName, VolumeName},
    output,
    session::Session,
};

pub(super) async fn volume(args: Volume, session: &Session) -> Result<(), Failure> {
    let of = |TaskName { job, index }, verb| Call::Backup(BackupCall::Volumes { job, index, verb });
    match args {
        Volume::Backup { task } => session.show(of(task, VolumeVerb::Backup), output::backed_up).await,
        Volume::Backups { task } => session.show(of(task, VolumeVerb::List), output::backups).await,
        Volume::Restore { task, backup, on, replace } => {
            let verb = VolumeVerb::Restore { backup, on, replace };
            session.show(of(task, verb), output::volumes_restored).await
        }
        Volume::Move { task, to } => {
            session.show(of(task, VolumeVerb::Move { to }), output::volumes_moved).await
        }
        Volume::Files { volume, path } => {
            let request = FilesRequest::List { volume: name_of(&volume)?, path: path.unwrap_or_default() };
            session.show(of(volume.task, VolumeVerb::Files(request)), output::volume_files).await
        }
        Volume::RmFiles { volume, paths } => {
            let request = FilesRequest::Delete { volume: name_of(&volume)?, paths };
            session.show(of(volume.task, VolumeVerb::Files(request)), output::volume_files_deleted).await
        }
        Volume::Store(verb) => session.show(store_call(verb)?, output::store).await,
        Volume::Ls => session.show(Call::VolumeLs, output::volumes).await,
        Volume::Rm { volume, on, yes } => volume_removal::remove(volume, on, yes, session).await,
        Volume::Prune { owner, yes } => volume_removal::prune(owner, yes, session).await,
        Volume::StartEmpty { task: TaskName { job, index } } => {
            let change = VolumeChange::StartEmpty;
            session.show(ChangeCall::Volume { job, index, change }, output::volumes_set_aside).await
        }
        Volume::Rename { from: TaskName { job, index }, to } => {
            let owner = job.owner.as_deref().unwrap_or(output::current_user());
            if to.job.owner.is_some_and(|other| other != owner) {
                return Err(Failure::Arguments("both tasks must have the same owner".into()));
            }
            let change = VolumeChange::Rename { job: to.job.name, index: to.index };
            session.show(ChangeCall::Volume { job, index, change }, output::volumes_renamed).await
        }
    }
}

fn name_of(volume: &VolumeName) -> Result<String, Failure> {
    let missing = || {
        Failure::Arguments(format!(
            "name one volume, as in {}/NAME; `covey volume ls` shows the names",
            volume.task
        ))
    };
    volume.name.clone().ok_or_else(missing)
}

fn store_call(verb: Store) -> Result<Call, Failure> {
    let change = match verb {
        Store::Show => return Ok(Call::Backup(BackupCall::Store)),
        Store::Rm => BackupChange::RemoveStore,
        Store::Set { url, password_file, region } => {
            let variable = |name: &str| match std::env::var(name) {
                _ if !url.starts_with("s3:") => Ok(String::new()),
                value => value.map_err(|_| {
                    Refusal::new(ErrorCode::Invalid, format_args!("a bucket needs the variable {name}"), None)
                }),
            };
            let key_id = variable("AWS_ACCESS_KEY_ID")?;
            let secret_key = Secret(variable("AWS_SECRET_ACCESS_KEY")?);
            let password = Secret(first_line(&password_file)?);
            BackupChange::SetStore(NewStore { url, password, region, key_id, secret_key })
        }
    };
    Ok(Call::Change(ChangeCall::Backup(change)))
}

/// What the verb does, for errors.
pub(super) fn describe(args: &Volume) -> String {
    match args {
        Volume::Ls => "list volumes".into(),
        Volume::Rm { volume, .. } => format!("delete {volume}"),
        Volume::Prune { .. } => "delete unused volumes".into(),
        Volume::StartEmpty { task } => format!("start {task} with empty volumes"),
        Volume::Rename { from, to } => format!("rename the volumes of {from} to {to}"),
        Volume::Backup { task } => format!("back up {task}"),
        Volume::Backups { task } => format!("list the backups of {task}"),
        Volume::Restore { task, .. } => format!("restore the volumes of {task}"),
        Volume::Move { task, to } => format!("move {task} to {to}"),
        Volume::Files { volume, .. } => format!("list the files in {volume}"),
        Volume::RmFiles { volume, .. } => format!("delete files in {volume}"),
        Volume::Store(Store::Show) => "show the store".into(),
        Volume::Store(_) => "change the store".into(),
    }
}
