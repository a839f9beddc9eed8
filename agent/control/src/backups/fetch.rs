//! Lists and streams the files of a backup. This reads only the store, on the node that receives the request.

use api::documents::volumes::{VolumeFile, VolumeFiles};
use backup::{Fetch, Form, Listing, Request, Work};
use host::clock;
use model::{error::Refusal, ids::Principal, volume::VolumeKey};
use tokio::sync::mpsc;

use super::{Backups, detached, owned, process, store, volumes};
use crate::errors::failed;

/// How many pieces may wait for a slow reader.
const MAX_WAITING_PIECES: usize = 4;
const MAX_LISTING_BYTES: usize = 8 << 20;

/// Reads a part of a backup, whose repository comes from [`owned::repository_of`].
/// Returns the pieces, and the work that must be polled to produce them.
/// The pieces are complete only if the work succeeds.
pub fn read(
    backups: &Backups,
    repository: String,
    fetch: Fetch,
) -> (mpsc::Receiver<Vec<u8>>, impl Future<Output = Result<(), Refusal>> + Send) {
    let (sender, pieces) = mpsc::channel(MAX_WAITING_PIECES);
    let work = async move {
        let done = detached(backups, |backups, cancel| async move {
            let turns = if fetch.form == Form::Listing { &backups.lists } else { &backups.fetches };
            let store = store::open(&backups).await?;
            let request = Request { store, repository, work: Work::Fetch(fetch) };
            process::run_with_output(&backups, turns, request, Some(sender), &cancel).await
        });
        done.await.map(drop)
    };
    (pieces, work)
}

/// Fails if a restore could not replace the task's volumes now. Returns the name of the node that has them.
pub async fn check_restore(
    backups: &Backups,
    task: &VolumeKey,
    replace: bool,
) -> Result<Option<String>, Refusal> {
    Ok(volumes::check_target(backups, task, replace).await?.map(|node| backups.cell.name(node)))
}

/// Lists a directory of the backup with the id `backup`.
pub async fn list(
    backups: &Backups,
    by: &Principal,
    task: &VolumeKey,
    backup: String,
    path: String,
) -> Result<VolumeFiles, Refusal> {
    let repository = owned::repository_of(backups, by, task, &backup).await?;
    let (mut pieces, work) =
        read(backups, repository, Fetch { backup, path: path.into(), form: Form::Listing });
    let collect = async {
        let mut json: Vec<u8> = Vec::new();
        while let Some(piece) = pieces.recv().await {
            json.extend(piece);
            if json.len() > MAX_LISTING_BYTES {
                return Err(failed("the list of files is too long"));
            }
        }
        Ok(json)
    };
    let ((), json) = tokio::try_join!(work, collect)?;
    let Listing { files, omitted } = serde_json::from_slice(&json).map_err(failed)?;
    let items = files.into_iter().map(|file| VolumeFile {
        path: file.path,
        directory: file.is_directory,
        bytes: file.bytes,
        modified: clock::rfc3339(file.modified_ms),
    });
    Ok(VolumeFiles { node: backups.cell.own_name(), items: items.collect(), omitted })
}
