//! Converts the volumes of a task between plain directories and a mirrored disk image (PROTOCOL mirror-conversion).
//! A new mirror is the conversion of no files.
//!
//! The start of the task that owns the volumes begins a conversion. The new form is complete and noted durably before
//! the ledger hears of it, and the old form is deleted only after the ledger has changed. From the note on, the
//! reconciler finishes the conversion, also after a crash. Meanwhile the index is registered as not mounted, so nothing
//! uses either form.

mod diverged;
mod to_mirrored;
mod to_plain;

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use agent_core::event::{Event, RunId};
use model::{obstacle::format_amount, resources::DISK, volume::VolumeKey};
use oci_image::disk;
use tokio::time::timeout;

use super::{CopyGuard, Mirrors, Note, Stage, blocking};
use crate::storage::volumes::mirrored::IndexLock;

/// How long a conversion waits for other tasks to stop, and for a backup to end.
const USERS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long one attempt waits for a committed step to reach the local ledger.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes one attempt to finish an interrupted conversion.
pub(super) async fn roll_forward(mirrors: &Mirrors, copy: &CopyGuard) -> io::Result<()> {
    let Some(Note { key, stage }) = copy.note() else { return Ok(()) };
    let conversion = Conversion { mirrors: mirrors.clone(), copy: copy.clone(), key };
    match stage {
        Stage::Mirrored => Ok(()),
        Stage::Building => conversion.blocking(|it| it.copy.delete()).await,
        Stage::Built => conversion.record_mirror().await,
        Stage::Extracted { epoch } => conversion.remove_mirror(epoch).await.map(drop),
        Stage::Diverged { from } if from == copy.id() => conversion.blocking(|it| it.copy.renumber()).await,
        Stage::Diverged { .. } => conversion.record_diverged_copy().await,
    }
}

/// Deletes the files that an earlier agent has staged, but has not noted or has given up.
pub(super) async fn delete_abandoned(mirrors: &Mirrors, copy: CopyGuard) -> io::Result<()> {
    let Some(Note { key, stage: Stage::Mirrored }) = copy.note() else { return Ok(()) };
    // The files could belong to another copy with the same name.
    if mirrors.notes().iter().any(|(id, note)| *id != copy.id() && note.key == key) {
        return Ok(());
    }
    let conversion = Conversion { mirrors: mirrors.clone(), copy, key };
    conversion.blocking(|it| it.mirrors.volumes.delete_staged(&it.key)).await
}

/// A locked copy, and the index whose directory has or gets the plain files.
#[derive(Clone)]
struct Conversion {
    mirrors: Mirrors,
    copy: CopyGuard,
    key: VolumeKey,
}

impl Conversion {
    /// Runs `work` in a thread that keeps the copy locked and the owner's pool mounted.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Conversion) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let conversion = self.clone();
        blocking(move || {
            let _pool = conversion.mirrors.volumes.hold_pool(&conversion.key.job.owner)?;
            work(&conversion)
        })
        .await
    }

    fn set_stage(&self, stage: Stage) -> io::Result<()> {
        self.copy.write_note(Note { key: self.key.clone(), stage })
    }

    /// Stops the tasks that share the volumes, and locks the index. New uses must be forbidden already.
    fn evict_users(&self) -> io::Result<IndexLock> {
        let volumes = &self.mirrors.volumes;
        let alone = volumes.lock_index(&self.key, USERS_TIMEOUT)?;
        let deadline = Instant::now() + USERS_TIMEOUT;
        while Instant::now() < deadline {
            let bundles = volumes.runs_using_index(&self.key, &self.mirrors.bundles);
            if bundles.is_empty() {
                return Ok(alone);
            }
            let runs = bundles.iter().filter_map(|bundle| bundle.config().ok()?.run.parse::<RunId>().ok());
            let reason = format!("the volumes of {} get another number of copies", self.key);
            self.mirrors.node.tell(Event::StopHere { copies: runs.map(|run| run.copy()).collect(), reason });
            sleep(POLL_INTERVAL);
        }
        Err(io::Error::other("the other tasks that use the volumes have not stopped yet"))
    }

    /// Whether the local ledger has the mirror, or has discarded this copy.
    fn is_recorded(&self) -> bool {
        let cell = &self.mirrors.cell;
        let ledger = cell.state();
        ledger.volumes.mirror(self.copy.id()).is_some()
            || ledger.volumes.is_discarded(cell.me(), self.copy.id())
    }

    async fn wait_until_recorded(&self) -> io::Result<()> {
        let _ = timeout(LEDGER_TIMEOUT, self.mirrors.cell.wait_until(|| self.is_recorded())).await;
        if self.is_recorded() { Ok(()) } else { Err(io::Error::other("this node's ledger is behind")) }
    }
}

fn used_by(paths: &[PathBuf]) -> u64 {
    disk::used(&paths.iter().map(PathBuf::as_path).collect::<Vec<_>>())
}

fn check_room(dir: &Path, bytes: u64) -> io::Result<()> {
    let Some(room) = disk::room(dir).filter(|room| *room < bytes) else { return Ok(()) };
    let why = format!(
        "that needs {}, but only {} are available on this node; free some disk space",
        format_amount(DISK, bytes),
        format_amount(DISK, room)
    );
    Err(io::Error::new(ErrorKind::StorageFull, why))
}
