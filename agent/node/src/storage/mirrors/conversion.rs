//! Converts the volumes of a task between plain directories and a mirrored disk image (PROTOCOL mirror-conversion).
//! A new mirror is the conversion of no files.
//!
//! The start of the task that owns the volumes begins a conversion. The new form is complete and noted durably before
//! the ledger hears of it, and the old form is deleted only after the ledger has changed. From the note on, the
//! reconciler finishes the conversion, also after a crash. Meanwhile the index is registered as not mounted, so nothing
//! uses either form.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

use agent_core::event::{Event, RunId};
use agent_member::{cell::session::random_nonce, journal::of_job};
use api::EventRecord;
use host::private_files;
use ledger::{MirrorChange, MirrorStep};
use model::{
    ids::Generation,
    mirror::{Epoch, MirrorId},
    obstacle::format_amount,
    resources::DISK,
    volume::VolumeKey,
};
use oci::{container::delete_tree, storage::sized_dir::mirrored};
use oci_image::disk;
use tokio::time::timeout;
use wire::mirrors::MirrorResponse;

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

// Records a copy that was set aside as a mirror of its own (PROTOCOL mirror-divergence).

impl Conversion {
    async fn record_diverged_copy(&self) -> io::Result<()> {
        let id = self.copy.id();
        let node = self.mirrors.cell.me();
        let change = self.blocking(move |it| {
            let dir = it.mirrors.copy_dir(id);
            Ok(MirrorChange::SetAside { node, bytes: dir.bytes()?, epoch: dir.stored()?.epoch })
        });
        let step = MirrorStep { key: self.key.clone(), id, change: change.await? };
        self.mirrors.propose(step).await?;
        self.wait_until_recorded().await?;
        self.blocking(|it| it.set_stage(Stage::Mirrored)).await?;
        if let Some((aside, _)) = self.mirrors.cell.state().volumes.mirror(id) {
            let text =
                format!("this node's copy has writes that the primary lacks, so it is kept as {aside}");
            let event = of_job("volume_set_aside", &self.key.job, text);
            self.mirrors.journal.add(EventRecord { index: Some(self.key.index), ..event });
        }
        Ok(())
    }
}

// Builds a disk image from plain volumes, and records it in the ledger.

impl Mirrors {
    /// Puts the volumes of an index, if it has any, into a new mirror of `bytes`. The ledger must name this node for them.
    ///
    /// # Errors
    /// Fails with `FileTooLarge` if the files do not fit. No failure loses files.
    pub(crate) async fn convert_to_mirrored(&self, key: VolumeKey, bytes: u64) -> io::Result<()> {
        let copy = self.lock(MirrorId(random_nonce())).await;
        let conversion = Conversion { mirrors: self.clone(), copy, key };
        let built =
            conversion.blocking(move |it| it.build(bytes).or_else(|error| it.copy.delete().and(Err(error))));
        built.await?;
        conversion.record_mirror().await
    }
}

impl Conversion {
    fn build(&self, bytes: u64) -> io::Result<()> {
        let volumes = &self.mirrors.volumes;
        // Most failures happen here, before any task is stopped.
        self.allocate(bytes)?;
        volumes.claim_for_plain(&self.key)?;
        volumes.register_mirror(&self.key, self.copy.id());
        volumes.wait_for_plain_starts(&self.key)?;
        let _alone = self.evict_users()?;
        let paths = volumes.paths_to_convert(&self.key)?;
        let dir = self.mirrors.copy_dir(self.copy.id());
        mirrored::format(&dir.image(), &paths)?;
        dir.mark_consistent()?;
        self.set_stage(Stage::Built)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let mirrors = &self.mirrors;
        let id = self.copy.id();
        let owner = &self.key.job.owner;
        if let Some(obstacle) = mirrors.obstacle() {
            return Err(io::Error::other(obstacle));
        }
        check_fits(used_by(&mirrors.volumes.paths_to_convert(&self.key)?), bytes)?;
        self.set_stage(Stage::Building)?;
        mirrors.volumes.charge_mirror(id, owner, bytes, mirrors.cell.state().node_ceilings(owner))?;
        check_room(&mirrors.dir(id), bytes)?;
        mirrors.copy_dir(id).allocate(bytes)
    }

    /// Returns the reason if the ledger rejects the mirror for good.
    async fn propose_creation(&self, bytes: u64) -> io::Result<Option<String>> {
        let cell = &self.mirrors.cell;
        loop {
            let as_of = cell.state().applied;
            let change = MirrorChange::Create { node: cell.me(), bytes, as_of };
            let step = MirrorStep { key: self.key.clone(), id: self.copy.id(), change };
            let response = self.mirrors.propose(step).await?;
            let MirrorResponse::Rejected(why) = response else { return Ok(None) };
            // The request may merely have crossed an update of the record.
            self.mirrors.await_current_ledger().await?;
            if cell.state().volumes.get(&self.key).is_none_or(|record| record.revision <= as_of) {
                return Ok(Some(why));
            }
        }
    }

    /// Proposes the mirror. Then deletes the plain files if the ledger has it, or the disk image if the ledger rejects it.
    async fn record_mirror(&self) -> io::Result<()> {
        let id = self.copy.id();
        if !self.is_recorded() {
            let bytes = self.blocking(move |it| it.mirrors.copy_dir(id).image().metadata()).await?.len();
            if let Some(why) = self.propose_creation(bytes).await? {
                self.blocking(|it| it.copy.delete()).await?;
                return Err(io::Error::other(why));
            }
            self.wait_until_recorded().await?;
        }
        self.blocking(|it| {
            it.mirrors.volumes.delete_converted(&it.key)?;
            it.set_stage(Stage::Mirrored)
        })
        .await
    }
}

/// Checks that files of `used` bytes leave room for the file system's own data.
fn check_fits(used: u64, bytes: u64) -> io::Result<()> {
    let needed = oci::storage::sized_dir::bytes_to_hold(used).next_multiple_of(1 << 20);
    if used == 0 || needed <= bytes {
        return Ok(());
    }
    let why = format!(
        "their files need a size of {}, but the volumes have {} in total; raise `size`",
        format_amount(DISK, needed),
        format_amount(DISK, bytes)
    );
    Err(io::Error::new(ErrorKind::FileTooLarge, why))
}

// Replaces a mirror with plain volumes: its own files, or those of a backup.

/// How often one attempt proposes the removal while the pair keeps changing.
const MAX_ROUNDS: usize = 3;
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// How the removal of a mirror has ended.
enum Removal {
    Done,
    /// A new epoch began first, so the mirror remains.
    Deposed,
}

impl Mirrors {
    /// Copies the files out of a mounted mirror, and removes the mirror.
    pub(crate) async fn convert_to_plain(&self, key: VolumeKey, id: MirrorId) -> io::Result<()> {
        // With a higher generation, these files could later displace those of a promoted secondary.
        let generation = self.cell.state().volumes.get(&key).map(|record| record.copy.generation);
        self.replace(key, id, move |it| {
            let work = it.mirrors.volumes.arrival_dir(&it.key.job, &format!("conversions/{id}"));
            let staged = it
                .extract(&work)
                .and_then(|()| it.mirrors.volumes.stage(&it.key, &work, generation.unwrap_or_default()));
            staged.and(delete_tree(&work))
        })
        .await
    }

    /// Replaces a mirror whose primary is on this node with the flushed volumes in `files`. The mirror need not be
    /// readable. The task's next start mirrors the new volumes. No task may use the old ones.
    pub async fn replace_with_restored(
        &self,
        key: VolumeKey,
        id: MirrorId,
        files: PathBuf,
        generation: Generation,
    ) -> io::Result<()> {
        self.replace(key, id, move |it| {
            let volumes = &it.mirrors.volumes;
            volumes.register_mirror(&it.key, id);
            volumes.set_mirror_mounted(id, false);
            let _alone = volumes.lock_index(&it.key, LOCK_TIMEOUT)?;
            if !volumes.runs_using_index(&it.key, &it.mirrors.bundles).is_empty() {
                return Err(io::Error::other(format!("a task has begun to use the volumes of {}", it.key)));
            }
            volumes.stage(&it.key, &files, generation)
        })
        .await
    }

    /// Replaces a mirror with the volumes that `stage` provides.
    async fn replace(
        &self,
        key: VolumeKey,
        id: MirrorId,
        stage: impl FnOnce(&Conversion) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let conversion = Conversion { mirrors: self.clone(), copy: self.lock(id).await, key };
        let epoch = conversion.removable_epoch()?;
        let noted = conversion.blocking(move |it| {
            let extracted = Stage::Extracted { epoch };
            let noted = stage(it).and_then(|()| it.copy.release()).and_then(|()| it.set_stage(extracted));
            // A note can be in place although its flush has failed. If it cannot be read, the files are kept.
            let is_abandoned = |note: Option<Note>| note.is_none_or(|note| note.stage != extracted);
            if noted.is_err() && Note::read(&it.mirrors.dir(id)).is_ok_and(is_abandoned) {
                it.mirrors.volumes.set_mirror_mounted(id, it.mirrors.is_mounted(id));
                it.mirrors.volumes.delete_staged(&it.key)?;
            }
            noted
        });
        noted.await?;
        match conversion.remove_mirror(epoch).await {
            Ok(Removal::Done) => Ok(()),
            Ok(Removal::Deposed) => {
                Err(io::Error::other("the primary has restarted or failed over, so nothing was changed"))
            }
            Err(error) => Err(io::Error::other(format!("{error}; the node keeps trying"))),
        }
    }
}

impl Conversion {
    /// The epoch of the pair, if this node may remove the mirror.
    fn removable_epoch(&self) -> io::Result<Epoch> {
        let cell = &self.mirrors.cell;
        let ledger = cell.state();
        let is_settled = self
            .copy
            .note()
            .is_none_or(|note| note == Note { key: self.key.clone(), stage: Stage::Mirrored });
        match ledger.volumes.mirror(self.copy.id()) {
            Some((_, mirror)) if mirror.pair.in_doubt => Err(io::Error::other(
                "since the cell's recovery it is not known which copy is the newest; see `covey volume promote`",
            )),
            Some((key, mirror)) if is_settled && *key == self.key && mirror.pair.primary == cell.me() => {
                Ok(mirror.pair.epoch)
            }
            _ => {
                Err(io::Error::other(format!("the mirrored volumes of {} have changed meanwhile", self.key)))
            }
        }
    }

    fn extract(&self, work: &Path) -> io::Result<()> {
        let volumes = &self.mirrors.volumes;
        // The copy's lock and the pool's hold keep the mirror mounted from here on.
        volumes.check_mirror_online(&self.key)?;
        delete_tree(work)?;
        private_files::create_directory(work)?;
        check_room(work, used_by(&volumes.paths_to_convert(&self.key)?))?;
        volumes.set_mirror_mounted(self.copy.id(), false);
        let _alone = self.evict_users()?;
        mirrored::copy_files(&volumes.paths_to_convert(&self.key)?, work)?;
        if !volumes.mount_point(&self.key).is_mount_point() {
            return Err(io::Error::other("the mirror was unmounted while its files were copied"));
        }
        Ok(())
    }

    /// Proposes to remove the mirror, and then installs or deletes the staged files.
    async fn remove_mirror(&self, staged_in: Epoch) -> io::Result<Removal> {
        let removal = self.propose_removal(staged_in).await?;
        self.blocking(move |it| {
            match removal {
                Removal::Done => {
                    it.mirrors.volumes.install_staged(&it.key)?;
                    it.copy.delete()?;
                }
                Removal::Deposed => {
                    // In the other order, a crash could leave a note that vouches for half-deleted files.
                    it.set_stage(Stage::Mirrored)?;
                    it.mirrors.volumes.delete_staged(&it.key)?;
                }
            }
            Ok(removal)
        })
        .await
    }

    async fn propose_removal(&self, staged_in: Epoch) -> io::Result<Removal> {
        let id = self.copy.id();
        for _ in 0..MAX_ROUNDS {
            self.mirrors.await_current_ledger().await?;
            let ledger = self.mirrors.cell.state();
            let Some((key, mirror)) = ledger.volumes.mirror(id) else { return Ok(Removal::Done) };
            if mirror.pair.epoch > staged_in {
                return Ok(Removal::Deposed);
            }
            if mirror.pair.in_doubt {
                break;
            }
            // No primary starts in this stage, so the files are still current at a later revision.
            let change = MirrorChange::Remove { revision: mirror.pair.revision };
            self.mirrors.propose(MirrorStep { key: key.clone(), id, change }).await?;
        }
        Err(io::Error::other("the ledger has not removed the mirror yet"))
    }
}
