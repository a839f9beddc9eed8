//! Fills the volumes of an index with the data of another one.
//!
//! A live copy is a backup into a temporary store on this node, followed by a restore. So it has the pause, the limits
//! and the sandbox of a backup.

use std::{fs, path::Path};

use backup::{Allowance, FIRST_REPOSITORY, Outcome, Restore, Save, Store, Work};
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    job::backup::DEFAULT_MAX_PAUSE_MS,
    volume::VolumeKey,
};
use oci::container::delete_tree;
use wire::backups::{Fill, RenamedVolume};

use super::{LocalStep, check_room, empty_dir, hold_contents, repository};
use crate::{
    backups::{Backups, on_disk, owned, store},
    errors::blocking,
};

/// The temporary store is no secret from those who can read it, because they can read the volumes too.
const TEMPORARY_PASSWORD: &str = "temporary";

/// Describes the backup that the volumes of an index would give now.
pub(super) async fn measure(backups: &Backups, key: &VolumeKey) -> Result<backup::Backup, Refusal> {
    let _hold = hold_contents(backups, key).await?;
    let host = backups.cell.own_name();
    let names = on_disk(backups, key, |volumes, key| Ok(volumes.names_in_index(key))).await?;
    if names.is_empty() {
        return Err(Refusal::new(ErrorCode::NotFound, format!("{key} has no volumes on {host}"), None));
    }
    let bytes = on_disk(backups, key, |volumes, key| Ok(volumes.bytes_in_index(key))).await?;
    Ok(backup::Backup { time_ms: clock::now().wall_ms, host, names, bytes, ..backup::Backup::default() })
}

impl LocalStep {
    /// Builds the new volumes in `work`, and installs them once they are complete.
    pub(super) async fn fill(&self, fill: &Fill, work: &Path) -> Result<Outcome, Refusal> {
        self.check_replaceable(fill.replace).await?;
        let into = work.join("new");
        empty_dir(&into).await?;
        let outcome = match &fill.backup {
            Some(id) => {
                let store = store::open(&self.backups).await?;
                let located = owned::locate(&self.backups, &fill.source, Some(id.as_str())).await?;
                let path = located.map_or_else(|| repository(&fill.source), |found| found.repository);
                let restore = Restore { backup: Some(id.clone()), into: into.clone() };
                self.process(store, path, Work::Restore(restore)).await?
            }
            None => {
                // Like the stage of a backup, this is outside of the owner's pool.
                let scratch = self.backups.volumes.work_dir(&format!("live/{}", repository(&self.index)));
                let copied = self.copy_live(&fill.source, &scratch, &into).await;
                // The error is logged, and leftovers are deleted at the agent's next start.
                let _ =
                    blocking(move || delete_tree(&scratch)).await.inspect_err(|why| tracing::warn!("{why}"));
                copied?
            }
        };
        if let Some(RenamedVolume { from, to }) = &fill.renamed {
            let from = into.join(from);
            let to = into.join(to);
            blocking(move || fs::rename(from, to)).await?;
        }
        self.replace(&into, fill.generation, fill.replace).await?;
        Ok(outcome)
    }

    async fn copy_live(&self, source: &VolumeKey, scratch: &Path, into: &Path) -> Result<Outcome, Refusal> {
        let dir = scratch.join("store");
        empty_dir(&dir).await?;
        let store =
            Store { url: dir.display().to_string(), password: TEMPORARY_PASSWORD.into(), ..Store::default() };
        self.process(store.clone(), FIRST_REPOSITORY.into(), Work::Prepare).await?;
        let stage = scratch.join("stage");
        empty_dir(&stage).await?;
        self.save_source(source, store.clone(), &stage).await?;
        blocking(move || delete_tree(&stage)).await?;
        let restore = Restore { backup: None, into: into.into() };
        let mut outcome = self.process(store, repository(source), Work::Restore(restore)).await?;
        for backup in &mut outcome.backups {
            // The id would name a backup that is about to be deleted.
            backup.id.clear();
        }
        Ok(outcome)
    }

    /// Backs up `source` without running `before_backup`, which would change it.
    async fn save_source(&self, source: &VolumeKey, store: Store, stage: &Path) -> Result<(), Refusal> {
        let backups = &*self.backups;
        let _claim = self.cancel.or(backups.wait_for_claim(&repository(source))).await??;
        let _hold = hold_contents(backups, source).await?;
        // The store exists beside the stage at first, and then beside the new volumes.
        check_room(backups, measure(backups, source).await?.bytes.saturating_mul(2)).await?;
        let pool_bytes =
            on_disk(backups, source, |volumes, key| Ok(volumes.pool_capacity(&key.job.owner))).await?;
        let allowance = pool_bytes.map(|bytes| Allowance {
            directory: "volumes".into(),
            bytes: bytes.saturating_mul(2),
            stage_bytes: Some(bytes),
        });
        let record = backups.cell.state().jobs.get(&source.job).cloned();
        let save = Save {
            source: backups.volumes.index_dir(&source.job, source.index),
            stage: stage.into(),
            host: backups.cell.own_name(),
            origin: "live".into(),
            max_pause_ms: record.map_or(DEFAULT_MAX_PAUSE_MS, |record| record.max_pause_ms()),
            allowance,
            time_offset_ms: clock::kernel_offset_ms(),
            ..Save::default()
        };
        self.process(store, repository(source), Work::Save(save)).await.map(drop)
    }
}
