//! Moves a tenant's unused processes between the cgroups of their runs.

use agent_core::{
    event::RunId,
    shares::{MIN_PROCESSES, Processes, divide_processes},
};
use host::sync::locked;
use oci::cgroup::{Placement, ProcessCount, machine_process_limit};

use super::Share;
use crate::runner::{
    Containers,
    prepare::{Failure, transient},
};

/// By default, a tenant may have one part in this many of the machine's processes. That is half of what the free
/// band has.
const MACHINE_PARTS: u64 = 8;

impl Share {
    pub(super) fn process_ceiling(&self) -> u64 {
        self.ceilings.processes.unwrap_or_else(|| machine_process_limit().unwrap_or(1 << 15) / MACHINE_PARTS)
    }

    pub(super) fn count_processes(&self) -> ProcessCount {
        self.cgroup.as_ref().and_then(Placement::count_processes).unwrap_or_default()
    }

    fn limit_processes(&self, limit: u64) {
        if let Some(cgroup) = &self.cgroup
            && let Err(error) = cgroup.limit_processes(limit)
        {
            // The run may just have ended.
            tracing::debug!("{error}");
        }
    }
}

impl Containers {
    /// Creates the cgroup of a tenant's run with its first limit. Fails if the tenant has too few processes left.
    pub(super) fn admit_processes(&self, run: RunId, owner: &str, cgroup: &Placement) -> Result<(), Failure> {
        cgroup.create().and_then(|()| cgroup.limit_processes(MIN_PROCESSES)).map_err(transient)?;
        let mut runs = locked(&self.shares.runs);
        let Some(share) = runs.get_mut(&run) else { return Ok(()) };
        share.cgroup = Some(cgroup.clone());
        let ceiling = share.process_ceiling();
        if rebalance(runs.values().filter(|share| share.owner == owner), ceiling) > ceiling {
            self.report_process_limit(owner, ceiling);
            return Err(transient(format!(
                "{owner} has reached their limit of {ceiling} processes on this node"
            )));
        }
        Ok(())
    }

    pub(super) fn review_processes(&self, owner: &str) {
        let mut runs = locked(&self.shares.runs);
        let Some(ceiling) = runs.values().find(|share| share.owner == owner).map(Share::process_ceiling)
        else {
            return;
        };
        for share in runs.values_mut().filter(|share| share.owner == owner) {
            let count = share.count_processes();
            // A run that has reached only its job's `pids` gains nothing from a higher ceiling.
            let is_held_back = count.limit.is_some_and(|limit| limit < share.processes || limit >= ceiling);
            if is_held_back && count.refused > share.refused_forks {
                self.report_process_limit(owner, ceiling);
            }
            share.refused_forks = count.refused;
        }
        if rebalance(runs.values().filter(|share| share.owner == owner), ceiling) >= ceiling {
            self.report_process_limit(owner, ceiling);
        }
    }

    fn report_process_limit(&self, owner: &str, ceiling: u64) {
        self.files.journal.tenant_limit(owner, "processes", ceiling, Some("node-processes=N"));
    }
}

/// Divides `ceiling` among the runs of one owner. Returns how many processes count against it.
fn rebalance<'a>(shares: impl Iterator<Item = &'a Share>, ceiling: u64) -> u64 {
    let shares: Vec<&Share> = shares.filter(|share| share.cgroup.is_some()).collect();
    let mut counts = Vec::new();
    let mut demands = Vec::new();
    for share in &shares {
        let count = share.count_processes();
        demands.push(Processes { used: count.used, wanted: share.processes });
        counts.push(count);
    }
    let limits = divide_processes(&demands, ceiling);
    // Lower the limits first, and then count again, because a run may have forked in the meantime.
    let mut free = ceiling;
    for ((share, count), &limit) in shares.iter().zip(&mut counts).zip(&limits) {
        if count.limit.is_none_or(|current| current > limit) {
            share.limit_processes(limit);
            *count = share.count_processes();
        }
        free = free.saturating_sub(count.used.max(count.limit.unwrap_or(0)));
    }
    for ((share, count), &limit) in shares.iter().zip(&counts).zip(&limits) {
        if let Some(current) = count.limit.filter(|current| *current < limit) {
            let more = (limit - current).min(free);
            share.limit_processes(current + more);
            free -= more;
        }
    }
    demands.iter().map(Processes::reserved).sum()
}
