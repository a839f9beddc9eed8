//! Checks submitted jobs against the mirrors in the ledger, and against the jobs that share their volumes.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    error::Refusal,
    ids::JobKey,
    job::{Job, Template, document::StoredJob, quantity::format_bytes},
};
use serde_json::Value;

use super::steps::too_many_mirrors;
use crate::Ledger;

fn has_copies(document: &Value) -> bool {
    StoredJob::new(document).has_mirrored_volume()
}

/// The job named by `volumes_of`, if this job also has a host path with `stay`.
fn pinned_holder(document: &Value) -> Option<&str> {
    let job = StoredJob::new(document);
    job.volumes_of().next().filter(|_| job.has_staying_path())
}

fn lowers_a_size(before: &Template, after: &Template) -> bool {
    let old = before.container.mirror_sizes();
    let new = after.container.mirror_sizes();
    old.into_iter().any(|(name, was)| new.get(name).is_some_and(|size| *size < was))
}

impl Ledger {
    /// Checks jobs of one owner that are submitted together.
    pub(crate) fn check_mirrors(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        for &(key, document) in jobs.iter().filter(|(_, document)| has_copies(document)) {
            // The submission itself rejects an invalid document.
            let Ok(job) = Job::from_document(document) else { continue };
            self.check_mirror_count(key, &job)?;
            self.check_image_sizes(key, &job)?;
        }
        let concerned =
            jobs.iter().find(|(_, document)| has_copies(document) || pinned_holder(document).is_some());
        concerned.map_or(Ok(()), |(key, _)| self.check_sharers(&key.owner, jobs))
    }

    /// Reports early what `MirrorChange::Create` would reject.
    fn check_mirror_count(&self, key: &JobKey, job: &Job) -> Result<(), Refusal> {
        let most = self.max_mirrors(&key.owner);
        let others =
            self.volumes.mirrors().filter(|(held, _)| held.job.owner == key.owner && held.job != *key);
        let own =
            (0..job.max_count()).filter(|index| job.template(*index).container.mirror_bytes().is_some());
        if others.count() + own.take(most + 1).count() > most {
            return Err(too_many_mirrors(&key.owner, most));
        }
        Ok(())
    }

    /// Rejects a job whose volumes are smaller than their disk image. An update of a mirrored job is only
    /// checked if it lowers a size, because a rollback or a removed volume leaves the image larger.
    fn check_image_sizes(&self, key: &JobKey, job: &Job) -> Result<(), Refusal> {
        let old = self.jobs.get(key).filter(|record| record.stored().has_mirrored_volume());
        let old = old.and_then(|record| record.job().ok());
        for (held, record) in self.volumes.of_job(key).filter(|(held, _)| held.index < job.max_count()) {
            let Some(mirror) = &record.mirror else { continue };
            let container = &job.template(held.index).container;
            let needs_check = match &old {
                Some(old) => lowers_a_size(old.template(held.index), job.template(held.index)),
                None => record.copy.names.iter().all(|name| container.kept_volumes().any(|own| own == name)),
            };
            if needs_check && container.mirror_bytes().is_some_and(|bytes| bytes < mirror.bytes) {
                let size = format_bytes(mirror.bytes);
                return Err(Refusal::invalid(format_args!(
                    "the mirrored volumes of {held} cannot shrink below {size}"
                ))
                .with_hint("raise their `size`, or delete their data with `covey volume rm`"));
            }
        }
        Ok(())
    }

    /// A task that shares mirrored volumes fails over with them, and would leave its host paths behind.
    fn check_sharers(&self, owner: &str, submitted: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let mut documents: BTreeMap<&JobKey, &Value> = BTreeMap::new();
        for (key, record) in self.jobs_of(owner).filter(|(_, record)| !record.is_ended()) {
            documents.insert(key, &record.document);
        }
        documents.extend(submitted.iter().copied());
        let mirrored = documents.iter().filter(|(_, document)| has_copies(document));
        let mirrored: BTreeSet<&str> = mirrored.map(|(key, _)| key.name.as_str()).collect();
        for (job, document) in documents {
            if let Some(holder) = pinned_holder(document).filter(|holder| mirrored.contains(holder)) {
                return Err(Refusal::conflict(
                    format_args!(
                        "{job} has `stay`, but must fail over with the mirrored volumes of {holder}"
                    ),
                    "remove `stay`, or keep that data in a named volume",
                ));
            }
        }
        Ok(())
    }
}
