//! Chooses the band of submitted jobs that name neither a band nor a priority.
//!
//! The choice is written into the document before it is proposed, so a stored job never changes its band when rights or quotas
//! change. Nothing is written if the parser's default is already right.

use std::collections::BTreeMap;

use model::{
    ids::{JobKey, Principal},
    job::{Band, document::StoredJob},
};
use serde_json::Value;

use crate::Ledger;

const PRODUCTION_RIGHT: &str = "band.production";

/// The bands that were chosen for the jobs of one submission.
#[derive(Debug, Default)]
pub struct DefaultBands {
    /// The documents that have changed, by their position in the submission.
    pub completed: BTreeMap<usize, Value>,
    /// Tells the user that new jobs got the band batch instead of production, and how to change that.
    pub note: Option<String>,
}

/// Why new jobs cannot default to production.
#[derive(Clone, Copy)]
enum Obstacle {
    NoQuota,
    ExpiredQuota,
    /// The owner has the right, but has not passed it on to the task that submits the jobs.
    TaskLacksRight,
}

/// What the choices for one submission depend on.
struct Chooser<'a> {
    ledger: &'a Ledger,
    owner: &'a str,
    /// The submitted documents, by name.
    together: BTreeMap<&'a str, StoredJob<'a>>,
    obstacle: Option<Obstacle>,
}

impl Ledger {
    /// Chooses the bands of the `documents` that `principal` submits for `owner`. This authorizes nothing.
    pub fn default_bands(
        &self,
        principal: &Principal,
        owner: &str,
        documents: &[&Value],
        now_ms: u64,
    ) -> DefaultBands {
        let chooser = Chooser {
            ledger: self,
            owner,
            together: documents.iter().copied().map(StoredJob::new).map(|job| (job.name(), job)).collect(),
            obstacle: self.production_obstacle(principal, owner, now_ms),
        };
        let mut completed = BTreeMap::new();
        let mut lowered = Vec::new();
        for (position, &document) in documents.iter().enumerate() {
            let job = StoredJob::new(document);
            if !document.is_object() || job.chooses_band() {
                continue;
            }
            let set = chooser.alloc_set(job);
            let band = chooser.band(set.unwrap_or(job));
            let set_priority = set.and_then(StoredJob::priority);
            let priority = set_priority.filter(|priority| *priority < u64::from(band.default_priority()));
            if band == job.band() && priority.is_none() {
                continue;
            }
            if set.is_none() && chooser.stored(job.name()).is_none() {
                lowered.push(job.name());
            }
            let mut document = document.clone();
            document["band"] = band.as_str().into();
            if let Some(priority) = priority {
                document["priority"] = priority.into();
            }
            completed.insert(position, document);
        }
        DefaultBands { completed, note: chooser.note(&lowered) }
    }

    /// The rights of an admin who submits for another owner do not count: that owner could not update the job afterwards.
    fn production_obstacle(&self, principal: &Principal, owner: &str, now_ms: u64) -> Option<Obstacle> {
        if let Some(quota) = self.quotas.get(owner).and_then(|bands| bands.get(&Band::Production)) {
            // The ledger's clock only advances with entries.
            return quota.has_expired(now_ms.max(self.clock_ms)).then_some(Obstacle::ExpiredQuota);
        }
        if !self.has_right(&Principal(owner.into()), PRODUCTION_RIGHT) {
            return Some(Obstacle::NoQuota);
        }
        let lacks_right = principal.owner() == owner && !self.has_right(principal, PRODUCTION_RIGHT);
        lacks_right.then_some(Obstacle::TaskLacksRight)
    }
}

impl Chooser<'_> {
    /// Returns the document of the owner's job with this name. A job that has ended starts afresh.
    fn stored(&self, name: &str) -> Option<StoredJob<'_>> {
        let key = JobKey { owner: self.owner.into(), name: name.into() };
        let record = self.ledger.jobs.get(&key).filter(|record| !record.is_ended())?;
        Some(record.stored())
    }

    fn alloc_set(&self, job: StoredJob<'_>) -> Option<StoredJob<'_>> {
        let name = job.alloc()?;
        self.together.get(name).copied().or_else(|| self.stored(name))
    }

    /// Returns the band of an alloc set, or of a job outside any set.
    fn band(&self, job: StoredJob<'_>) -> Band {
        if job.chooses_band() {
            return job.band();
        }
        match self.stored(job.name()) {
            Some(stored) => stored.band(),
            None if self.obstacle.is_some() => Band::Batch,
            None => job.band(),
        }
    }

    fn note(&self, lowered: &[&str]) -> Option<String> {
        let jobs = match lowered {
            [] => return None,
            [name] => format!("{name} gets"),
            names => format!("{} jobs get", names.len()),
        };
        let owner = self.owner;
        let set_quota = format!("ask an admin for `covey user quota set {owner} production cpu=… memory=…`");
        let reason = match self.obstacle? {
            Obstacle::NoQuota => format!("`{owner}` has no production quota; {set_quota}"),
            Obstacle::ExpiredQuota => format!("the production quota of `{owner}` has expired; {set_quota}"),
            Obstacle::TaskLacksRight => {
                format!("this task lacks the right {PRODUCTION_RIGHT}; add it to the task's `identity`")
            }
        };
        let job = if let [name] = lowered { *name } else { "JOB" };
        Some(format!(
            "{jobs} the band batch and can be evicted, because {reason}, then run `covey set {owner}/{job} band=production` or set `band` in its file"
        ))
    }
}
