//! `covey volume`.

use placement::ledger::Refusal;
use wire::{
    Call, ChangeCall, ReadCall, Secret,
    backup::{BackupCall, BackupChange, FilesRequest, NewStore, VolumeVerb},
    documents::volume::volumes_of,
};

use super::secret::first_line;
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
        Volume::Ls => session.out.print(&volumes_of(session.ask(ReadCall::Nodes).await?), output::volumes),
        Volume::Rm { volume, on } => {
            let TaskName { job, index } = volume.task;
            let call = Call::VolumeRm { job, index, name: volume.name, on };
            session.show(call, output::volumes_removed).await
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
                    Refusal::new("invalid", format_args!("a bucket needs the variable {name}"), None)
                }),
            };
            let (key_id, secret_key) =
                (variable("AWS_ACCESS_KEY_ID")?, Secret(variable("AWS_SECRET_ACCESS_KEY")?));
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_are_sorted_by_job_and_not_by_node() {
        let of_node = |name: &str, index: u32| {
            json!({"name": name, "state": "alive", "volumes": [
            {"owner": "ann", "job": "db", "index": index, "names": ["data"], "bytes": 4096}]})
        };
        let nodes = json!({"as_of": "t", "stale": false, "missing": ["n9"], "items": [
            of_node("n1", 11), of_node("n2", 2), {"name": "old"}]});
        let list = volumes_of(nodes);
        let order: Vec<_> =
            list["items"].as_array().into_iter().flatten().map(|item| &item["index"]).collect();
        assert_eq!(order, [2, 11]);
        let first = json!({"owner": "ann", "job": "db", "index": 2, "names": ["data"], "bytes": 4096, "node": "n2",
                           "state": "alive"});
        assert_eq!((&list["items"][0], &list["missing"]), (&first, &json!(["n9"])));
        let table = output::volumes(&serde_json::from_value(list).unwrap_or_default());
        assert!(table.contains("ann/db/2") && table.contains("4.0 KiB"), "{table}");
    }
}
