//! Checks at submission that jobs fit into their alloc sets. The planner does not rely on it: a set may be stopped later.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    change::growth,
    error::Refusal,
    ids::JobKey,
    job::{Job, Kind},
    obstacle::{format_amount, resource_name},
    resources::Resources,
};

use crate::{JobRecord, Ledger};

/// Maximum number of active jobs in one alloc set.
const MAX_JOBS_IN_SET: usize = 64;

impl Ledger {
    /// Checks the alloc sets affected by the new versions of these jobs. Each job is paired with its record
    /// from before the entry.
    pub(crate) fn check_allocs(&self, jobs: &[(&JobKey, Option<Arc<JobRecord>>)]) -> Result<(), Refusal> {
        let mut sets = BTreeSet::new();
        for (key, before) in jobs {
            let Some(record) = self.jobs.get(*key) else { continue };
            let before = before.as_ref().filter(|before| before.uid == record.uid);
            if before.is_some_and(|before| before.version == record.version) {
                continue;
            }
            if let Some(name) = record.stored().alloc() {
                sets.insert(JobKey { owner: key.owner.clone(), name: name.into() });
            } else if record.stored().is_alloc_set() {
                let band = |record: &JobRecord| record.job().ok().map(|job| job.band);
                if before.is_some_and(|before| band(before) != band(record)) {
                    let hint = format!("`covey stop {key}`, then run it again");
                    let message = format_args!("the band of the alloc set {key} cannot change");
                    return Err(Refusal::conflict(message, &hint));
                }
                if let Some(before) = before {
                    self.check_shrinking(key, &*before.job()?, &*record.job()?)?;
                }
                sets.insert((*key).clone());
            }
        }
        sets.iter().try_for_each(|set| self.check_set(set))
    }

    /// The alloc set for which the tasks of a job wait, if it exists.
    pub(crate) fn alloc_set_of(&self, job: &JobKey) -> Option<JobKey> {
        let name = self.jobs.get(job).filter(|record| !record.is_ended())?.stored().alloc()?;
        let set = JobKey { owner: job.owner.clone(), name: name.into() };
        self.jobs.get(&set)?.stored().is_alloc_set().then_some(set)
    }

    /// Refuses to shrink an alloc set that counts against a quota. An alloc keeps its old size while its
    /// tasks need it or the new version fits nowhere. The ledger cannot tell how long that lasts, so it would
    /// release quota that is still in use.
    fn check_shrinking(&self, key: &JobKey, old: &Job, new: &Job) -> Result<(), Refusal> {
        let Some(quota) = self.quotas.get(&key.owner).and_then(|bands| bands.get(&old.band)) else {
            return Ok(());
        };
        let shrinks = |name: &&String| new.task.request.get(name) < old.task.request.get(name);
        let Some(name) = quota.limits.0.keys().find(shrinks) else { return Ok(()) };
        let message = format!(
            "{}: the allocs of {key} count against a quota, so they cannot shrink while they run",
            resource_name(name)
        );
        Err(Refusal::conflict(message, &format!("`covey stop {key}`, then run it again")))
    }

    fn check_set(&self, key: &JobKey) -> Result<(), Refusal> {
        let parse = |record: &Arc<JobRecord>| (!record.is_ended()).then(|| record.job().ok())?;
        let Some(set) = self.jobs.get(key).and_then(parse).filter(|set| set.kind == Kind::Alloc) else {
            let hint =
                "run a job of this name with kind = \"alloc\" first, or both together: covey run FILE FILE";
            return Err(Refusal::invalid(format_args!("there is no running alloc set {key}")).with_hint(hint));
        };
        let records = self.jobs_of(&key.owner).map(|(_, record)| record);
        let inside = records.filter(|record| record.stored().alloc() == Some(key.name.as_str()));
        let jobs: Vec<Arc<Job>> = inside.filter_map(parse).take(MAX_JOBS_IN_SET + 1).collect();
        if jobs.len() > MAX_JOBS_IN_SET {
            return Err(Refusal::invalid(format_args!(
                "the alloc set {key} can have at most {MAX_JOBS_IN_SET} jobs"
            )));
        }
        if let Some(job) = jobs.iter().find(|job| job.band != set.band || job.priority > set.priority) {
            let band = job.band;
            let priority = job.priority;
            let set_band = set.band;
            let set_priority = set.priority;
            let message = format_args!(
                "{} has band {band} and priority {priority}, but its alloc set {} has band {set_band} and priority {set_priority}",
                job.name, set.name
            );
            let hint = "a job needs the band of its alloc set, and at most its priority";
            return Err(Refusal::invalid(message).with_hint(hint));
        }
        let needed = required_resources(&jobs);
        let Some((resource, needed, held)) = set.task.request.first_shortage(&needed) else { return Ok(()) };
        // Deduplicate, because scheduled runs share their schedule's name.
        let names: BTreeSet<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
        let names = Vec::from_iter(names).join(", ");
        let needed = format_amount(resource, needed);
        let held = format_amount(resource, held);
        let message = format!(
            "{}: an alloc of {} holds {held}, but its tasks ({names}) need {needed}",
            resource_name(resource),
            set.name
        );
        Err(Refusal::invalid(message)
            .with_hint("make the alloc set larger, or write lower limits for its jobs"))
    }
}

/// Returns the resources that an alloc needs: the largest task of each service, plus the single largest batch
/// task, since batch tasks can run in turn.
fn required_resources(jobs: &[Arc<Job>]) -> Resources {
    let mut sum = Resources::default();
    let mut batch = Resources::default();
    for job in jobs {
        let mut service = Resources::default();
        let largest = if job.kind == Kind::Batch { &mut batch } else { &mut service };
        let mut tasks: Vec<_> = job.templates().map(|task| &task.request).collect();
        tasks.dedup();
        tasks.into_iter().for_each(|limit| largest.add(&growth(largest, limit)));
        sum.add(&service);
    }
    sum.add(&batch);
    sum
}
