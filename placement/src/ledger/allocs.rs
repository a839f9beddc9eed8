//! Checks at submission that jobs fit into their alloc sets. The planner does not rely on it: a set may be stopped later.

use alloc::{collections::BTreeSet, format, string::String, sync::Arc, vec::Vec};

use super::{JobRecord, Ledger, Refusal};
use crate::{
    change::growth,
    ids::JobKey,
    job::{Job, Kind},
    obstacle::{format_amount, resource_name},
    resources::Resources,
};

/// Most jobs in one alloc set that have not ended.
const MAX_JOBS_IN_SET: usize = 64;

impl Ledger {
    /// Checks the alloc sets that the new versions of these jobs concern. Each job has its record from before the entry.
    pub(super) fn check_allocs(&self, jobs: &[(&JobKey, Option<Arc<JobRecord>>)]) -> Result<(), Refusal> {
        let mut sets = BTreeSet::new();
        for (key, before) in jobs {
            let Some(record) = self.jobs.get(*key) else { continue };
            let before = before.as_ref().filter(|before| before.uid == record.uid);
            if before.is_some_and(|before| before.version == record.version) {
                continue;
            }
            if let Some(name) = record.document["alloc"].as_str() {
                sets.insert(JobKey { owner: key.owner.clone(), name: name.into() });
            } else if record.document["kind"] == "alloc" {
                let band = |record: &JobRecord| record.job().ok().map(|job| job.band);
                if before.is_some_and(|before| band(before) != band(record)) {
                    let hint = format!("`covey stop {key}`, then run it again");
                    let message = format_args!("the band of the alloc set {key} cannot change");
                    return Err(Refusal::conflict(message, &hint));
                }
                if let Some(before) = before {
                    self.check_shrinking(key, &before.job()?, &record.job()?)?;
                }
                sets.insert((*key).clone());
            }
        }
        sets.iter().try_for_each(|set| self.check_set(set))
    }

    /// The alloc set for which the tasks of a job wait, if it exists.
    pub(super) fn alloc_set_of(&self, job: &JobKey) -> Option<JobKey> {
        let name = self.jobs.get(job).filter(|record| !record.is_ended())?.document["alloc"].as_str()?;
        let set = JobKey { owner: job.owner.clone(), name: name.into() };
        (self.jobs.get(&set)?.document["kind"] == "alloc").then_some(set)
    }

    /// An alloc keeps its old size while its tasks need that, or while its new version fits nowhere. The ledger cannot tell how long
    /// that takes, so it would give back quota that is still in use.
    fn check_shrinking(&self, key: &JobKey, old: &Job, new: &Job) -> Result<(), Refusal> {
        let Some(quota) = self.quotas.get(&key.owner).and_then(|bands| bands.get(&old.band)) else {
            return Ok(());
        };
        let shrinks = |name: &&String| new.task.limit.get(name) < old.task.limit.get(name);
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
        let inside = records.filter(|record| record.document["alloc"] == key.name.as_str());
        let jobs: Vec<Job> = inside.filter_map(parse).take(MAX_JOBS_IN_SET + 1).collect();
        if jobs.len() > MAX_JOBS_IN_SET {
            return Err(Refusal::invalid(format_args!(
                "the alloc set {key} can have at most {MAX_JOBS_IN_SET} jobs"
            )));
        }
        if let Some(job) = jobs.iter().find(|job| job.band != set.band || job.priority > set.priority) {
            let message = format_args!(
                "{} has band {} and priority {}, but its alloc set {} has band {} and priority {}",
                job.name, job.band, job.priority, set.name, set.band, set.priority
            );
            let hint = "a job needs the band of its alloc set, and at most its priority";
            return Err(Refusal::invalid(message).with_hint(hint));
        }
        let needed = needed(&jobs);
        let Some((resource, needed, held)) = set.task.limit.first_shortage(&needed) else { return Ok(()) };
        // The runs of a schedule have its name.
        let names: BTreeSet<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
        let names = names.into_iter().collect::<Vec<_>>().join(", ");
        let [needed, held] = [needed, held].map(|amount| format_amount(resource, amount));
        let message = format!(
            "{}: an alloc of {} holds {held}, but its tasks ({names}) need {needed}",
            resource_name(resource),
            set.name
        );
        Err(Refusal::invalid(message)
            .with_hint("raise the limit of the alloc set, or lower those of its jobs"))
    }
}

/// The largest task of each service, and the largest batch task: batch tasks can run one after the other.
fn needed(jobs: &[Job]) -> Resources {
    let mut sum = Resources::default();
    let mut batch = Resources::default();
    for job in jobs {
        let mut service = Resources::default();
        let largest = if job.kind == Kind::Batch { &mut batch } else { &mut service };
        let mut tasks: Vec<_> = job.templates().map(|task| &task.limit).collect();
        tasks.dedup();
        tasks.into_iter().for_each(|limit| largest.add(&growth(largest, limit)));
        sum.add(&service);
    }
    sum.add(&batch);
    sum
}
