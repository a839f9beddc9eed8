//! Replaces a mirror with plain volumes: its own files, or those of a backup.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use host::private_files;
use ledger::{MirrorChange, MirrorStep};
use model::{
    ids::Generation,
    mirror::{Epoch, MirrorId},
    volume::VolumeKey,
};
use oci::{container::delete_tree, storage::sized_dir::mirrored};

use super::{Conversion, Mirrors, Note, Stage, check_room, used_by};

/// How often one attempt proposes the removal while the pair keeps changing.
const MAX_ROUNDS: usize = 3;
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// How the removal of a mirror has ended.
pub(super) enum Removal {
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
    pub(super) async fn remove_mirror(&self, staged_in: Epoch) -> io::Result<Removal> {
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
