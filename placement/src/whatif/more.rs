//! How many more tasks of a job would be placed.

use std::collections::BTreeSet;

use ledger::{Command, Expect, Share};
use model::{
    error::Refusal,
    ids::{JobKey, TaskKey},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::out_of_time;
use crate::{
    forecast::{Forecast, HasTime},
    plan::Plan,
    why::largest,
};

/// The response to `covey report whatif more`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct More {
    /// The job's current count.
    pub count: u32,
    /// How many more tasks fit without preempting any.
    pub more: u32,
    /// How many more tasks fit if lower-priority tasks are preempted. `evicted` is the number of victims.
    pub more_with_evictions: u32,
    pub evicted: u32,
    /// How many more tasks the owner's quota and bounds allow, if that is fewer than would fit.
    pub quota_allows: Option<u32>,
    /// Why the next task cannot be placed. Empty if the job has reached the maximum count.
    pub obstacles: Vec<String>,
}

/// Scales the job to `max_count` in a forecast, and counts the tasks that are placed.
///
/// # Errors
/// Fails if the job does not exist or cannot be scaled, or the computation times out.
pub fn more(
    mut cell: Forecast,
    job: &JobKey,
    max_count: u32,
    has_time: HasTime<'_>,
) -> Result<More, Refusal> {
    cell.settle(has_time, |_| ()).ok_or_else(out_of_time)?;
    let before = cell.ledger.clone();
    let record = before.jobs.get(job).ok_or_else(|| Refusal::no_job(job))?;
    record.check_has_tasks(job)?;
    let uid = record.uid;
    let count = record.count();
    let scale = |count: u32| Command::Scale { job: job.clone(), count, expect: Expect::Any };
    cell.ledger.quotas.clear();
    cell.ledger
        .bounds
        .insert(job.owner.clone(), Share { jobs: u64::MAX, tasks: u64::MAX, ledger_bytes: u64::MAX });
    cell.apply(scale(max_count.max(count)))?;

    let mut answer = More { count, ..More::default() };
    let mut full = BTreeSet::new();
    let mut evicted = BTreeSet::new();
    let observe = |plan: &Plan| {
        for offer in plan.offers.iter().filter(|offer| offer.key.uid == uid && offer.key.index >= count) {
            full.extend(offer.victims.first().map(|_| offer.node));
            answer.more += u32::from(!full.contains(&offer.node));
            answer.more_with_evictions += 1;
            evicted.extend(offer.victims.iter().map(|victim| victim.key));
        }
    };
    let rest = cell.settle(has_time, observe).ok_or_else(out_of_time)?;
    answer.evicted = evicted.len() as u32;
    let last = TaskKey { uid, index: max_count.saturating_sub(1) };
    answer.obstacles = rest.obstacles_of(last).iter().map(ToString::to_string).collect();

    let allowed = largest(0..=answer.more_with_evictions.into(), |more| {
        before.clone().try_command(cell.view.wall_ms, scale(count + more as u32)).is_ok()
    });
    answer.quota_allows = Some(allowed as u32).filter(|allowed| *allowed < answer.more_with_evictions);
    Ok(answer)
}
