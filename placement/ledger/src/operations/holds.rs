//! Keeps tasks stopped while their volumes are being restored (PROTOCOL whole-restore).
//!
//! The holds are derived from the open restores after each entry. A task that appears meanwhile, such as the run of a
//! schedule, is therefore held before the placer can see it.

use std::collections::BTreeSet;

use model::{ids::JobKey, volume::VolumeKey};

use super::begin::filled_keys;
use crate::{Ledger, context::Context};

impl Ledger {
    /// Whether an open restore covers the volumes.
    pub fn is_being_restored(&self, key: &VolumeKey) -> bool {
        self.open_operations().flat_map(|(_, it)| it.work.fills()).any(|fill| fill.key == *key)
    }

    /// Returns the tasks that mount any of the volumes, whether or not they should run.
    pub fn tasks_that_mount(&self, keys: &BTreeSet<VolumeKey>) -> BTreeSet<VolumeKey> {
        let holders: BTreeSet<&JobKey> = keys.iter().map(|key| &key.job).collect();
        let owners: BTreeSet<&str> = holders.iter().map(|job| job.owner.as_str()).collect();
        let mut tasks = BTreeSet::new();
        for (job, record) in owners.into_iter().flat_map(|owner| self.jobs_of(owner)) {
            let borrows = holders.iter().any(|holder| record.stored().borrows_volumes_of(&holder.name));
            if record.schedule.is_none() && (borrows || holders.contains(&job.base())) {
                let indexes =
                    (0..record.count()).filter(|index| keys.contains(&self.volumes_mounted_by(job, *index)));
                tasks.extend(indexes.map(|index| VolumeKey { job: job.clone(), index }));
            }
        }
        tasks
    }

    /// Returns the owners who have an open restore.
    pub(crate) fn restoring_owners(&self) -> BTreeSet<String> {
        let restores = self.open_operations().filter(|(_, it)| !it.work.fills().is_empty());
        restores.map(|(_, it)| it.owner.clone()).collect()
    }

    /// Stops the owner's tasks that a restore covers, and starts those again that it no longer covers.
    pub(crate) fn update_holds(&mut self, at: &Context<'_>, owner: &str) {
        let own = self.open_operations().filter(|(_, it)| it.owner == owner);
        let covered = self.tasks_that_mount(&own.flat_map(|(_, it)| filled_keys(it.work.fills())).collect());
        for VolumeKey { job, index } in &covered {
            let is_desired =
                self.jobs.get(job).is_some_and(|it| it.desired_indexes().any(|own| own == *index));
            if is_desired && self.stop(at, job, Some(*index)).is_ok() {
                self.job_mut(job).into_iter().for_each(|record| _ = record.held_indexes.insert(*index));
            }
        }
        let mut released = Vec::new();
        for (job, record) in self.jobs_of(owner) {
            let held = record.held_indexes.iter().map(|&index| VolumeKey { job: job.clone(), index });
            released.extend(held.filter(|task| !covered.contains(task)));
        }
        for VolumeKey { job, index } in released {
            let Some(record) = self.job_mut(&job) else { continue };
            record.held_indexes.remove(&index);
            if record.stopped_indexes.contains(&index) && !record.has_succeeded(index) {
                record.restart(index, at.index);
                record.changed_ms = at.ms;
            }
        }
    }
}
