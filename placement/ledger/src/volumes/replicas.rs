//! The replicas of a Compose service share the volumes of its first task (PROTOCOL shared-volumes).
//!
//! A count in the Compose file adds `volumes_of` to the document. Scaling must not create a version, so the sharing of
//! other replicas follows from the job's origin. A replica that already has volumes of its own keeps them.

use std::collections::BTreeSet;

use model::{
    error::Refusal,
    ids::JobKey,
    job::{Job, Kind, container::Source},
    volume::VolumeKey,
};

use super::Volumes;
use crate::{JobRecord, Ledger, Origin};

/// Whether new tasks of a job share the volumes of its stack, instead of getting their own.
pub fn share_volumes(job: &Job, origin: Option<&Origin>) -> bool {
    let container = &job.task.container;
    job.kind != Kind::System
        && container.has_shareable_volumes()
        && (container.volumes_of.is_some() || origin.is_some_and(Origin::is_compose))
}

/// Returns what a user must confirm before a job gets a second task, if both would write to the same volumes.
pub fn second_writer_warning(job: &Job, origin: Option<&Origin>) -> Option<Refusal> {
    let written = job.task.container.volumes.iter().filter(|volume| !volume.read_only);
    let named = written.filter(|volume| matches!(volume.source, Source::Name(_)));
    let paths: Vec<&str> = named.map(|volume| volume.path.as_str()).collect();
    if paths.is_empty() || !share_volumes(job, origin) {
        return None;
    }
    let message = format!(
        "several tasks of {} would write to the same files in {}, which would destroy a database",
        job.name,
        paths.join(" and ")
    );
    let hint = "if the program is safe with that, add --yes, or \"shared_writes\": true in the HTTP API";
    Some(Refusal::conflict(message, hint))
}

/// Like [`second_writer_warning`], for an edit that raises the count or sets up autoscaling.
pub fn warning_for_edit(old: &Job, new: &Job, origin: Option<&Origin>) -> Option<Refusal> {
    let shares_by_file = old.max_count() > 1 && old.task.container.volumes_of.is_some();
    second_writer_warning(new, origin).filter(|_| new.max_count() > old.max_count().max(1) && !shares_by_file)
}

impl Volumes {
    /// The indexes of a job that mount volumes of their own even if its replicas share. An index whose volumes were set
    /// aside is among them, because its user has asked for empty ones.
    pub fn unshared_indexes(&self, job: &JobKey) -> BTreeSet<u32> {
        let set_aside = self.of_owner(&job.owner).filter_map(|(_, record)| record.set_aside_from.as_ref());
        let emptied = set_aside.filter(|key| key.job == *job).map(|key| key.index);
        self.of_job(job).map(|(key, _)| key.index).chain(emptied).chain([0]).collect()
    }
}

impl Ledger {
    /// Returns the name of the volumes that a task mounts, which may belong to another task.
    pub fn volumes_mounted_by(&self, key: &JobKey, index: u32) -> VolumeKey {
        let own = VolumeKey { job: key.clone(), index };
        let Some(record) = self.jobs.get(key) else { return own };
        let Ok(job) = record.job() else { return own };
        let shares = index < record.count()
            && share_volumes(&job, record.origin())
            && !self.volumes.unshared_indexes(key).contains(&index);
        job.template(index).container.volume_key(key, if shares { 0 } else { index })
    }

    /// Returns what a user must confirm before a job is scaled to `count`.
    pub fn warning_for_scaling(&self, key: &JobKey, count: u32) -> Option<Refusal> {
        let record = self.jobs.get(key).filter(|record| count > record.count().max(1))?;
        let warning = second_writer_warning(&*record.job().ok()?, record.origin())?;
        let first = self.volumes_mounted_by(key, 0);
        let shares_already = (1..record.count()).any(|index| self.volumes_mounted_by(key, index) == first);
        (!shares_already).then_some(warning)
    }

    /// Whether a version that tasks may have now keeps data that new tasks would not share. A submission cannot combine
    /// that with a range, but an update or a rollback can.
    pub fn keeps_data_per_task(&self, record: &JobRecord) -> bool {
        let shares = |job: &Job| self.has_releases() && share_volumes(job, record.origin());
        record.versions_in_use().any(|job| job.keeps_data() && !shares(&job))
    }
}
