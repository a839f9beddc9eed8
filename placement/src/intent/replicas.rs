//! Gives `volumes_of` to the replicas that share volumes without their document saying so (see [`ledger::replicas`]). The planner
//! and the nodes then treat them like the replicas that a Compose file asks for.

use std::{collections::BTreeSet, sync::Arc};

use ledger::{Origin, replicas::share_volumes};
use model::ids::JobKey;

use super::{DesiredJob, Intent};

impl Intent {
    /// Brings the sharing of a job up to date with its count and the records of its volumes. Returns whether it has changed.
    pub(super) fn update_sharing(&mut self, key: &JobKey) -> bool {
        let Some(wanted) = self.jobs.get(key) else { return false };
        let record = &wanted.record;
        let may_share = record.origin().is_some_and(Origin::is_compose)
            && record.count() > 1
            && record.stored().has_named_volume();
        let unshared = if may_share { self.volumes.unshared_indexes(&key.base()) } else { BTreeSet::new() };
        if unshared == wanted.unshared {
            return false;
        }
        let new = DesiredJob { unshared, ..DesiredJob::read(key, record) }.with_shared_volumes();
        self.insert(Arc::new(new));
        true
    }
}

impl DesiredJob {
    fn with_shared_volumes(mut self) -> DesiredJob {
        if self.unshared.is_empty() {
            return self;
        }
        let jobs = self.settled.iter_mut().map(|settled| &mut settled.job).chain([&mut self.job]).flatten();
        for job in jobs {
            if job.task.container.volumes_of.is_some() || !share_volumes(job, self.record.origin()) {
                continue;
            }
            let job = Arc::make_mut(job);
            for index in &self.unshared {
                job.overrides.entry(*index).or_insert_with(|| Arc::new(job.task.clone()));
            }
            job.task.container.volumes_of = Some(job.name.clone());
            for (_, task) in job.overrides.iter_mut().filter(|(index, _)| !self.unshared.contains(*index)) {
                Arc::make_mut(task).container.volumes_of.get_or_insert_with(|| job.name.clone());
            }
        }
        self
    }
}
