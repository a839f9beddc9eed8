//! Fixes that raise an owner's quota.

use ledger::{Ledger, Quota};
use model::{
    fix::Action,
    job::{Job, quantity::format_bytes},
    obstacle::{format_amount, resource_name},
    resources::{DISK, MEMORY, Resources},
    sizing::Shortfall,
    task::Report,
};

use super::{Fix, cuts::unit};
use crate::intent::DesiredJob;

/// Returns the quota that a job is charged to. For a job in an alloc, its alloc set is charged instead.
pub(super) fn quota_of<'a>(ledger: &'a Ledger, owner: &str, job: &Job) -> Option<&'a Quota> {
    ledger.quotas.get(owner)?.get(&job.band).filter(|_| job.alloc.is_none())
}

/// Suggests raising the job's quota to `needed`, unless it is that high already. The command repeats the other
/// resources, because it replaces the whole quota.
pub(super) fn raise_quota(ledger: &Ledger, owner: &str, job: &Job, needed: &Resources) -> Option<Fix> {
    let quota = quota_of(ledger, owner, job)?;
    if quota.limits.0.iter().all(|(name, limit)| needed.get(name) <= *limit) {
        return None;
    }
    let mut arguments = vec![job.band.to_string()];
    for (name, limit) in &quota.limits.0 {
        let amount = needed.get(name).checked_next_multiple_of(unit(name))?.max(*limit);
        let amount = match name.as_str() {
            MEMORY | DISK => format_bytes(amount),
            _ => format_amount(name, amount),
        };
        arguments.push(format!("{}={amount}", resource_name(name)));
    }
    if quota.forced {
        arguments.push("--force".to_owned());
    }
    let mut text = "an admin must raise the quota".to_string();
    if quota.until_ms.is_some() {
        text.push_str(", and add --until to keep its expiry date");
    }
    let words = ["user", "quota", "set", owner].into_iter().chain(arguments.iter().map(String::as_str));
    Some(Fix::new(Action::covey(words), text).with_cost(5))
}

/// Suggests a quota with which every task of the job can request what is recommended for `copy`.
pub(super) fn cover_shortfall(ledger: &Ledger, wanted: &DesiredJob, copy: &Report) -> Option<Fix> {
    let sizing = copy.sizing;
    let recommended = sizing.recommended.filter(|_| sizing.shortfall == Some(Shortfall::Quota))?;
    let job = wanted.job_of(copy.key.index).ok()?;
    let used = ledger.demand(&wanted.key.owner).remove(&job.band).unwrap_or_default();
    let mut needed = Resources::default();
    for (name, range) in sizing.automatic.iter() {
        let missing = range.clamp(recommended.size.get(name)).saturating_sub(sizing.quota_of(name));
        let added = missing.saturating_mul(wanted.record.last_count().into());
        needed.set(name, used.get(name).saturating_add(added));
    }
    raise_quota(ledger, &wanted.key.owner, job, &needed)
}
