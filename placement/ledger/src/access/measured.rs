//! The measured size of a job's tasks. New tasks start with it, and the quota counts it for each task.

use model::{
    ids::{JobKey, Uid},
    job::{Band, Template},
    resources::{MEMORY, Resources},
    sizing::{INITIAL_REQUEST, QuotaShare, Recommendation, Size},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Answer, JobRecord, Ledger, Measured, Quota};

/// A new recommendation for a job, as the placer proposes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Resize {
    pub uid: Uid,
    pub recommended: Recommendation,
}

impl JobRecord {
    /// Returns what the quota is charged for one task with this template.
    pub fn charged_request(&self, task: &Template) -> Resources {
        let mut request = task.request.clone();
        task.automatic.resize(&mut request, self.charged_size());
        request
    }

    fn charged_size(&self) -> Size {
        let measured = self.measured.map(|measured| measured.request).unwrap_or_default();
        Size::from_fn(|name| match measured.get(name) {
            0 => INITIAL_REQUEST.get(name),
            amount => amount,
        })
    }
}

impl Ledger {
    fn quota(&self, owner: &str, band: Band) -> Option<&Quota> {
        self.quotas.get(owner)?.get(&band)
    }

    /// Whether the owner's quota is charged the initial request of this resource for some job.
    pub(super) fn has_unmeasured_job(&self, owner: &str, band: Band, resource: &str) -> bool {
        let records =
            self.jobs_of(owner).filter(|(_, record)| !record.is_ended() && record.measured.is_none());
        let mut jobs = records.filter_map(|(_, record)| record.job().ok());
        jobs.any(|job| job.band == band && job.task.automatic.get(resource) == Some(Default::default()))
    }

    /// Returns what the owner's quota allows a task of the job in this band, or `None` if there is no quota.
    pub fn quota_share(&self, key: &JobKey, band: Band) -> Option<QuotaShare> {
        let limits = &self.quota(&key.owner, band)?.limits;
        let charged = self.jobs.get(key)?.charged_size();
        let request = Size::from_fn(|name| if limits.0.contains_key(name) { charged.get(name) } else { 0 });
        Some(QuotaShare { request, memory_limit_bytes: limits.get(MEMORY) })
    }

    /// Returns as much of `wanted` as the owner's quota has left for every task of the job. A quota that is exceeded or has
    /// expired takes nothing away.
    pub fn affordable(&self, key: &JobKey, mut wanted: Size) -> Size {
        let Some(record) = self.jobs.get(key).filter(|_| self.quotas.contains_key(&key.owner)) else {
            return wanted;
        };
        let tasks = record.charged_indexes(self.roster.len()).len();
        for job in record.versions_in_use() {
            let Some(quota) = self.quota(&key.owner, job.band) else { continue };
            let used = self.demand(&key.owner).remove(&job.band).unwrap_or_default();
            wanted = Size::from_fn(|name| {
                let ranges = job.templates().filter_map(|task| task.automatic.get(name));
                let lowest = ranges.map(|range| range.min.unwrap_or(0)).min();
                let (Some(limit), Some(lowest)) = (quota.limits.0.get(name), lowest) else {
                    return wanted.get(name);
                };
                let left =
                    if quota.has_expired(self.clock_ms) { 0 } else { limit.saturating_sub(used.get(name)) };
                let charged = record.charged_size().get(name).max(lowest);
                wanted.get(name).min(charged.saturating_add(left / tasks.max(1) as u64))
            });
        }
        wanted
    }

    /// Stores new recommendations. A scheduled run passes its recommendation on to the next runs.
    pub(crate) fn resize(&mut self, jobs: &[Resize]) -> Answer {
        let mut changed = false;
        for &Resize { uid, recommended } in jobs {
            let Some(key) = self.update_index().by_uid.get(&uid).cloned() else { continue };
            // The schedule goes first, because its charge covers one run.
            let schedule = Some(key.base()).filter(|base| *base != key);
            let mut covered = Size::default();
            for key in schedule.into_iter().chain([key]) {
                let is_only_run =
                    self.jobs.range(key.base().runs()).filter(|(_, run)| !run.is_ended()).count() <= 1;
                let affordable = self.affordable(&key, recommended.size);
                let request = if is_only_run { affordable.max(covered) } else { affordable };
                let Some(record) = self.job_mut(&key) else { continue };
                let measured = Measured { recommended, request };
                changed |= record.measured.replace(measured) != Some(measured);
                covered = request;
            }
        }
        Answer::done(changed)
    }
}
