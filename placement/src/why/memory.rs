//! OOM kills at a task's memory limit, and the command that raises the limit.

use ledger::{JobRecord, Ledger};
use model::{
    fix::{Action, JobVerb},
    ids::{JobKey, NodeId},
    job::{Job, Kind},
    obstacle::format_amount,
    resources::{MEMORY, Resources},
    sizing::Sizing,
    task::{Cause, Report, State},
};

use super::{
    Fix,
    cuts::{exact_amount, unit},
    quota::{quota_of, raise_quota},
    task_key,
};
use crate::{
    intent::DesiredJob,
    view::{NodeStatus, View},
};

const COST: u32 = 5;

/// A task that the kernel killed at its memory limit, or that lost a process there.
#[derive(Debug, Clone, Copy)]
pub struct LimitKill<'a> {
    pub job: &'a JobKey,
    pub index: u32,
    /// `None` if the task ended under an earlier placer, so that no report of it is left.
    pub limit_bytes: Option<u64>,
    /// The memory of the task's node, if it is known.
    pub node_bytes: Option<u64>,
}

/// The limit that a task had, and the limit to try.
#[derive(Clone, Copy)]
pub(super) struct Raise {
    from: u64,
    pub(super) to: u64,
}

impl<'a> LimitKill<'a> {
    /// Returns the kill that a report shows, unless the limit may have been raised since.
    pub fn of(report: &'a Report, node: NodeId, view: &View) -> Option<LimitKill<'a>> {
        let limit = report.limit();
        let lost_processes =
            report.oom_kills.is_some_and(|kills| kills.cause == Cause::OomLimit && kills.may_recur(&limit));
        let info = view.nodes.get(&node).and_then(|node| node.info.as_ref());
        (lost_processes || last_run_was_killed(report)).then(|| LimitKill {
            job: &report.job,
            index: report.key.index,
            limit_bytes: limit.0.get(MEMORY).copied(),
            node_bytes: info.map(|info| info.capacity.get(MEMORY)),
        })
    }

    /// Describes a kill that only the ledger remembers. The task may run on the largest node next.
    pub(super) fn without_report(job: &'a JobKey, index: u32, view: &View) -> LimitKill<'a> {
        let nodes = view.nodes.values().filter(|node| node.status != NodeStatus::Gone);
        let node_bytes = nodes.filter_map(|node| Some(node.info.as_ref()?.capacity.get(MEMORY))).max();
        LimitKill { job, index, limit_bytes: None, node_bytes }
    }

    /// Suggests about twice the limit. The fix has no command if the limit cannot be raised. Returns `None` if the
    /// job already has a higher limit or can no longer be changed.
    pub fn fix(&self, ledger: &Ledger) -> Option<Fix> {
        // A scheduled run cannot be changed, but its job can.
        let key = self.job.base();
        let record = ledger.jobs.get(&key).filter(|record| record.summary.is_none())?;
        let job = record.job().ok()?;
        let raise = self.raise(ledger, &job)?;
        let from = format_amount(MEMORY, raise.from);
        if raise.to <= raise.from {
            if let Some(set) = self.alloc_set(&job) {
                return LimitKill { job: &set, ..*self }.fix(ledger);
            }
            let text = format!(
                "the limit of {from} is already all the memory of its node, so the task must use less or run on a larger node"
            );
            return Some(Fix::advice(text).with_cost(COST));
        }
        let to = exact_amount(MEMORY, raise.to);
        let mut actions = Vec::new();
        let mut texts = Vec::from([match self.limit_bytes {
            Some(_) => format!("each task may use {to} instead of {from}"),
            None => format!("each task may use {to}"),
        }]);
        if let Some(quota) = self.more_quota(ledger, record, &job, raise) {
            actions.extend(quota.actions);
            texts.push(quota.text);
        }
        let sets_limit = self.written_limit(&job).is_none_or(|limit| limit < raise.to);
        let recreates = sets_limit && record.is_ended();
        if sets_limit {
            actions.push(Action::set(&key, self.limit_key(record, &job), to, recreates));
        } else if actions.is_empty() {
            return None;
        }
        if key != *self.job {
            texts.push("this applies to later runs".into());
        } else if recreates {
            texts.push("all tasks run again".into());
        } else if record.finished.contains_key(&self.index) {
            actions.push(JobVerb::Restart.on_task(&key, self.index));
        } else if !sets_limit {
            texts.push("a task gets the new limit when it restarts".into());
        }
        Some(Fix::steps(actions, texts.join("; ")).with_cost(COST))
    }

    /// Doubles the limit, as far as the task's node or alloc goes.
    pub(super) fn raise(&self, ledger: &Ledger, job: &Job) -> Option<Raise> {
        let set = self.alloc_set(job).and_then(|set| ledger.jobs.get(&set)?.job().ok());
        let alloc_bytes = set.map(|set| set.task.request.get(MEMORY));
        let default_bytes = alloc_bytes.or(self.node_bytes.map(|bytes| bytes / 2));
        let from = self.limit_bytes.or(self.written_limit(job)).or(default_bytes)?;
        let round = |bytes: u64| bytes - bytes % unit(MEMORY);
        let to = round(from.saturating_mul(2).min(alloc_bytes.or(self.node_bytes).unwrap_or(u64::MAX)));
        // Stay within the quota while that still raises the limit, because only an admin can change the quota.
        let quota = quota_of(ledger, &self.job.owner, job).map(|quota| round(quota.limits.get(MEMORY)));
        Some(Raise { from, to: to.min(quota.filter(|bytes| *bytes > from).unwrap_or(u64::MAX)) })
    }

    /// Returns the key that `covey set` must change. Automatic memory stays automatic.
    pub(super) fn limit_key(&self, record: &JobRecord, job: &Job) -> String {
        let key = task_key(record, Some(self.index), "memory");
        if self.is_automatic(job) { format!("{key}.max") } else { key }
    }

    /// Returns the quota change that the higher limit needs, if any.
    fn more_quota(&self, ledger: &Ledger, record: &JobRecord, job: &Job, raise: Raise) -> Option<Fix> {
        let mut needed = raise.to;
        // A written limit is also the request of every task.
        if !self.is_automatic(job) {
            let used = ledger.demand(&self.job.owner).get(&job.band).map_or(0, |used| used.get(MEMORY));
            let counted = if record.is_ended() { 0 } else { self.written_limit(job)? };
            let added = raise.to.saturating_sub(counted).saturating_mul(record.last_count().into());
            needed = used.saturating_add(added);
        }
        raise_quota(ledger, &self.job.owner, job, &Resources::new(0, needed))
    }

    fn is_automatic(&self, job: &Job) -> bool {
        job.template(self.index).automatic.memory.is_some()
    }

    /// The number or the `max` in the job file.
    fn written_limit(&self, job: &Job) -> Option<u64> {
        let task = job.template(self.index);
        Sizing::new(task.automatic).limit(&task.request).0.get(MEMORY).copied()
    }

    fn alloc_set(&self, job: &Job) -> Option<JobKey> {
        Some(JobKey { owner: self.job.owner.clone(), name: job.alloc.clone()? })
    }
}

/// Suggests a `min` for an automatic task that was killed on a full node, so that it is placed where it has room.
pub(super) fn raise_request(wanted: &DesiredJob, copy: &Report) -> Option<Fix> {
    let range = copy.sizing.automatic.memory.filter(|_| copy.alloc.is_none())?;
    let needed = range.clamp(copy.sizing.recommended?.size.memory_bytes.next_multiple_of(unit(MEMORY)));
    let amount = exact_amount(MEMORY, Some(needed).filter(|needed| range.min < Some(*needed))?);
    let key = task_key(&wanted.record, Some(copy.key.index), "memory");
    let text = format!(
        "if the program does not leak, this sets {amount} aside for each task, on a node that has the room"
    );
    Some(Fix::new(Action::set(&wanted.key, format!("{key}.min"), amount, false), text).with_cost(COST))
}

/// Whether the last run ended at the memory limit that the report shows.
pub(super) fn last_run_was_killed(report: &Report) -> bool {
    // An update in place may have raised the limit. It resets the failures of a service, but not of a batch task.
    let is_current = match report.state {
        State::Failed => true,
        State::Running if report.kind == Kind::Batch => false,
        _ => report.failures > 0,
    };
    is_current && report.exit.as_ref().is_some_and(|exit| exit.cause == Cause::OomLimit)
}
