//! Bounds limit each owner's share of the ledger, which every node holds in memory. Like quotas, they reject
//! only growth.

use std::sync::Arc;

use model::{
    ceilings::{CeilingName, Ceilings},
    error::Refusal,
    ids::JobKey,
    job::{document::memory_bytes, name, quantity::format_bytes},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Answer, JobRecord, Ledger,
    jobs::share::{RECORD_BYTES, Share},
    wording::excerpt,
};

/// Maximum number of owners with custom bounds.
const MAX_OWNERS: usize = 10_000;
/// Maximum number of ended jobs per owner, including jobs retained for their volumes or for an `after`. Each
/// occupies one of the cell's 65,534 service addresses.
const MAX_KEPT_JOBS: u64 = 10_000;

const INDEX_BYTES: u64 = 128;

/// A change to an owner's bounds. Absent fields keep their current value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NewBounds {
    pub jobs: Option<u64>,
    pub tasks: Option<u64>,
    pub ledger_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub ceilings: Ceilings,
    /// The ceiling that returns to its default, unless `ceilings` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset: Option<CeilingName>,
}

impl JobRecord {
    /// Estimates the job's size in the ledger, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let origins = self.versions.iter().filter_map(|old| old.origin.as_ref());
        let versions = self.versions.iter().map(|old| old.document.charged_bytes);
        versions.chain([memory_bytes(&self.document)]).map(|bytes| RECORD_BYTES + bytes as u64).sum::<u64>()
            + origins.map(|origin| origin.text_bytes() as u64).sum::<u64>()
    }

    /// Estimates the size of the job's per-index state, in bytes. While the job runs, the bound on tasks
    /// limits this size.
    pub(crate) fn index_bytes(&self) -> u64 {
        let states =
            self.finished.len() + self.finished_runs.len() + self.restarts.len() + self.stopped_indexes.len();
        INDEX_BYTES * (states + self.nodes.list.len()) as u64
    }
}

impl Ledger {
    /// Returns an owner's jobs, including ended ones.
    pub fn jobs_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = (&'a JobKey, &'a Arc<JobRecord>)> {
        let first = JobKey { owner: owner.into(), name: String::new() };
        self.jobs.range(first..).take_while(move |(key, _)| key.owner == owner)
    }

    /// Returns the bounds that apply to an owner.
    pub fn bounds_of(&self, owner: &str) -> Share {
        self.bounds.get(owner).copied().unwrap_or(Share::DEFAULT_BOUNDS)
    }

    /// Returns an owner's current usage of the ledger.
    pub fn share_of(&self, owner: &str) -> Share {
        let share = self.index().owner(owner).share(self.roster.len());
        let releases: u64 = self.stacks_of(owner).map(|(_, stack)| stack.bytes()).sum();
        Share { ledger_bytes: share.ledger_bytes + releases + self.followed_bytes(owner), ..share }
    }

    /// Refuses a share that has grown beyond its bounds.
    pub(crate) fn check_bounds(&mut self, owner: &str, was: Share) -> Result<(), Refusal> {
        let index = self.update_index().owner(owner);
        let now = self.share_of(owner);
        let most = self.bounds_of(owner);
        let reason = if now.jobs > was.jobs.max(most.jobs) {
            let message = format!("`{owner}` has {} jobs, which is the maximum", most.jobs.max(was.jobs));
            over_bounds(owner, &message, "`covey stop JOB` ends one", "jobs=N")
        } else if now.tasks > was.tasks.max(most.tasks) {
            let message = format!(
                "the jobs of `{owner}` would have {} tasks; the maximum is {}",
                now.tasks, most.tasks
            );
            over_bounds(owner, &message, "reduce a count with `covey scale`", "tasks=N")
        } else if now.ledger_bytes > was.ledger_bytes.max(most.ledger_bytes) {
            let now = now.ledger_bytes.div_ceil(1024);
            let most = format_bytes(most.ledger_bytes);
            let message =
                format!("the jobs of `{owner}` would take {now}KiB of the ledger; the maximum is {most}");
            over_bounds(owner, &message, "`covey stop JOB` and `covey rm JOB` free some space", "ledger=SIZE")
        } else if now.jobs > was.jobs
            && now.jobs + index.ended.len() as u64 > most.jobs.saturating_add(MAX_KEPT_JOBS)
        {
            let message = format!("`{owner}` has more than {MAX_KEPT_JOBS} ended jobs");
            over_bounds(owner, &message, "`covey rm JOB` deletes one", "jobs=N")
        } else {
            return Ok(());
        };
        Err(reason)
    }

    pub(crate) fn set_bounds(&mut self, owner: &str, new: NewBounds) -> Result<Answer, Refusal> {
        check_owner(owner)?;
        let old_ceilings = self.ceilings.get(owner).copied().unwrap_or_default();
        let kept = new.reset.map_or(old_ceilings, |name| old_ceilings.without(name));
        let ceilings = new.ceilings.or(kept);
        let changes_ceilings = ceilings != old_ceilings;
        if changes_ceilings && self.ceilings.len() >= MAX_OWNERS && !self.ceilings.contains_key(owner) {
            return Err(too_many_owners());
        }
        let old = self.bounds_of(owner);
        let new = Share {
            jobs: new.jobs.unwrap_or(old.jobs),
            tasks: new.tasks.unwrap_or(old.tasks),
            ledger_bytes: new.ledger_bytes.unwrap_or(old.ledger_bytes),
        };
        if new == Share::DEFAULT_BOUNDS {
            self.bounds.remove(owner);
        } else if self.bounds.len() < MAX_OWNERS || self.bounds.contains_key(owner) {
            self.bounds.insert(owner.into(), new);
        } else {
            return Err(too_many_owners());
        }
        if ceilings == Ceilings::default() {
            self.ceilings.remove(owner);
        } else {
            self.ceilings.insert(owner.into(), ceilings);
        }
        Ok(Answer::done(new != old || changes_ceilings))
    }
}

/// Rejects an invalid owner name.
pub(crate) fn check_owner(owner: &str) -> Result<(), Refusal> {
    match name::is_label(owner) {
        true => Ok(()),
        false => Err(Refusal::invalid(format_args!("`{}` cannot own jobs", excerpt(owner).escape_debug()))),
    }
}

/// Adds to `hint` how an admin can raise the quota, with an `option` such as `jobs=N`.
pub(super) fn over_bounds(owner: &str, message: &str, hint: &str, option: &str) -> Refusal {
    let hint = format!("{hint}; an admin can allow more: covey user quota set {owner} {option}");
    Refusal::over_quota(message, &hint)
}

fn too_many_owners() -> Refusal {
    Refusal::invalid(format_args!("at most {MAX_OWNERS} owners can have their own quotas"))
}
