//! Volumes outlive their jobs, so each volume remembers the rights of the jobs that have mounted it. Otherwise a
//! teammate could read what a removed privileged job has written, or plant code for its next submission.

use std::collections::BTreeSet;

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::{Template, container::Container},
    volume::{STAY_VOLUME, VolumeKey},
};

use super::entering::{links, rights_inside};
use crate::{Ledger, VolumeRecord};

impl Ledger {
    /// Records the rights of a job in the volumes that it mounts.
    pub(crate) fn protect_volumes_of_job(&mut self, key: &JobKey) {
        // This spares most submissions the parsing of their document.
        if self.volumes.of_owner(&key.owner).next().is_none() {
            return;
        }
        let Some(record) = self.jobs.get(key).filter(|record| record.summary.is_none()).cloned() else {
            return;
        };
        let Ok(job) = record.job() else { return };
        for Template { container, .. } in job.templates() {
            let rights = rights_inside(container);
            if !rights.is_empty() && container.kept_volumes().any(|name| name != STAY_VOLUME) {
                self.volumes.add_rights(&container.volume_key(key, 0).job, &rights);
            }
        }
    }

    /// Records in the volumes of `holders` the rights of all jobs that mount them.
    pub(crate) fn protect_volumes(&mut self, holders: BTreeSet<&JobKey>) {
        let owners: BTreeSet<&str> = holders.iter().map(|job| job.owner.as_str()).collect();
        let mut linked = Vec::new();
        for owner in owners {
            for (key, record) in self.jobs_of(owner).filter(|(_, record)| record.run.is_none()) {
                let names = links(key, &record.document);
                if holders.iter().any(|holder| holder.owner == owner && names.contains(&holder.name)) {
                    linked.push(key.clone());
                }
            }
        }
        for key in &linked {
            self.protect_volumes_of_job(key);
        }
    }

    /// Checks the rights that the volumes of a job remember. The job need not exist.
    pub(super) fn authorize_volumes(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        self.volumes.of_job(job).try_for_each(|(key, record)| self.authorize_volume(principal, key, record))
    }

    /// Checks the volumes that a container could take over from another service of its stack.
    pub(super) fn authorize_stack_volumes(
        &self,
        principal: &Principal,
        owner: &str,
        container: &Container,
    ) -> Result<(), Refusal> {
        for name in container.stack_volumes() {
            for (key, record) in self.volumes.of_owner(owner) {
                if record.stack == container.stack && record.copy.names.contains(name) {
                    self.authorize_volume(principal, key, record)?;
                }
            }
        }
        Ok(())
    }

    fn authorize_volume(
        &self,
        principal: &Principal,
        key: &VolumeKey,
        record: &VolumeRecord,
    ) -> Result<(), Refusal> {
        if record.rights.is_empty() {
            return Ok(());
        }
        self.require(principal, &format!("access to the volumes of {key}"), record.rights.iter().cloned())
    }
}
